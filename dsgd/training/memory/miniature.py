"""Take a run's own steps on a small ensemble, and scale the memory that they take to the run's size.

The miniature has all n replicas, but fewer parameters. It is large enough for the ways of large runs: compiled mixing,
blocks of rows, and the allocator's reuse. So the estimate needs no table of parts, and follows their code.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, fields, replace
from typing import TYPE_CHECKING, get_args

from dsgd.ensemble.kernels import Network
from dsgd.ensemble.modules.tensors import SMALL, tensors_of
from dsgd.ensemble.params import NUMBERS_IN_CACHE, Layout
from dsgd.ensemble.state import State, World
from dsgd.gossip import Local
from dsgd.gossip.mixing import LARGE_MATRIX, SMALL_PRODUCT
from dsgd.gossip.shared_part import shared_part
from dsgd.metrics import Snapshot, Split
from dsgd.metrics.accuracy import EXAMPLES_AT_ONCE
from dsgd.training.engine.evaluation.measuring import whole_snapshot
from dsgd.training.engine.initialization import start_network
from dsgd.training.engine.simulation import Simulation
from dsgd.training.memory.allocations import Allocations, Kind, harmless, recorded
from dsgd.training.memory.stand_ins import IdleNetwork, Work, small_run
from dsgd.training.run import Run

if TYPE_CHECKING:
    from torch import Tensor

NUMBERS = 2 * LARGE_MATRIX  # of the small ensemble at least
LEAST_ROW = 101  # numbers; few other tensors have a multiple of a row's size by chance
FROZEN = 16 * SMALL + 1  # numbers that stand for all frozen ones
MOST_MEASURED = 2048  # replicas
STAGES = ("start", "steps", "measurements")


@dataclass
class Stage:
    """A stage of a run, scaled to its size: the bytes at its peak, and the most that each work of the kernels finds."""

    peak: float = 0
    beside: dict[Work, float] = field(default_factory=dict)


@dataclass
class Course:
    """The memory of a run's tensors without activations and data, in bytes.

    Args:
        stages: The `STAGES` by name.
        given: The user's module and its copies that exist before the run starts.
        modules: All copies of the module that outlast the start.
        state: The training state that a step begins with: "replicas", their "memories", and "twins".
        failure: The error that ended the trial early; empty if none did.
    """

    stages: dict[str, Stage] = field(default_factory=lambda: {name: Stage() for name in STAGES})
    given: float = 0
    modules: float = 0
    state: dict[str, float] = field(default_factory=dict)
    failure: str = ""


def course_of(run: Run, network: Network, replicas: int, most: float, gaps: float) -> Course:
    """Try a run in miniature.

    Args:
        run: The run.
        network: Its network, which needs no weights.
        replicas: The number of replicas that the result is for.
        most: The bytes that the trial may take.
        gaps: The factor on the tensors that each step takes from the heap anew.
    """
    import torch

    layout = _shrunk(network.layout, run.n)
    buffers = math.ceil(network.statistics_layout.d * layout.d / network.layout.d)
    fixed = _fixed_numbers(network)
    scale = _Scale(layout, network.layout, buffers, fixed, run.n, replicas, getattr(torch, run.dtype).itemsize)
    if shared := shared_part(layout, run.local_parameters):
        scale.rows.append(shared.layout.d)
    ledger = _Ledger(Allocations(most), scale, gaps)
    try:
        with harmless(), recorded(ledger.allocations):
            small = small_run(run, layout, min(fixed, FROZEN))
            ledger.course.given = ledger.settle()
            _train(small, network, buffers, run.task.data.load().classes, ledger)
    except Exception as error:  # the run itself will name the cause, if it has the same
        ledger.course.failure = ": ".join([type(error).__name__, *str(error).strip().splitlines()[:1]])
    ledger.settle()
    return ledger.course


def _train(run: Run, real: Network, buffers: int, classes: int, ledger: _Ledger) -> None:
    """Start the small run, take the steps that differ in their memory, and measure."""
    import torch

    cpu, data = torch.device("cpu"), run.task.data.load()
    started = start_network(run, data, getattr(torch, run.dtype), cpu)
    given = {one.name: getattr(started, one.name) for one in fields(started)}
    # The kernels are idle, but the engine still acts on the real way.
    given |= {"way": real.way, "random": real.random}
    given |= {"buffers": Layout(("statistics",), ((buffers,),))} if buffers else {}
    given |= {"criterion": lambda outputs, y: outputs[..., 0]} if real.targets == "positions" else {}
    network = IdleNetwork(**given, note=ledger.note, positions=data.train.y.shape[1:])
    ledger.course.modules = ledger.settle()
    simulation = Simulation(run, Local(run.n), cpu, network=network)
    ledger.allocations.changes.clear()  # the data are counted apart
    world = simulation.start()
    # An algorithm may remember and send parts of a row, which grow with the model too.
    parts = (one[0].numel() for one in world.ensemble.memory.get("algorithm", {}).values())
    ledger.scale.rows += [size for size in parts if size >= LEAST_ROW]
    ledger.begin("steps")
    every = run.gossip_every(run.steps - 1)
    # Some memories begin with the first step, others with the first gossip.
    for step in sorted(step for step in {0, 1, 2, every - 1, 2 * every - 1} if step < run.steps):
        ledger.course.state = _state_of(world, ledger.scale)
        world = replace(world, step=step)
        world = simulation.advance(world, spend=True)
        ledger.allocations.repeating = True
    ledger.begin("measurements")
    # Further examples would only repeat the largest batch.
    examples = max(1, EXAMPLES_AT_ONCE // math.prod(network.positions))
    for metric in run.metrics:
        if snapshot := whole_snapshot(simulation, world):
            snapshot = snapshot if run.n <= MOST_MEASURED else _first_replicas(snapshot)
            train, test = snapshot.train.head(examples), snapshot.test.head(examples)
            if network.positions:  # the labels tell a metric the size of the vocabulary
                train, test = (Split(split.x, torch.full_like(split.y, classes - 1)) for split in (train, test))
            metric(replace(snapshot, train=train, test=test, shards=None, test_shards=None, last=True))


def _first_replicas(snapshot: Snapshot) -> Snapshot:
    """Return a snapshot of a few blocks of rows. Further ones would only repeat them."""
    params, statistics = snapshot.params, snapshot.statistics
    return replace(
        snapshot,
        params=params.like(params.matrix[:MOST_MEASURED]),
        statistics=None if statistics is None else statistics[:MOST_MEASURED],
        replicas=snapshot.replicas[:MOST_MEASURED],
    )


def _state_of(world: World, scale: Callable[[int], float]) -> dict[str, float]:
    """Return the bytes of a training state by part. Memory that several tensors share counts once."""
    seen: set[int] = set()

    def size(tensors: Iterable[Tensor]) -> float:
        storages = {one.untyped_storage().data_ptr(): one.untyped_storage().nbytes() for one in tensors}
        found = sum(scale(count) for address, count in storages.items() if address not in seen)
        seen.update(storages)
        return found

    def own(state: State) -> list[Tensor]:
        return [state.params.matrix, *state.buffers.values()]

    def memories(state: State) -> list[Tensor]:
        return [tensor for memory in state.memory.values() for tensor in memory.values()]

    of_twins = (tensor for twin in world.twins.values() for tensor in (*own(twin), *memories(twin)))
    return {"replicas": size(own(world.ensemble)), "memories": size(memories(world.ensemble)), "twins": size(of_twins)}


def _shrunk(layout: Layout, n: int) -> Layout:
    """Return a layout with the same names and proportions, just large enough for the ways that n large rows take."""
    wanted = max(NUMBERS // n, SMALL_PRODUCT // n**2 + 1 if n > 1 else 0, LEAST_ROW)
    if layout.d <= 2 * wanted:
        return layout

    def shrunk(shape: tuple[int, ...]) -> tuple[int, ...]:
        # Short sides stay, and the others become odd: blocks have powers of two, and must not be taken for a tensor.
        share, sides = wanted / layout.d, list(shape)
        for left, axis in zip(range(len(shape), 0, -1), sorted(range(len(shape)), key=shape.__getitem__), strict=True):
            sides[axis] = min(shape[axis], math.ceil(shape[axis] * min(1, share) ** (1 / left)) | 1)
            share *= shape[axis] / sides[axis] if sides[axis] else 1
        return tuple(sides)

    return Layout(layout.names, tuple(map(shrunk, layout.shapes)))


def _fixed_numbers(network: Network) -> int:
    """Return the size of the frozen parameters and constant buffers, in numbers of four bytes."""
    changing = {*network.layout.names, *network.statistics_layout.names}
    fixed = (one for name, one in tensors_of(network.module).items() if name not in changing)
    return sum(one.numel() * one.element_size() for one in fixed) // 4


class _Scale:
    """Turns the bytes of a tensor in the miniature into those of its counterpart in the run."""

    def __init__(self, small: Layout, real: Layout, buffers: int, fixed: int, n: int, replicas: int, item: int) -> None:
        self.ratio, self.share, self.n, self.item = real.d / small.d, replicas / n, n, item
        self.rows = [small.d, small.d + buffers, *([buffers] if buffers else [])]
        self.leaves = {own: size / own for own, size in zip(small.sizes, real.sizes, strict=True) if own >= LEAST_ROW}
        self.leaves |= {FROZEN: fixed / FROZEN} if fixed > FROZEN else {}

    def __call__(self, size: int) -> float:
        for item in (self.item, 4, 8, 1):  # masks have one byte a number
            numbers, rest = divmod(size, item)
            if rest:
                continue
            if numbers in self.leaves:
                return size * self.leaves[numbers]
            if numbers % self.n == 0 and numbers // self.n in self.leaves:
                return size * self.leaves[numbers // self.n] * self.share
            if rows := next((numbers // row for row in self.rows if numbers % row == 0), 0):
                if 1 < rows < self.n and numbers <= NUMBERS_IN_CACHE:  # a block of rows, or one long row
                    return max(size, size / rows * self.ratio)
                return size * self.ratio * (self.share if rows >= self.n else 1)
        return size


class _Ledger:
    """Adds up the scaled changes of memory, stage by stage. Passing tensors count `gaps` times."""

    def __init__(self, allocations: Allocations, scale: _Scale, gaps: float) -> None:
        self.allocations, self.scale, self.gaps, self.course = allocations, scale, gaps, Course()
        self._stage = self.course.stages[STAGES[0]]
        self._taken = dict.fromkeys(get_args(Kind), 0.0)
        self._kept = self._total = 0.0

    def settle(self) -> float:
        """Take in the latest changes, and return the bytes that are taken now."""
        changes, self.allocations.changes, taken = self.allocations.changes, [], self._taken
        for size, kind in changes:
            taken[kind] += math.copysign(self.scale(abs(size)), size)
            self._kept = max(self._kept, taken["allocator"])
            self._total = self._kept + taken["lasting"] + self.gaps * taken["passing"]
            self._stage.peak = max(self._stage.peak, self._total)
        return self._total

    def begin(self, stage: str) -> None:
        taken = self.settle()
        self._stage = self.course.stages[stage]
        self._stage.peak = taken

    def note(self, work: Work) -> None:
        self._stage.beside[work] = max(self.settle(), self._stage.beside.get(work, 0))
