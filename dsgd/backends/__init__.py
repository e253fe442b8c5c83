"""Backends: train a run in this process, in several processes, or on a Ray cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from dsgd.backends.local import LocalBackend
from dsgd.backends.processes import ProcessesBackend
from dsgd.backends.ray_actors import RayBackend
from dsgd.backends.ray_cluster import connected
from dsgd.training.loop import Keeper, Observer, Result
from dsgd.training.run import Run
from dsgd.training.simulation import World

if TYPE_CHECKING:
    import torch

    from dsgd.backends.groups import Group
    from dsgd.backends.recording import Recorded
    from dsgd.errors import Diverged

__all__ = [
    "BACKENDS",
    "Backend",
    "BackendTraits",
    "Keeper",
    "LocalBackend",
    "Observer",
    "ProcessesBackend",
    "RayBackend",
    "Result",
    "Run",
    "World",
    "connect_to_ray",
    "train",
]


class Backend(Protocol):
    """A place where runs are trained. The results are the same on every backend.

    `BackendTraits` lists what a backend may declare besides.
    """

    def train(
        self,
        run: Run,
        observers: Iterable[Observer] = (),
        world: World | None = None,
        keeper: Keeper | None = None,
    ) -> Result:
        """Train a run and return its result.

        Args:
            run: The run.
            observers: Objects that are notified of the progress.
            world: The training state to continue from; by default the run starts anew.
            keeper: Saves checkpoints, and can stop the run.
        """


@dataclass(frozen=True)
class BackendTraits:
    """The optional attributes of a backend, with their defaults.

    Args:
        device: The name of its device: auto, cpu, cuda, or a GPU such as cuda:1.
        torch_device: A method of a backend on this machine that returns the device, or raises ValueError if it is
            missing. dsgd then checks before a run that the memory suffices.
        check: A method `(run)` that raises ValueError for a run that the backend cannot train.
        check_system: A method that raises ValueError if the backend cannot work on this operating system.

    Internal:
        packs: A method `(runs)` that groups the runs that train faster together; each group lists indices into `runs`.
        train_pack: A method `(runs, observers)` that trains one such group, with each run's own observers. It returns
            each run's result, or its `Diverged` error. For checkpoints it also takes `worlds` and `keepers`, as
            `LocalBackend.train_pack` does.
        spreads: A study's groups of runs go to `spread`, all at once.
        spread: A method `(groups)` that trains the groups of runs elsewhere. Whenever a group ends, it yields the
            group's index and, for each run, a record of the run's events and outcome.
        train_groups: A method `(groups, stopping)` that is used in place of `spread`, as `RayBackend.train_groups` is.
            Its runs report and save while they train, and it starts no further group once `stopping()` returns True.
    """

    device: str = "auto"
    torch_device: Callable[[], torch.device] | None = None
    check: Callable[[Run], None] | None = None
    packs: Callable[[Sequence[Run]], list[list[int]]] | None = None
    train_pack: Callable[[Sequence[Run], Sequence[Sequence[Observer]]], Sequence[Result | Diverged]] | None = None
    spreads: bool = False
    spread: Callable[[Sequence[Sequence[Run]]], Iterator[tuple[int, list[Recorded]]]] | None = None
    check_system: Callable[[], None] | None = None
    train_groups: Callable[[Sequence[Group], Callable[[], bool]], None] | None = None


BACKENDS: dict[str, type[Backend]] = {"local": LocalBackend, "processes": ProcessesBackend, "ray": RayBackend}

connect_to_ray = connected


def train(run: Run, *, device: str = "auto", observers: Iterable[Observer] = ()) -> Result:
    """Train a run in this process; `dsgd.train` can do more."""
    return LocalBackend(device).train(run, observers)
