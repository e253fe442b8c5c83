"""Backends: train a run in this process, in several processes, or on a Ray cluster."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from dsgd.backends.local import LocalBackend
from dsgd.backends.processes import ProcessesBackend
from dsgd.backends.ray_actors import RayBackend
from dsgd.backends.ray_cluster import connected
from dsgd.training.engine.loop import Keeper, Observer, Result
from dsgd.training.engine.simulation import World
from dsgd.training.run import Run


class Backend(Protocol):
    """A place where runs are trained. The results are the same on every backend."""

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


BACKENDS: dict[str, type[Backend]] = {"local": LocalBackend, "processes": ProcessesBackend, "ray": RayBackend}

connect_to_ray = connected


def train(run: Run, *, device: str = "auto", observers: Iterable[Observer] = ()) -> Result:
    """Train a run in this process; `dsgd.train` can do more."""
    return LocalBackend(device).train(run, observers)
