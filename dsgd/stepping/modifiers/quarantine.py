"""Quarantine: a replica that diverges leaves the gossip, and the others continue."""

from collections.abc import Sequence

from dsgd.ensemble.params import as_rows, finite
from dsgd.ensemble.state import State
from dsgd.gossip import Quarantine
from dsgd.stepping.modifiers.modifier import Keeps, Modifier, needs_synchrony


def isolate_diverged(communicator: Quarantine, state: State, corrections: Sequence[str]) -> State:
    """Take diverged replicas out of the next step's gossip, and return the state from which that step starts.

    The algorithm's `corrections` sum to 0 over all replicas, so they restart at 0 whenever one more is lost.
    """
    communicator.watch(state.params)
    if not corrections:
        return state
    ones = state.params.matrix.new_ones(state.params.rows, 1)
    lost = ones * communicator.gather(as_rows(finite(state.params)))["rows"].tolist().count(False)
    if lost.equal(state.memory.get("quarantine", {}).get("lost", 0 * ones)):
        return state
    memory = state.memory["algorithm"]
    zeros = {name: memory[name].new_zeros(memory[name].shape) for name in corrections}
    return state.remember("algorithm", {**memory, **zeros}).remember("quarantine", {"lost": lost})


QUARANTINE = Modifier(
    "not_finite",
    "quarantine",
    lambda run: run.not_finite == "quarantine",
    keeps=(
        Keeps.GRADIENT
        | Keeps.GOSSIP
        | Keeps.UPDATE
        | Keeps.SHORTCUTS
        | Keeps.IN_PLACE
        | Keeps.CORRECTIONS
        | Keeps.TWINS
        | Keeps.ABSENCE
        | Keeps.STRAGGLERS
        | Keeps.PLANNING
    ),
    refusals={
        Keeps.ASYNCHRONY: needs_synchrony("quarantine", "whose pairs leave nobody out", "stop"),
        Keeps.STALENESS: needs_synchrony(
            "quarantine", "whose replicas take no common step in which to agree on it", "stop"
        ),
    },
)
