"""A modifier is a setting that changes the plain D-SGD step. It says where it acts, and what still holds."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Flag, auto
from typing import Any

import numpy as np

from dsgd.algorithms import Algorithm
from dsgd.data import DataSet, Sampler
from dsgd.ensemble.objective import Network
from dsgd.ensemble.state import State
from dsgd.gossip.mixers import Mixer
from dsgd.gradients import Gradient
from dsgd.learning_task.feed import Augment
from dsgd.settings.spec import RunSpec

STALE = "consensus with max_staleness"  # the asynchronous method that supports more than ad_psgd


class Keeps(Flag):
    """The properties of a plain run that other code relies on. List them: `~Keeps.X` would grant every later one."""

    NOTHING = 0
    # Without one of these, dsgd predicts no stability edge. The first two are assumptions of the equivalence too.
    GRADIENT = auto()  # the optimizer gets the gradient method's result on the true examples
    GOSSIP = auto()  # gossip multiplies whole rows by the schedule's W
    UPDATE = auto()  # each replica's optimizer works alone, and keeps its state
    # Without one of these, dsgd takes the slower path.
    SHORTCUTS = auto()  # rows may be sent ahead, and mixed in one pass that bypasses `algorithm` and `mixer`
    IN_PLACE = auto()  # the optimizer and the gossip may overwrite gradients, updates and the optimizer's state
    STACKING = auto()  # several runs may be rows of one matrix; `gradient` and `algorithm` see only the first run
    # Without one of these, dsgd refuses the combination.
    CORRECTIONS = auto()  # algorithms that need every message, or gossip that keeps the sum
    TWINS = auto()  # twins, whose gossip bypasses `mixer`
    ABSENCE = auto()  # steps of only some replicas; `mixer` then gets a list with each run's W
    ASYNCHRONY = auto()  # ad_psgd, which bypasses `mixer`
    STALENESS = auto()  # max_staleness, which bypasses `mixer` too, but applies attacks and rules itself
    STRAGGLERS = auto()  # a backend may drop a slow worker's messages
    PLANNING = auto()  # a dry run on zeros tells what each step sends, as a budget of seconds needs


@dataclass(frozen=True)
class Modifier:
    """One setting's changes to the step. It holds no state and no run: a cycle would keep the data in memory.

    Args:
        setting: The field of `Run`.
        noun: The setting's name in a sentence.
        active: Tells if a run uses the setting.
        keeps: The properties that still hold; by default none.
        refusals: For a property that is not kept, an error message in place of the general one.
        check: Refuses a run. It is called for every run, so that a setting without effect is checked too.
        check_data: Refuses a run on its data.
        check_model: Refuses a run on its model, before and again after the trial that finds the module's state.
        sampler: Replaces the sampler of mini-batches.
        batches: Wraps the augmentation of mini-batches, given the number of classes.
        before_step: Changes the state of all rows, present or not, and that of each twin, before a synchronous step.
        gradient: Wraps the gradient method.
        algorithm: Wraps the algorithm.
        mixer: Wraps the mixer of one run or of stacked runs, for a step.
        excluded: Returns the replicas that never count in metrics, mean or covariance. Their divergence stops no run.
        counted: Narrows the mask (n,) of the replicas that metrics count after so many steps.
        columns: Returns the setting's columns of a measurement after so many steps.
        caveat: Returns the broken assumptions of the equivalence theorem by name, each with its consequence.
        fixes_length: Returns the reason why a longer run cannot continue this one; empty if it can.
    """

    setting: str
    noun: str
    active: Callable[[RunSpec], object]
    keeps: Keeps = Keeps.NOTHING
    refusals: Mapping[Keeps, Callable[[RunSpec], str]] = field(default_factory=dict)
    check: Callable[[RunSpec], None] | None = None
    check_data: Callable[[RunSpec, DataSet], None] | None = None
    check_model: Callable[[RunSpec, Network], None] | None = None
    sampler: Callable[[RunSpec, Sampler], Sampler] | None = None
    batches: Callable[[RunSpec, int, Augment | None], Augment | None] | None = None
    before_step: Callable[[RunSpec, State, int], State] | None = None
    gradient: Callable[[RunSpec, Gradient], Gradient] | None = None
    algorithm: Callable[[RunSpec, Algorithm], Algorithm] | None = None
    mixer: Callable[[Sequence[RunSpec], Mixer[Any], int], Mixer[Any]] | None = None
    excluded: Callable[[RunSpec], Sequence[int]] | None = None
    counted: Callable[[RunSpec, int, np.ndarray], np.ndarray] | None = None
    columns: Callable[[RunSpec, int], Mapping[str, float]] | None = None
    caveat: Callable[[RunSpec], Mapping[str, str]] | None = None
    fixes_length: Callable[[RunSpec], str] | None = None

    @property
    def wraps_step(self) -> bool:
        """True if a hook of the modifier runs inside the step."""
        return any((self.batches, self.before_step, self.gradient, self.algorithm, self.mixer))


def needs_synchrony(got: str, why: str, expected: str) -> Callable[[RunSpec], str]:
    """Return the refusal of a setting beside ad_psgd or max_staleness."""

    def refusal(run: RunSpec) -> str:
        if run.max_staleness is not None:
            return f"got {got} with max_staleness, {why}; expected {expected}, or no max_staleness"
        return f"got {got} with ad_psgd, {why}; expected {expected}, or a synchronous algorithm such as consensus"

    return refusal
