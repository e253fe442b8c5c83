"""A hook does an optional job between the steps of one run. The monitor calls the hooks, and names none."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.ensemble.state import State, World
    from dsgd.metrics import Values
    from dsgd.training.observers import Observer
    from dsgd.training.results.result import Result
    from dsgd.training.simulation import Simulation


class Hook:
    """The moments of a run at which a hook can act. Each method does nothing unless a subclass overrides it.

    Each run has its own hooks in every worker. All workers call a method, unless it says otherwise, and may then
    communicate in it. Only the first worker has the `row` of an evaluation; `leads` is True there.

    Args:
        simulation: The run, prepared on a device.
        observers: The run's callbacks.
        parameters_of: Returns a state's parameters by name, as the result has them. All workers must call it.
    """

    def __init__(
        self,
        simulation: Simulation,
        observers: tuple[Observer, ...],
        parameters_of: Callable[[State], dict[str, Tensor] | None],
    ) -> None:
        self.simulation = simulation
        self.run = simulation.run
        self.leads = simulation.communicator.leads
        self.observers = observers
        self.parameters_of = parameters_of
        self.prepare()

    def prepare(self) -> None:
        """Set the attributes of a subclass."""

    def check_columns(self, row: Values) -> None:
        """Raise KnobError if the evaluation of step 0 lacks a column. Only the first worker is asked."""

    def started(self, world: World) -> None:
        """Act after the first evaluation, unless the run continues a checkpoint."""

    def ends_before(self, world: World) -> str:
        """Return a reason to end the run before its next step, or "". All workers must give the same answer."""
        return ""

    def columns(self, world: World) -> Values:
        """Return further columns of an evaluation. Only the first worker is asked."""
        return {}

    def ends_at(self, world: World, row: Values) -> str:
        """Return a reason to end the run at this evaluation, or "".

        It is asked from step 0 on, except at the last evaluation. Only the first worker is asked, and the monitor
        tells the others.
        """
        return ""

    def recorded(self, world: World, row: Values | None) -> None:
        """Act after an evaluation has entered the history."""

    def timed(self, seconds: float) -> None:
        """Learn how long an evaluation between two steps has taken. Stacked runs are not told."""

    def saved(self, world: World) -> World:
        """Return the state for a checkpoint, with what the hook needs after resuming."""
        return world

    def resumed(self, world: World) -> World:
        """Take back what `saved` has added to a checkpoint, and return the state to continue from."""
        return world

    def finished(self, world: World, result: Result) -> Result:
        """Return the result with the hook's additions, and warn of what only the whole run shows."""
        return result

    # Asking costs time, so the monitor asks only the hooks that override a method. A subclass may narrow that.
    @property
    def may_end_before_step(self) -> bool:
        """True, in all workers alike, if `ends_before` can give a reason in this run."""
        return type(self).ends_before is not Hook.ends_before

    @property
    def may_end_at_row(self) -> bool:
        """True, in all workers alike, if `ends_at` can give a reason in this run."""
        return type(self).ends_at is not Hook.ends_at
