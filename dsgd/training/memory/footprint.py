"""The memory that a run needs at its peak, by part, from a miniature of its steps and a trial of its passes."""

from __future__ import annotations

import math
from bdb import BdbQuit
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.data import DataSet, Iid
from dsgd.data.examples import InputTraits
from dsgd.data.lazy.rows import KEPT_BYTES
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
from dsgd.training.clock.dry_run import turn_messages
from dsgd.training.clock.event_clock import events_of
from dsgd.training.constraints.baseline import uses_baseline
from dsgd.training.memory.miniature import Course, Stage, course_of
from dsgd.training.memory.passes import Passes, passes_of
from dsgd.training.memory.stand_ins import Work, untried
from dsgd.training.run import FULL, Run
from dsgd.training.spec import is_baseline, staleness_limit
from dsgd.training.validation.module_check import proposed_for
from dsgd.training.validation.weightless import weightless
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
        checkpoint: The size of a checkpoint of the whole run. It is 0, like `sent`, if the step could not be tried.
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
    import torch

    n = replicas or math.ceil(run.n / (workers or 1))
    workers = workers or math.ceil(run.n / n)
    cuda, data = device is not None and device.type == "cuda", run.task.data.load()
    network, item = _network_of(run, data, cuda), getattr(torch, run.dtype).itemsize
    ensemble, room = n * network.layout.d * item, host_memory() or math.inf
    size = item * sum(tensor.numel() for tensor in tensors_of(network.module).values())
    mapped = size >= WORTH_MAPPING and ensemble >= LEAST_MAPPED
    gaps, gaps_of_activations = GAPS["gpu" if cuda else "mapped" if mapped else "heap"]
    gaps_of_activations *= REORDERED if not cuda and any(len(shape) > 2 for shape in network.layout.shapes) else 1
    depth = _outbox_depth(run)
    course = course_of(run, network, n, workers, min(MOST_FOR_MINIATURE, room / 2), gaps, cuda, depth)
    guessed = [f"{name} (a trial might change its state)" for name in untried(run)]
    guessed += [f"the step ({course.failure})"] if course.failure else []
    # A GPU mixes by a dense product into new memory, and takes no blocks of rows.
    more = (GUESSED * len(guessed) + cuda) * ensemble
    guessed += course.unmeasured

    hessian = any(work.order == 2 for stage in course.stages.values() for work in stage.beside)
    passes = _passes_of(run, network, size, room, hessian, cuda) if activations else None
    if isinstance(passes, str):
        passes, guessed = None, [*guessed, f"activations ({passes})"]

    state = course.state or {"replicas": ensemble}
    threads = 1 if cuda else threads or min(torch.get_num_threads(), usable_cores())
    loops = network.way in ("in_turn", "vmapped")  # the second for the passes that it does not fuse
    graphs = cuda and loops and not (network.random or run.compile) and is_capturable(network.module)
    captured = min(MOST_EXAMPLES, MOST_INPUTS // max(1, math.prod(data.train.shape))) if graphs else 0
    parts = state | _beside_state(course, sum(state.values()), passes, threads, gaps_of_activations, captured)
    parts["gradients and temporaries"] = max(ensemble, parts["gradients and temporaries"]) + more
    if course.failure and (waiting := waiting_bytes(run, n, network.layout)):  # too large even for the miniature
        for part, least in (("memories", waiting), ("gradients and temporaries", gaps * waiting)):
            parts[part] = max(parts.get(part, 0), least)
    parts |= {"best replicas": ensemble} if run.keep_best else {}
    parts["activations"] += mini_batch_numbers(run, data, n) * item
    # The examples of a derivative are read at once, and copied to float64.
    probed = max((one.examples for one in run.metrics if isinstance(one, Explained | StabilityEdge)), default=0)
    parts["measurements"] += min(probed, len(data.train)) * math.prod(data.train.shape) * 8
    loaded, moved = data_bytes(run, data, cuda)
    parts["data"] = moved if cuda else loaded + moved
    parts["other"] = 0 if cuda else PYTHON
    if cuda:
        parts["module"] -= course.given
    certain, held = sum(state.values()) + ensemble, 0 if cuda else loaded + course.given
    # The miniature's inputs have one number. On shards, the baseline shuffles the real ones between the workers.
    shuffles = (
        course.sent and uses_baseline(run) and not (isinstance(run.task.partition, Iid) and data.train.owners is None)
    )
    sent = course.sent + (
        n * int(run.batch_size) * math.prod(data.train.shape) * item * (1 - 1 / workers) if shuffles else 0
    )
    checkpoint = course.checkpoint + (run.n * ensemble / n if run.keep_best and course.checkpoint else 0)
    rounded = {name: round(size) for name, size in parts.items()}
    return Footprint(rounded, round(certain), round(held), tuple(guessed), round(sent), round(checkpoint))


def waiting_bytes(run: Run, replicas: int, layout: Layout, crude: bool = False) -> int:
    """Return the bytes of stored messages: the outbox of stale gossip, or those of push-sum under one-way loss.

    Push-sum keeps as many vectors per replica as the largest in-degree. `crude` asks no clock, and counts every age
    that `max_staleness` allows.
    """
    if (limit := staleness_limit(run)) is not None:
        depth = limit + 2 if crude else _outbox_depth(run)
        return replicas * depth * layout.d * (8 if run.dtype == "float64" else 4)
    if not loses_one_way(run.links):
        return 0
    degree = int(np.bincount(Places(run.topology).edges // run.n).max(initial=0))
    return replicas * degree * (layout.d * (8 if run.dtype == "float64" else 4) + 8)  # a mass has 8 bytes


def _outbox_depth(run: Run) -> int:
    """Return the number of messages that a replica keeps when stale gossip begins; 0 for other runs."""
    limit = staleness_limit(run)
    if limit is None:
        return 0
    with ignoring_errors():  # the run itself will name the cause
        network = _network_of(run, run.task.data.load(), cuda=False)
        if ROWS_FOR_DRY_RUN * network.layout.d * np.dtype(run.dtype).itemsize <= (host_memory() or math.inf):
            events = events_of(run, turn_messages(run, network.layout, network.statistics_layout))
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
    labels = data.train.y.nbytes + data.test.y.nbytes
    copy = 8 * numbers if run.dtype == "float64" else 4 * numbers * cuda
    lazy = [part.x.size for part in (data.train, data.test) if declared(InputTraits, part.x).drawn]
    return 4 * numbers + labels + sum(min(4 * size, KEPT_BYTES) for size in lazy), copy + labels * cuda
