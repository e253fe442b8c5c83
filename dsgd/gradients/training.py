"""The facts about a training that a gradient method may depend on. A run gives them, and so does `dsgd.wrap`."""

from __future__ import annotations

from dataclasses import dataclass

from dsgd.gossip.strategies import ONCE, Plan
from topologies import Schedule


@dataclass(frozen=True)
class Training:
    """The training in which a gradient method takes its steps. The defaults describe a script with plain SGD.

    Args:
        topology: The run's schedule of mixing matrices, without its local steps; None outside a run.
        algorithm: The name of the algorithm that the run was given.
        local_steps: The steps from one gossip to the next.
        plan: The `Plan` that every gossip step follows; None if the plan changes during the run.
        optimizer: The optimizer's name.
        momentum: The momentum of SGD; None for every other optimizer.
        nesterov: True for Nesterov's momentum.
        batch_size: The examples of a replica's mini-batch; None if it has all of them, and outside a run.
        examples: The number of training examples; None outside a run.
        gradient_noise: The root mean square length of the noise that is added to each gradient.
        clips: True if long gradients are scaled down.
        own_data: True if each replica draws from a share of its own.
        together: The reason why all replicas take their gradients at the same parameters; empty if their parameters may
            differ.
        modified_by: The settings that change the gradients or the gossip, such as clip_norm.
    """

    topology: Schedule | None = None
    algorithm: str = "consensus"
    local_steps: int = 1
    plan: Plan | None = ONCE
    optimizer: str = "sgd"
    momentum: float | None = 0.0
    nesterov: bool = False
    batch_size: int | None = None
    examples: int | None = None
    gradient_noise: float = 0.0
    clips: bool = False
    own_data: bool = False
    together: str = ""
    modified_by: tuple[str, ...] = ()
