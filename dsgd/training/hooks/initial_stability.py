"""Warn before the first step if the learning rate is far above the stability threshold of the model's last layer.

The threshold is that of the averaged model, which every graph shares. Training often survives several times that
threshold, since the first steps lower the curvature. `python -m benchmarks.initial_stability` counts false alarms and
misses for the factor `FAR`.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from dsgd.algorithms.traits import is_built_in
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.resources import ran_out
from dsgd.ensemble.state import STATISTICS, State, World
from dsgd.gradients import Plain, Sam, SpectralSam, Usam
from dsgd.metrics.head_curvature import Head, head_of
from dsgd.metrics.step_rule import StepRule
from dsgd.optim.optimizers import Grouped, Optimizer, Sgd
from dsgd.optim.torch_optim import sgd_options
from dsgd.settings.spec import clips_mean
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers import Keeps

if TYPE_CHECKING:
    from dsgd.ensemble.objective import Network
    from dsgd.training.run import Run
    from dsgd.training.simulation import Simulation

UNSTABLE = "unstable_learning_rate"  # the event
FAR = 16.0  # times the threshold
MOST_EXAMPLES = 128


@dataclass(frozen=True)
class InitialStability:
    """The head of a run's initial model, its highest learning rate in the run, and the highest that is stable.

    `plain_sgd` is True if the run has the default optimizer, so that a parameter group can replace it without loss.
    """

    head: Head
    lr: float
    threshold: float
    plain_sgd: bool

    @property
    def ratio(self) -> float:
        return self.lr / self.threshold

    def warning(self) -> str:
        """Return the warning about the learning rate; empty unless it is far above the threshold."""
        if not self.ratio > FAR:
            return ""
        layer, names = self.head.layer, self.head.parameters
        times = float(f"{self.ratio:.2g}")
        remedy = "the optimizer grouped"
        if self.plain_sgd:  # Python and the command line both read this spelling
            pattern = names[0] if len(names) == 1 else f"{layer}.*"
            grouped = {"name": "grouped", "parameters": [pattern], "lr_factor": float(f"{1 / self.ratio:.1g}")}
            remedy = f"optimizer={json.dumps(grouped)} (in a shell within single quotes)"
        return (
            f"warning: the learning rate {self.lr:.3g} is {times:g} times the stability threshold "
            f"{self.threshold:.2g} of the last layer {layer!r}, so the loss will probably spike or diverge; "
            f"lower lr, or slow that layer alone with {remedy}"
        )


def initial_stability(simulation: Simulation, world: World) -> InitialStability | None:
    """Measure the head of the first replica here, on one mini-batch. Return None if no threshold is known."""
    run = simulation.run
    examples = checked_examples(run, simulation.network)
    if not examples:
        return None
    if examples not in simulation.initial_heads:
        simulation.initial_heads[examples] = _measure_head(simulation, world.ensemble, examples)
    head = simulation.initial_heads[examples]
    if head is None or head.scale_invariant or not head.curvature > 0:
        return None

    optimizer, factor = _group_of(run.optimizer, head.parameters[0])
    sgd = _as_sgd(optimizer)
    if sgd is None:
        return None
    limit = StepRule(1.0, sgd.momentum, sgd.nesterov).edge()
    return InitialStability(head, factor * run.when(0).lr_max, limit / head.curvature, run.optimizer == Sgd())


def _measure_head(simulation: Simulation, state: State, examples: int) -> Head | None:
    batch = simulation.data.train.head(examples)
    buffers = state.buffers[STATISTICS][0] if state.buffers else None
    try:
        with filtered_warnings("ignore"):
            return head_of(simulation.network, state.params.matrix[0], buffers, batch)
    except Exception as error:  # a module that trains need not have second derivatives
        if is_fatal(error) and not ran_out(error):
            raise
        return None


def checked_examples(run: Run, network: Network) -> int:
    """Return the size of the mini-batch on which the head is measured; 0 if the run has no such check."""
    # The head of a language model is a large part of it, and often tied to its first layer.
    if not _takes_plain_gradients(run) or not _has_sgd(run.optimizer) or network.targets == "positions":
        return 0
    # No more examples than a step has in memory at once
    return min(network.pass_size or MOST_EXAMPLES, MOST_EXAMPLES)


def _takes_plain_gradients(run: Run) -> bool:
    """False if the gradient or the update may be clipped, rescaled or replaced."""
    known = type(run.gradient) in (Plain, Sam, Usam, SpectralSam) and is_built_in(type(run.scheme))
    return known and not clips_mean(run) and not modifiers.breaking(run, Keeps.GRADIENT)


def _has_sgd(optimizer: Optimizer) -> bool:
    if type(optimizer) is Grouped:
        return _has_sgd(optimizer.optimizer) or _has_sgd(optimizer.rest)
    return _as_sgd(optimizer) is not None


def _group_of(optimizer: Optimizer, name: str) -> tuple[Optimizer, float]:
    """Return the optimizer that updates a parameter, and the factor of its learning rate."""
    if type(optimizer) is not Grouped:
        return optimizer, 1.0
    if not optimizer.contains(name):
        return _group_of(optimizer.rest, name)
    inner, factor = _group_of(optimizer.optimizer, name)
    return inner, factor * optimizer.lr_factor


def _as_sgd(optimizer: Optimizer) -> Sgd | None:
    """Return the momentum of dsgd's or torch's SGD, as an `Sgd`; None for any other optimizer."""
    if type(optimizer) is Sgd:
        return optimizer
    options = sgd_options(optimizer)
    if options is None or options.get("dampening") or not 0 <= options.get("momentum", 0) < 1:
        return None
    sgd = Sgd(options.get("momentum", 0.0))
    return replace(sgd, nesterov=bool(sgd.momentum and options.get("nesterov")))
