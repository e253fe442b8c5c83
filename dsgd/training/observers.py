"""The objects that accompany a run: observers, which hear of its progress, and the keeper of its checkpoints."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Protocol

from dsgd.declarations import declared
from dsgd.ensemble.state import World
from dsgd.errors import KnobError
from dsgd.metrics import Values

if TYPE_CHECKING:
    from torch import Tensor


class Observer(Protocol):
    """An object that is notified of a run's progress. It needs only the methods that it uses.

    With a further method `stop_training(row)` it can end the run early. That is called before `measured`, for each
    evaluation between the first step and the last. If it returns True, the run ends there with a normal result.
    """

    def stepped(self, step: int) -> None:
        """Called after each step with the number of steps taken."""

    def measured(self, row: Values) -> None:
        """Called after each measurement with its values by name, and the `step`."""

    def snapshotted(self, step: int, params: Mapping[str, Tensor]) -> None:
        """Called for each snapshot with the replicas' parameters, tensors (n, ...) by name."""

    def event(self, event: str, **details: object) -> None:
        """Called for other events, such as a lost worker, with a `sentence` if it is for the user."""


def _ignore(*_: object, **__: object) -> None:
    """Ignore a report."""


@dataclass(frozen=True)
class ObserverTraits:
    """The methods of an `Observer`, all optional: one that is missing does nothing."""

    stepped: Callable[..., None] = _ignore
    measured: Callable[..., None] = _ignore
    snapshotted: Callable[..., None] = _ignore
    event: Callable[..., None] = _ignore
    stop_training: Callable[[Values], object] | None = None


def stop_hooks(observers: Iterable[Observer]) -> list[Callable[[Values], object]]:
    """Return the methods `stop_training` of those observers that have one."""
    hooks = (declared(ObserverTraits, observer).stop_training for observer in observers)
    return [hook for hook in hooks if callable(hook)]


def asks_to_stop(observers: Iterable[Observer], row: Values) -> bool:
    """Return True if an observer ends the run at this evaluation. Each of them is asked."""
    answers = [hook(row) for hook in stop_hooks(observers)]
    return any(answers)


def as_observers(given: Iterable[Observer]) -> tuple[Observer, ...]:
    """Return the user's callbacks. Raise KnobError for one that is not in a list."""
    if not isinstance(given, Iterable):
        raise KnobError("observers", f"got a {type(given).__name__}; expected a list of callbacks")
    return tuple(given)


def warn_of_hookless(observers: Iterable[Observer]) -> None:
    """Warn about observers that will never be called."""
    hooks = [hook.name for hook in fields(ObserverTraits)]
    for observer in observers:
        if not any(callable(getattr(observer, hook, None)) for hook in hooks):
            name = getattr(observer, "__name__", type(observer).__name__)
            wanted = f"an object with one of the methods {', '.join(hooks)}"
            wanted += "; for a function f(row), write types.SimpleNamespace(measured=f)" if callable(observer) else ""
            warnings.warn(f"observers: got {name}, which is never called; expected {wanted}", stacklevel=3)


def complete(observers: Iterable[Observer]) -> tuple[Observer, ...]:
    """Return observers that have all methods."""
    return tuple(declared(ObserverTraits, observer) for observer in observers)


class Keeper(Protocol):
    """Saves checkpoints, and can ask the run to stop. `KeeperTraits` lists what a keeper may declare besides."""

    @property
    def every(self) -> int:
        """Return the number of steps between two checkpoints; 0 saves one only before a stop."""

    def keep(self, world: World) -> None:
        """Save the training state. It is called in the first worker only, and not after the last step."""

    def stopping(self) -> bool:
        """Return True if the run should stop. It is called in every worker."""


@dataclass(frozen=True)
class KeeperTraits:
    """The optional attributes of a keeper.

    Args:
        keep_last: A method `(world, params)` that saves the training state and the replicas by name after the last
            step, before its measurement. It is called in the first worker only.
        forgets: It holds no tensor of the training state once `keep` has returned, so it needs no copy of those that
            the next step overwrites.
        interval: The seconds after which a checkpoint is due, whatever the step; 0 saves none by time.
        optional: A model whose state cannot be saved trains without checkpoints, with a warning instead of an error.
        most_last_bytes: The size of the largest state that `keep_last` gets.
        keep_own_result: A method `(params)` that gets the worker's own replicas after the last step. With it nothing
            is gathered: checkpoints, snapshots and the result have the worker's own rows, in every worker.
        in_sweep: The run is one of a sweep, a tuning or a study. If its loss explodes, it is not repeated.
    """

    keep_last: Callable[[World, Mapping[str, Tensor]], None] | None = None
    forgets: bool = False
    interval: float = 0.0
    optional: bool = False
    most_last_bytes: float = float("inf")
    keep_own_result: Callable[[Mapping[str, Tensor]], None] | None = None
    in_sweep: bool = False
