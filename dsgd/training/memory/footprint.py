"""The memory that a run needs at its peak, by part, from a miniature of its steps and a trial of its passes."""

from __future__ import annotations

import math
from bdb import BdbQuit
from dataclasses import dataclass, replace
from itertools import chain
from typing import TYPE_CHECKING

import numpy as np

from dsgd.checks.constraints.baseline import uses_baseline
from dsgd.checks.module_check import proposed_for
from dsgd.checks.weightless import weightless
from dsgd.data import DataSet, Iid
from dsgd.data.lazy.rows import KEPT_BYTES
from dsgd.data_arrays.examples import InputTraits
from dsgd.declarations import declared
from dsgd.ensemble.heap import LEAST_MAPPED, WORTH_MAPPING
from dsgd.ensemble.kernels import Network
from dsgd.ensemble.kernels.check import why_watched
from dsgd.ensemble.kernels.module_copies import is_capturable
from dsgd.ensemble.kernels.sequential import MOST_EXAMPLES, MOST_INPUTS
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.modules.tensors import tensors_of
from dsgd.ensemble.params import Layout
from dsgd.ensemble.resources import host_memory
from dsgd.ensemble.threads import usable_cores
from dsgd.errors import ignoring_errors
from dsgd.gossip.links.links import loses_one_way
from dsgd.gossip.links.one_way import Places
from dsgd.metrics import Explained, StabilityEdge
from dsgd.settings.spec import is_baseline
from dsgd.stepping.clock.dry_run import ledger_for
from dsgd.stepping.clock.event_clock import events_of
from dsgd.training.memory.miniature import Course, Stage, course_of
from dsgd.training.memory.passes import Passes, passes_of
from dsgd.training.memory.stand_ins import Work, untried
from dsgd.training.run import FULL, Run
from topologies.broadcasts import Broadcasts

if TYPE_CHECKING:
    import torch

MOST_FOR_MINIATURE = 2**30  # bytes
ROWS_FOR_PASSES = 4  # beside the module: a row for training, one for evaluation, and the gradient twice
ROWS_FOR_DRY_RUN = 8  # one replica with its gradient, memories and messages
PYTHON = 6 * 10**6  # bytes of a run's objects and small arrays in main memory
GUESSED = 3  # ensembles for a part that was not tried
# The factors on temporaries and on activations, for the gaps between them and the memory inside operations. glibc puts
# small objects into a freed block, and the next tensor behind it. `python -m benchmarks.estimate` shows the fit.
GAPS = {"heap": (2.5, 2.0), "mapped": (1.1, 2.0), "gpu": (1.25, 1.25)}
REORDERED = 1.4  # a further factor on those of convolutions on the CPU, which copy inputs and outputs to another order


@dataclass(frozen=True)
class Footprint:
    """The memory of a run at its peak, in bytes.

    Args:
        parts: What takes it. "measurements" and "start" are what these need beyond the peak of a step.
        certain: The tensors that exist together in any case: the training state and one gradient a replica.
        held: The part of the total that exists before the run starts: the data, and a user's module.
        guessed: What could not be tried, each with the reason.
        sent: The most that a worker sends in a step, twins included. An all-reduce counts as a ring all-reduce.
        checkpoint: The size of a checkpoint of the whole run. It is 0, like `sent`, unless the whole step was tried.
    """

    parts: dict[str, int]
    certain: int
    held: int = 0
    guessed: tuple[str, ...] = ()
    sent: int = 0
    checkpoint: int = 0

    @property
    def total(self) -> int:
        return sum(self.parts.values())


@dataclass(frozen=True)
class _Worker:
    """The worker whose memory is estimated: one of `workers`, with so many `replicas`. A number has `item` bytes."""

    run: Run
    data: DataSet
    network: Network
    replicas: int
    workers: int
    cuda: bool
    item: int

    @property
    def ensemble(self) -> int:
        """Return the bytes of the parameters of all its replicas."""
        return self.replicas * self.network.layout.d * self.item

    @property
    def module_size(self) -> int:
        """Return the bytes of one module, with its frozen weights and buffers."""
        return self.item * sum(tensor.numel() for tensor in tensors_of(self.network.module).values())


def needed(run: Run, replicas: int = 0, layout: Layout | None = None) -> int:
    """Estimate the bytes that a run needs at its peak on the CPU. `footprint_of` has the parts, and the arguments."""
    return footprint_of(run, replicas).total


def footprint_of(
    run: Run,
    replicas: int = 0,
    device: torch.device | None = None,
    threads: int = 0,
    activations: bool = True,
    workers: int = 0,
) -> Footprint:
    """Estimate the memory of a run. The trials take a few seconds on the CPU, and change no result.

    Args:
        run: The run.
        replicas: The number of replicas on the device; 0 means all.
        device: The device, by default the CPU.
        threads: The threads that share the replicas; 0 means those of torch.
        activations: False leaves them out, which spares building the module.
        workers: Estimate the busiest of so many workers; 0 means as many as hold `replicas` each.

    Raises:
        ValueError: The model cannot be built for the data.
    """
    worker = _busiest_worker(run, replicas, workers, device)
    free = host_memory()
    room = free if free else math.inf
    gaps, gaps_of_activations = _gaps_of(worker)
    depth, most = _outbox_depth(run), min(MOST_FOR_MINIATURE, room / 2)
    course = course_of(run, worker.network, worker.replicas, worker.workers, most, gaps, worker.cuda, depth)
    not_tried = [f"{name} (a trial might change its state)" for name in untried(run)]
    if course.failure:
        not_tried.append(f"the step ({course.failure})")
    guessed = [*not_tried, *course.unmeasured]

    passes = None
    if activations:
        trial = _passes_of(run, worker.network, worker.module_size, room, _needs_hessian(course), worker.cuda)
        if isinstance(trial, str):
            guessed.append(f"activations ({trial})")
        else:
            passes = trial

    state = course.state
    if not state:
        state = {"replicas": worker.ensemble}
    state_bytes = sum(state.values())
    threads, captured = _threads_of(worker, threads), _captured_examples(worker)
    parts = state | _beside_state(course, state_bytes, passes, threads, gaps_of_activations, captured)
    _add_untried(parts, worker, len(not_tried))
    if course.failure:
        _add_waiting_messages(parts, worker, gaps)
    if run.keep_best:
        parts["best replicas"] = worker.ensemble
    _add_examples_in_use(parts, worker)

    loaded, moved = data_bytes(run, worker.data, worker.cuda)
    held: float = 0
    if worker.cuda:
        parts |= {"data": moved, "other": 0}
        parts["module"] -= course.given
    else:
        parts |= {"data": loaded + moved, "other": PYTHON}
        held = loaded + course.given

    return Footprint(
        parts={name: round(size) for name, size in parts.items()},
        certain=round(state_bytes + worker.ensemble),
        held=round(held),
        guessed=tuple(guessed),
        # The default that stands in for a custom component has other messages and another state.
        sent=0 if not_tried else round(_sent_bytes(worker, course)),
        checkpoint=0 if not_tried else round(_checkpoint_bytes(worker, course)),
    )


def _busiest_worker(run: Run, replicas: int, workers: int, device: torch.device | None) -> _Worker:
    """Return the worker with the most replicas. If `replicas` or `workers` is 0, it follows from the other."""
    import torch

    if not replicas:
        replicas = math.ceil(run.n / workers) if workers else run.n
    if not workers:
        workers = math.ceil(run.n / replicas)
    cuda = device is not None and device.type == "cuda"
    data = run.task.data.load()
    network = _network_of(run, data, cuda)
    return _Worker(run, data, network, replicas, workers, cuda, item=getattr(torch, run.dtype).itemsize)


def _gaps_of(worker: _Worker) -> tuple[float, float]:
    """Return the factors on the worker's temporaries and on its activations."""
    if worker.cuda:
        return GAPS["gpu"]
    mapped = worker.module_size >= WORTH_MAPPING and worker.ensemble >= LEAST_MAPPED
    on_temporaries, on_activations = GAPS["mapped" if mapped else "heap"]
    if any(len(shape) > 2 for shape in worker.network.layout.shapes):
        on_activations *= REORDERED
    return on_temporaries, on_activations


def _needs_hessian(course: Course) -> bool:
    """True if a pass of the run takes second derivatives."""
    works = chain.from_iterable(stage.beside for stage in course.stages.values())
    return any(work.order == 2 for work in works)


def _threads_of(worker: _Worker, asked: int) -> int:
    """Return the number of threads that share the worker's replicas."""
    import torch

    if worker.cuda:
        return 1
    if asked:
        return asked
    return min(torch.get_num_threads(), usable_cores())


def _captured_examples(worker: _Worker) -> int:
    """Return the most examples of a pass that becomes a CUDA graph; 0 if no pass does."""
    network = worker.network
    loops = network.way in ("in_turn", "vmapped")  # the second for the passes that it does not fuse
    may_capture = worker.cuda and loops and not network.random
    if may_capture and is_capturable(network.module):
        return min(MOST_EXAMPLES, MOST_INPUTS // max(1, math.prod(worker.data.train.shape)))
    return 0


def _add_untried(parts: dict[str, float], worker: _Worker, untried_count: int) -> None:
    """Add the temporaries that the miniature cannot show: those of untried components, and those of a GPU."""
    copies = GUESSED * untried_count
    if worker.cuda:  # a GPU mixes by a dense product into new memory, and takes no blocks of rows
        copies += 1
    measured = max(worker.ensemble, parts["gradients and temporaries"])
    parts["gradients and temporaries"] = measured + copies * worker.ensemble


def _add_waiting_messages(parts: dict[str, float], worker: _Worker, gaps: float) -> None:
    """Make room for the stored messages, which may have been too large even for the miniature."""
    if waiting := waiting_bytes(worker.run, worker.replicas, worker.network.layout):
        for part, least in (("memories", waiting), ("gradients and temporaries", gaps * waiting)):
            parts[part] = max(parts.get(part, 0), least)


def _add_examples_in_use(parts: dict[str, float], worker: _Worker) -> None:
    """Add the mini-batches of a step, and the examples that metrics take derivatives on."""
    run, data = worker.run, worker.data
    parts["activations"] += mini_batch_numbers(run, data, worker.replicas) * worker.item
    # The examples of a derivative are read at once, and copied to float64.
    probes = [metric.examples for metric in run.metrics if isinstance(metric, Explained | StabilityEdge)]
    probed = min(max(probes, default=0), len(data.train))
    parts["measurements"] += probed * math.prod(data.train.shape) * 8


def _sent_bytes(worker: _Worker, course: Course) -> float:
    """Return the most bytes that the worker sends in a step."""
    run = worker.run
    if not course.sent or not uses_baseline(run):
        return course.sent
    if isinstance(run.task.partition, Iid) and worker.data.train.owners is None:
        return course.sent
    # The miniature's inputs have one number. On shards, the baseline shuffles the real ones between the workers.
    inputs = worker.replicas * int(run.batch_size) * math.prod(worker.data.train.shape) * worker.item
    return course.sent + inputs * (1 - 1 / worker.workers)


def _checkpoint_bytes(worker: _Worker, course: Course) -> float:
    """Return the size of a checkpoint of the whole run, with the best replicas if the run keeps them."""
    if worker.run.keep_best and course.checkpoint:
        return course.checkpoint + worker.run.n * worker.ensemble / worker.replicas
    return course.checkpoint


def waiting_bytes(run: Run, replicas: int, layout: Layout, crude: bool = False) -> int:
    """Return the bytes of stored messages: the outbox of stale gossip, or those of push-sum under one-way loss.

    Push-sum keeps as many vectors per replica as the largest in-degree. `crude` asks no clock, and counts every age
    that `max_staleness` allows.
    """
    if (limit := run.max_staleness) is not None:
        depth = limit + 2 if crude else _outbox_depth(run)
        return replicas * depth * layout.d * (8 if run.dtype == "float64" else 4)
    if not loses_one_way(run.links):
        return 0
    degree = int(np.bincount(Places(run.topology).edges // run.n).max(initial=0))
    return replicas * degree * (layout.d * (8 if run.dtype == "float64" else 4) + 8)  # a mass has 8 bytes


def _outbox_depth(run: Run) -> int:
    """Return the number of messages that a replica keeps when stale gossip begins; 0 for other runs."""
    limit = run.max_staleness
    if limit is None:
        return 0
    with ignoring_errors():  # the run itself will name the cause
        network = _network_of(run, run.task.data.load(), cuda=False)
        if ROWS_FOR_DRY_RUN * network.layout.d * np.dtype(run.dtype).itemsize <= (host_memory() or math.inf):
            events = events_of(run, ledger_for(run, 1, network.layout, network.statistics_layout))
            assert isinstance(events, Broadcasts)
            return events.planned_depth(run.steps)
    return min(limit, run.steps) + 2


def module_bytes(run: Run) -> int:
    """Return the size of one module, with its frozen weights and buffers."""
    tensors = tensors_of(_network_of(run, run.task.data.load(), cuda=False).module)
    return (8 if run.dtype == "float64" else 4) * sum(tensor.numel() for tensor in tensors.values())


def _network_of(run: Run, data: DataSet, cuda: bool) -> Network:
    """Return the run's network without weights, with the way of its check if that has been made."""
    module = weightless(run)
    start_training(module)
    network = proposed_for(run, data, module, None)
    if verdict := run.checks.verdicts.get("cuda" if cuda else "cpu"):
        network = replace(network, way=verdict.way, random=verdict.habits.random)
    # The trials run on the CPU, and a module without weights looks as if it were elsewhere.
    plain = run.plain or why_watched(module, network.criterion, network.fusion.setting, prints=not verdict)
    way = "plain" if plain else "stacked" if network.way == "captured" else network.way
    return replace(network, way=way)


def _passes_of(run: Run, network: Network, size: int, room: float, hessian: bool, cuda: bool) -> Passes | str:
    """Try the passes of a module of `size` bytes, or return the reason against it."""
    if size + ROWS_FOR_PASSES * network.layout.d * (8 if run.dtype == "float64" else 4) > room:
        return "the model is too large for a trial"
    if any(verdict.habits.outside or not verdict.habits.repeats for verdict in run.checks.verdicts.values()):
        return "the module has state outside itself"
    try:
        return passes_of(run, network.way, room / 2, hessian, cuda)
    except BdbQuit:
        raise
    except Exception as error:  # the run itself will name the cause, if it has the same
        return type(error).__name__


def _beside_state(
    course: Course, state: float, passes: Passes | None, threads: int, gaps: float, captured: int
) -> dict[str, float]:
    """Return the parts of the peak beside the training state. Passes of up to `captured` examples are CUDA graphs."""

    def is_graph(work: Work) -> bool:
        return work.order == 1 and work.examples <= captured and not (passes and passes.blocks_of(work, threads))

    def activations(work: Work) -> float:
        return gaps * passes.bytes_of(work, threads) if passes else 0

    def peak(stage: Stage) -> float:
        return max([stage.peak, *(taken + activations(work) for work, taken in stage.beside.items())])

    steps = course.stages["steps"]
    idle, step, start = steps.peak, peak(steps), peak(course.stages["start"])
    if passes:
        start = max(start, state + course.modules + passes.head_vectors + gaps * passes.head_activations)
    # The CUDA graph of a training pass keeps its activations during measurements.
    kept = max((activations(work) for work in steps.beside if is_graph(work)), default=0)
    measuring = kept + peak(course.stages["measurements"])
    return {
        "module": course.modules,
        "gradients and temporaries": idle - state - course.modules,
        "activations": step - idle,
        "measurements": max(0, measuring - step),
        "start": max(0, start - max(step, measuring)),
    }


def mini_batch_numbers(run: Run, data: DataSet, replicas: int) -> int:
    """Return the numbers in the inputs of a step, with a second copy while they are augmented."""
    if run.batch_size == FULL:
        shared = isinstance(run.task.partition, Iid) and data.train.owners is None
        copies = replicas if shared and declared(InputTraits, data.train.x).drawn else 1  # each has its own draws
        return 0 if data.train.in_memory else copies * data.train.x.size
    if uses_baseline(run):  # it joins and sorts the mini-batches; as a run of its own, those of all nodes
        replicas = 3 * (run.topology.n if is_baseline(run) else replicas)
    return replicas * int(run.batch_size) * math.prod(data.train.shape) * (2 if run.augment else 1)


def data_bytes(run: Run, data: DataSet, cuda: bool) -> tuple[int, int]:
    """Return the bytes of the examples as they are loaded, and of their copy in another type or on a GPU."""
    numbers = sum(part.x.size for part in (data.train, data.test) if part.in_memory)
    labels = sum(part.y.nbytes for part in (data.train, data.test) if part.labels_in_memory)
    copy = 8 * numbers if run.dtype == "float64" else 4 * numbers * cuda
    lazy = [part.x.size for part in (data.train, data.test) if declared(InputTraits, part.x).drawn]
    return 4 * numbers + labels + sum(min(4 * size, KEPT_BYTES) for size in lazy), copy + labels * cuda
