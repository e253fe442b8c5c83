"""Start each communication round with a new optimizer, as federated programs do.

The reset comes before a round's first step, so evaluations and twins still read the state of the step before.
"""

from __future__ import annotations

from dsgd.ensemble.state import State, as_memory, storage_of
from dsgd.settings.optimizer_state import LOCAL, RESET
from dsgd.settings.spec import RunSpec
from dsgd.stepping.modifiers.modifier import Keeps, Modifier, needs_synchrony


def optimizer_start(run: RunSpec, step: int) -> int:
    """Return the first step of the optimizers that take this step."""
    return step - step % run.local_steps if run.optimizer_state == RESET else 0


def _reset(run: RunSpec, state: State, step: int) -> State:
    if step == 0 or step != optimizer_start(run, step):
        return state
    memory = dict(as_memory(run.optimizer.init(state.params)))
    # A custom optimizer may keep the parameters themselves, as FedProx's anchor, and a step may overwrite those.
    for name, tensor in memory.items():
        if storage_of(tensor) == storage_of(state.params.matrix):
            memory[name] = tensor.clone()
    return state.remember("optimizer", memory)


OPTIMIZER_RESET = Modifier(
    "optimizer_state",
    "an optimizer that is reset",
    lambda run: run.optimizer_state == RESET,
    keeps=(
        Keeps.GRADIENT
        | Keeps.GOSSIP
        | Keeps.SHORTCUTS
        | Keeps.IN_PLACE
        | Keeps.STACKING
        | Keeps.CORRECTIONS
        | Keeps.TWINS
        | Keeps.ABSENCE
        | Keeps.STRAGGLERS
        | Keeps.PLANNING
    ),
    refusals=dict.fromkeys(
        (Keeps.ASYNCHRONY, Keeps.STALENESS), needs_synchrony(RESET, "whose replicas share no rounds", LOCAL)
    ),
    before_step=_reset,
)
