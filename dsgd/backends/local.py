"""The local backend: train all replicas in this process, as one batch."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import repeat
from typing import TYPE_CHECKING

from dsgd.backends.devices import check_device, gpus_of, torch_device, using
from dsgd.backends.tracing import Tracer
from dsgd.ensemble.gpu_errors import naming_gpu_errors
from dsgd.ensemble.heap import keep_freed_memory as keep_freed_memory
from dsgd.ensemble.heap import keeping_freed_memory
from dsgd.ensemble.resources import available
from dsgd.ensemble.threads import side_by_side, usable_cores
from dsgd.errors import Diverged
from dsgd.gossip import Local
from dsgd.introspection.user_frames import ShortTraceback
from dsgd.training.batched_runs import BatchedRuns, simulate_batch
from dsgd.training.loop import Keeper, Observer, Result, Stopped, simulate
from dsgd.training.memory import Room, given_memory
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation, World
from dsgd.training.stacking import packs
from topologies.arguments import about

if TYPE_CHECKING:
    import torch

SMALL_STEP = 10**8  # multiplications; below, threads wait for each other longer than they compute
PER_THREAD = SMALL_STEP // 4  # the fewest multiplications; on many cores, fused blocks would otherwise fall apart


@dataclass(frozen=True)
class LocalBackend:
    """Train in this process, with all replicas as one batch.

    - `device`: cpu, cuda, a GPU such as cuda:1, or auto, which uses a GPU if there is one
    """

    device: str = "auto"

    def __post_init__(self) -> None:
        check_device(self.device)

    def train(
        self,
        run: Run,
        observers: Iterable[Observer] = (),
        world: World | None = None,
        keeper: Keeper | None = None,
    ) -> Result:
        with (
            ShortTraceback(),
            naming_gpu_errors(run.plain),
            keeping_freed_memory(),
            using(device := self.torch_device()),
        ):
            room = _room_for(run, device)
            simulation = Simulation(run, Local(run.n), device)
            room.check(run, layout=simulation.network.layout)
            with side_by_side(threads_for(simulation.multiplications)):
                tracer = Tracer(run, observers, world, keeper)
                try:
                    return simulate(simulation, tracer.observers, world, keeper)
                except Diverged as error:
                    explosion = simulation.replicas.growth.explosion(run)
                    del simulation  # the tracer needs its memory
                    tracer.explain(error, self.device, explosion=explosion)
                    raise

    def packs(self, runs: Sequence[Run]) -> list[list[int]]:
        """Group the runs that train faster together; each group lists indices into `runs`."""
        return packs(runs, on_gpu=bool(gpus_of(self.device)))

    def train_pack(
        self,
        runs: Sequence[Run],
        observers: Sequence[Sequence[Observer]],
        worlds: Sequence[World] = (),
        keepers: Sequence[Keeper | None] = (),
    ) -> list[Result | Diverged | Stopped]:
        """Train one group of `packs`. Return each run's result, as if it ran alone, or the error that has ended it.

        `worlds` are the states of all runs after one step, to continue from. `keepers` save their checkpoints. A run
        whose keeper is None is not evaluated: it only keeps the stack at its size, on which the rounding depends.
        """
        with naming_gpu_errors(runs[0].plain), keeping_freed_memory(), using(device := self.torch_device()):
            room = _room_for(runs[0], device)
            batch = BatchedRuns(runs, device)
            room.check(runs[0], sum(run.n for run in runs), batch.simulations[0].network.layout)
            with side_by_side(threads_for(sum(simulation.multiplications for simulation in batch.simulations))):
                tracers = [*map(Tracer, runs, observers, worlds or repeat(None), keepers or repeat(None))]
                outcomes = simulate_batch(batch, [tracer.observers for tracer in tracers], worlds, keepers)
                seconds = (time.monotonic() - tracers[0].began) / len(runs)
                for place, (tracer, outcome) in enumerate(zip(tracers, outcomes, strict=True)):
                    if isinstance(outcome, Diverged) and (tracer.keeper or not keepers):
                        tracer.explain(outcome, self.device, seconds, explosion=batch.explosions[place])
                return outcomes

    def torch_device(self) -> torch.device:
        """Return the torch device. Raise ValueError for cuda on a machine without a GPU."""
        return torch_device(self.device)


def _room_for(run: Run, device: torch.device) -> Room:
    """Return the memory that is left once the run's data are loaded."""
    with about("task"):
        run.task.data.load()
    return Room(device, available(device), given_memory())


def threads_for(multiplications: int) -> int:
    """Return how many threads a step of this size should use: one for a small step, at most torch's number.

    It never exceeds the cores available, and never depends on a timing.
    """
    import torch

    if multiplications < SMALL_STEP:
        return 1
    return min(torch.get_num_threads(), usable_cores(), multiplications // PER_THREAD)
