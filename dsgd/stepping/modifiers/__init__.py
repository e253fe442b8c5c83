"""The settings that change the plain D-SGD step. Other code asks the functions here, and names no modifier."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from dsgd.algorithms import Algorithm
from dsgd.data import DataSet, Sampler
from dsgd.declarations import declared
from dsgd.ensemble.objective import Network
from dsgd.ensemble.state import State
from dsgd.errors import KnobError
from dsgd.gossip.links import LinksTraits
from dsgd.gossip.mixers import Mixer
from dsgd.gradients import Gradient
from dsgd.learning_task.feed import Augment
from dsgd.settings.named_network import check_gaps, tables_in
from dsgd.settings.registry import KINDS, name_of
from dsgd.settings.spec import RunSpec
from dsgd.stepping.modifiers.aggregation import ROBUST_RULE
from dsgd.stepping.modifiers.attack import ATTACK
from dsgd.stepping.modifiers.chosen_peers import CHOSEN_PEERS
from dsgd.stepping.modifiers.clipping import CLIPPING
from dsgd.stepping.modifiers.links import FAILING_LINKS, ONE_WAY_LOSS
from dsgd.stepping.modifiers.local_parameters import LOCAL_PARAMETERS
from dsgd.stepping.modifiers.modifier import Keeps as Keeps
from dsgd.stepping.modifiers.modifier import Modifier
from dsgd.stepping.modifiers.optimizer_reset import OPTIMIZER_RESET
from dsgd.stepping.modifiers.optimizer_state import SHARED_MOMENTS
from dsgd.stepping.modifiers.privacy import PRIVACY
from dsgd.stepping.modifiers.quarantine import QUARANTINE
from dsgd.stepping.modifiers.staleness import STALE_MESSAGES

# The first refusal is raised, and a later modifier wraps the earlier ones. The mixer of ATTACK and ROBUST_RULE replaces
# the one that it is given, so every other modifier with a mixer comes after them.
MODIFIERS = (
    CLIPPING,
    FAILING_LINKS,
    ONE_WAY_LOSS,
    ATTACK,
    ROBUST_RULE,
    QUARANTINE,
    SHARED_MOMENTS,
    OPTIMIZER_RESET,
    LOCAL_PARAMETERS,
    PRIVACY,
    STALE_MESSAGES,
    CHOSEN_PEERS,
)


def with_parts() -> list[Modifier]:
    """Return the modifiers whose setting holds a part of the registry, which may be a user's."""
    return [one for one in MODIFIERS if one.setting in KINDS]


def active(run: RunSpec) -> list[Modifier]:
    """Return the modifiers that a run has."""
    return [one for one in MODIFIERS if one.active(run)]


def breaking(run: RunSpec, needed: Keeps) -> list[Modifier]:
    """Return the run's modifiers that do not keep all of these properties."""
    return [one for one in MODIFIERS if needed not in one.keeps and one.active(run)]


def require(run: RunSpec, needed: Keeps, by: str) -> None:
    """Raise KnobError if a modifier of the run does not keep a property. `by` names the feature that needs it."""
    for one in breaking(run, needed):
        general = f"got {one.noun} with {by}; expected only one of the two"
        raise KnobError(one.setting, one.refusals[needed](run) if needed in one.refusals else general)


def check(run: RunSpec) -> None:
    """Raise ValueError if a modifier or the network does not suit the run's graph or other parts."""
    for one in MODIFIERS:
        if one.check:
            one.check(run)
    for table in tables_in(run.links):
        table.warn_if_unused(run.steps)
    traits, needs = run.algorithm_traits, run.algorithm_traits.needs
    if run.network:
        all_reduces = run.all_reduce or traits.all_reduces
        check_gaps(run.network.speeds(run.n, run.seed), run.schedule, run.steps, traits.uses_graph, all_reduces)
    if needs.every_message or needs.sums in ("columns", "both") or needs.matrix in ("symmetric", "tree"):
        require(run, Keeps.CORRECTIONS, f"{name_of(run.scheme)}, which needs exact gossip")
    if run.twins:
        require(run, Keeps.TWINS, "twins")
    if declared(LinksTraits, run.links).absences:
        require(run, Keeps.ABSENCE, "absent nodes")


def check_data(run: RunSpec, data: DataSet) -> None:
    """Raise ValueError if a modifier does not suit the data."""
    for one in active(run):
        if one.check_data:
            one.check_data(run, data)


def check_model(run: RunSpec, network: Callable[[], Network]) -> None:
    """Raise ValueError if a modifier does not suit the model, whose `network` is built only if one asks for it."""
    for one in active(run):
        if one.check_model:
            one.check_model(run, network())


def sampler(run: RunSpec, usual: Sampler) -> Sampler:
    """Return the sampler of the run's mini-batches."""
    for one in active(run):
        usual = one.sampler(run, usual) if one.sampler else usual
    return usual


def batches(run: RunSpec, classes: int, augment: Augment | None) -> Augment | None:
    """Return the function that changes a step's mini-batches, if any does."""
    for one in active(run):
        augment = one.batches(run, classes, augment) if one.batches else augment
    return augment


def before_step(run: RunSpec) -> Callable[[State, int], State]:
    """Return the function `(state, step)` that gives the state from which the replicas, or a twin, take a step."""
    hooks = [one.before_step for one in active(run) if one.before_step]

    def prepare(state: State, step: int) -> State:
        for hook in hooks:
            state = hook(run, state, step)
        return state

    return prepare


def gradient(run: RunSpec, method: Gradient) -> Gradient:
    """Return the gradient method as it takes the run's steps."""
    for one in active(run):
        method = one.gradient(run, method) if one.gradient else method
    return method


def algorithm(run: RunSpec) -> Algorithm:
    """Return the algorithm as it takes the run's steps."""
    wrapped = run.scheme
    for one in active(run):
        wrapped = one.algorithm(run, wrapped) if one.algorithm else wrapped
    return wrapped


def mixer(runs: Sequence[RunSpec]) -> Callable[[Mixer[Any], int], Mixer[Any]]:
    """Return the function `(mixer, step)` that wraps the mixer of one run, or of stacked runs, for a step."""
    hooks = [one.mixer for one in active(runs[0]) if one.mixer]

    def wrap(inner: Mixer[Any], step: int) -> Mixer[Any]:
        for hook in hooks:
            inner = hook(runs, inner, step)
        return inner

    return wrap


def excluded(run: RunSpec) -> list[int]:
    """Return the replicas that never count and whose divergence stops no run, ascending."""
    return sorted({replica for one in MODIFIERS if one.excluded and one.active(run) for replica in one.excluded(run)})


def counted(run: RunSpec, step: int) -> np.ndarray | None:
    """Return which replicas (n,) count in metrics and the mean model after `step` steps; None if all do."""
    mask = np.ones(run.n, dtype=bool)
    mask[excluded(run)] = False
    for one in MODIFIERS:
        if one.counted and one.active(run):
            mask = one.counted(run, step, mask)
    return None if mask.all() else mask


def columns(run: RunSpec, step: int) -> dict[str, float]:
    """Return the modifiers' columns of a measurement."""
    values: dict[str, float] = {}
    for one in MODIFIERS:
        if one.columns and one.active(run):
            values |= one.columns(run, step)
    return values


def fixes_length(run: RunSpec) -> str:
    """Return the modifiers' reasons why a run cannot continue a shorter one; empty if it can."""
    return " and ".join(filter(None, (one.fixes_length(run) for one in active(run) if one.fixes_length)))


def caveats(run: RunSpec) -> dict[str, str]:
    """Return the assumptions of the equivalence theorem that the modifiers break, each with its consequence."""
    found: dict[str, str] = {}
    for one in breaking(run, Keeps.GRADIENT | Keeps.GOSSIP):
        found |= one.caveat(run) if one.caveat else {one.noun: f"The theorem does not cover {one.noun}."}
    return found
