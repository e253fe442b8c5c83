"""Compare a run's memory with a device's: refuse what cannot fit, and warn of what may not."""

from __future__ import annotations

import math
import os
import warnings
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.algorithms.traits import is_built_in
from dsgd.checks.weightless import layout_of, weightless
from dsgd.ensemble.allocator import forget_freed
from dsgd.ensemble.params import Layout
from dsgd.ensemble.resources import free_swap, host_memory, unused_heap
from dsgd.ensemble.threads import usable_cores
from dsgd.errors import ConfigError, ignoring_errors
from dsgd.metrics import Explained, StabilityEdge
from dsgd.metrics.accuracy import EXAMPLES_AT_ONCE, ROWS_AT_ONCE
from dsgd.training.memory.footprint import Footprint, data_bytes, footprint_of, mini_batch_numbers, waiting_bytes
from dsgd.training.run import FULL, Run
from topologies import Mean

if TYPE_CHECKING:
    import torch

VARIABLE = "DSGD_MEMORY"
MOST_ENSEMBLES = 24  # of any step that dsgd offers, for the replicas and for each twin
MOST_VECTORS = 100  # of the size of a model, in a metric that takes derivatives
TENSORS_A_LAYER = 8  # of the size of its outputs, that a layer and those behind it without weights keep
PROCESS = 3 * 10**8  # bytes of a worker that has loaded torch
FOR_PROCESSES = 0.75  # of the available memory, for processes that nobody has asked for
UNITS = ("bytes", "KB", "MB", "GB", "TB", "PB")
REMEDIES = {  # by the part of the estimate that the run could do without; any other asks for a smaller n or model
    "activations": "set micro_batch_size, or use a smaller batch_size",
    "measurements": "use fewer examples (a metric's examples, train_examples or replica_examples), or a smaller n",
    "memories": "use an optimizer or algorithm with less state, or a smaller n or model",
    "twins": "use fewer twins, or a smaller n or model",
}


def given_memory() -> float | None:
    """Return the bytes that DSGD_MEMORY puts in place of the available ones: infinite for `off`, None if it is unset.

    Raises:
        ConfigError: It has another value.
    """
    if not (said := os.environ.get(VARIABLE, "").strip()):
        return None
    try:
        size = math.inf if said.lower() == "off" else float(said.upper().removesuffix("GB")) * 1e9
    except ValueError:
        size = 0
    if not size > 0:
        raise ConfigError(f"{VARIABLE}: got {said!r}; expected the gigabytes that a run may take, such as 16, or off")
    return size


@dataclass(frozen=True)
class Room:
    """The memory of a device, for the replicas that a run keeps there.

    Args:
        device: The device.
        available: Its available bytes; None if the system does not say.
        given: The bytes that the user has put in their place (`given_memory`).
        workers: The processes that share the device, each with an equal part of the replicas.
    """

    device: torch.device
    available: int | None
    given: float | None = None
    workers: int = 1

    def judge(self, run: Run, replicas: int = 0, layout: Layout | None = None, warns: bool = True) -> str:
        """Return a warning if the estimate exceeds the room, else "". A run far below it is not estimated.

        Args:
            run: The run.
            replicas: The number of replicas on the device; 0 means all.
            layout: That of the model's parameters, if it has been built.
            warns: False looks only for a refusal, which takes less time.

        Raises:
            ConfigError: The tensors that certainly exist do not fit.
        """
        there = self.available if self.given is None else self.given
        n, cuda, swap = replicas or run.n, self.device.type == "cuda", 0
        if there is None or there == math.inf:
            return ""
        found: Footprint | None = None
        certain = waiting = 0
        # Whatever stops an estimate, such as a model that cannot be built without weights, must not stop the run.
        with ignoring_errors():
            layout = layout or layout_of(run)
            each = _crude_bound(run, math.ceil(n / self.workers), layout, cuda)
            if self.workers * each + 4 * waiting_bytes(run, n, layout, crude=True) <= there:
                return ""
            waiting = 2 * waiting_bytes(run, n, layout)  # from before and after a step
            if self.workers * each + 2 * waiting <= there:
                return ""
            if self.given is None and not cuda:  # this run can reuse what an earlier one has left in this process
                forget_freed()
                there, swap = there + unused_heap(), free_swap()
            certain = 2 * n * layout.d * (8 if run.dtype == "float64" else 4)  # parameters and gradients need no trial
            certain += waiting
            if certain <= there + swap:
                found = self.footprint(run, n, activations=warns)
                certain = found.certain
        where = f" on {self.device}" if cuda else ""
        where += "" if self.given is None else f" by {VARIABLE}"
        what = f"{replicas} of {run.n} replicas" if 0 < replicas < run.n else "this run"
        if replicas > run.n:
            what = f"the {replicas} replicas of runs that train together"
        smaller = "use a smaller n or model" + (", or dtype=float32" if run.dtype == "float64" else "")
        if certain > there + swap:
            if 2 * waiting > certain and run.max_staleness is not None:
                smaller = f"each replica keeps its messages while they can count, so lower max_staleness, or {smaller}"
            elif 2 * waiting > certain:
                cause = "with one-way loss each replica keeps as many vectors as the graph's largest in-degree"
                smaller = f"{cause}, so use a graph without hubs or links.one_way=false, or {smaller}"
            raise ConfigError(
                f"memory: got {in_bytes(there)}{where}; expected about {in_bytes(certain)} or more for {what}: "
                f"{smaller}; {VARIABLE}=off starts it anyway"
            )
        if not warns or found is None or found.total - found.held <= there:
            return ""
        remedy = REMEDIES.get(max(found.parts, key=found.parts.__getitem__), smaller)
        # Without the available bytes, which vary: the same text for the runs of a sweep is shown once.
        return (
            f"memory: got less{where} than the estimate of {in_bytes(found.total)} for {what} ({in_parts(found)}); "
            f"if it runs out, {remedy}; {VARIABLE}=off ends this warning"
        )

    def footprint(self, run: Run, replicas: int = 0, activations: bool = True) -> Footprint:
        """Estimate the memory that all workers take together."""
        n = replicas or run.n
        if self.workers == 1:
            return footprint_of(run, n, self.device, activations=activations)
        threads = max(1, usable_cores() // self.workers)
        most = math.ceil(n / self.workers)
        one = footprint_of(run, most, self.device, threads, activations, self.workers)
        parts = {name: self.workers * size for name, size in one.parts.items()} | {"processes": self.workers * PROCESS}
        return replace(one, parts=parts, certain=one.certain * n // most, held=self.workers * (one.held + PROCESS))

    def check(self, run: Run, replicas: int = 0, layout: Layout | None = None) -> None:
        """Raise ConfigError or warn, as `judge` finds."""
        if sentence := self.judge(run, replicas, layout):
            warnings.warn(sentence, stacklevel=2)


def fits_gpu(run: Run, workers: int, size: float) -> bool:
    """False if the estimate for one of so many workers exceeds a GPU of `size` bytes. It needs no GPU."""
    import torch

    try:
        return not Room(torch.device("cuda"), None, size).judge(run, math.ceil(run.n / workers))
    except ConfigError:
        return False


def fitting_processes(stacks: Sequence[Sequence[Run]], wanted: int) -> int:
    """Return how many of the `wanted` processes fit this machine's memory, if each trains the largest of the stacks."""
    room = given_memory() or host_memory()
    if room is None or room == math.inf:
        return wanted
    layouts: dict[str, Layout] = {}

    def beside_run(run: Run) -> int:
        # A process holds the data twice while it reads them.
        return PROCESS + 2 * data_bytes(run, run.task.data.load(), cuda=False)[0]

    def bound(stack: Sequence[Run]) -> int:
        run, replicas = stack[0], sum(run.n for run in stack)
        model = repr((run.model, run.task.data.load().train.shape))
        if model not in layouts:
            layouts[model] = layout_of(run)
        waiting = 4 * waiting_bytes(run, replicas, layouts[model])
        return beside_run(run) + _crude_bound(run, replicas, layouts[model], cuda=False) + waiting

    largest = max(stacks, key=bound)
    each = bound(largest)
    # The bound knows only trained parameters, which may be a small part of the module.
    has_frozen = not all(leaf.requires_grad for leaf in weightless(largest[0]).parameters())
    if has_frozen or wanted * each > FOR_PROCESSES * room:
        threads = max(1, usable_cores() // wanted)
        each = beside_run(largest[0]) + footprint_of(largest[0], sum(run.n for run in largest), threads=threads).total
    return max(1, min(wanted, int(FOR_PROCESSES * room / each)))


def _crude_bound(run: Run, n: int, layout: Layout, cuda: bool) -> int:
    """Return more bytes than n replicas of an ordinary run need, from shapes alone."""
    import torch

    data = run.task.data.load()
    # A user's algorithm may keep an ensemble for each neighbour of the best connected replica.
    degree = 0 if is_built_in(type(run.scheme)) else _largest_degree(run)
    numbers = (MOST_ENSEMBLES + 4 * degree) * (1 + len(run.twins)) * n * layout.d
    # A worker may receive all replicas: from its neighbours, or for a metric.
    numbers += 3 * run.n * layout.d * (n < run.n)
    probed = max((one.examples for one in run.metrics if isinstance(one, Explained | StabilityEdge)), default=0)
    numbers += MOST_VECTORS * layout.d * bool(probed)
    # A layer has at most an output for each of its longest side's numbers, at each pixel or token.
    weights = [shape for shape in layout.shapes if len(shape) > 1] or [*layout.shapes]
    inputs, widths = math.prod(data.train.shape), [max(shape[:2], default=1) for shape in weights]
    dense = all(len(shape) == 2 for shape in weights) and weights[0][1] == inputs and not data.tokens
    positions = 1 if dense else inputs // (data.train.shape[0] if len(data.train.shape) > 2 else 1)
    convolves = any(len(shape) > 2 for shape in weights)
    if convolves:  # its linear layers come after the pixels are joined
        widths = [shape[0] for shape in weights if len(shape) > 2]
    at_once = min(n, usable_cores()) if convolves else n
    batch = len(data.train) if run.batch_size == FULL else int(run.batch_size)
    training = at_once * min(batch, run.micro_batch_size or batch) * sum(widths) * TENSORS_A_LAYER
    examples = min(EXAMPLES_AT_ONCE, max(len(data.train), len(data.test)))
    if data.targets == "positions" and not data.label_shape:  # an evaluation counts each token as an example
        examples = max(1, examples // data.train.y.shape[1])
    measuring = min(at_once, ROWS_AT_ONCE) * examples * max(widths, default=1) * TENSORS_A_LAYER // 2
    deriving = min(probed, len(data.train)) * sum(widths) * TENSORS_A_LAYER * 4  # twice, and in float64
    numbers += positions * max(training, measuring, deriving) + mini_batch_numbers(run, data, n)
    return numbers * getattr(torch, run.dtype).itemsize + data_bytes(run, data, cuda)[1]


def _largest_degree(run: Run) -> int:
    w = run.topology(0)
    return w.n if isinstance(w, Mean) else int(np.diff(w.sparse().indptr).max())


def in_parts(found: Footprint) -> str:
    """List the parts that take a hundredth of an estimate or more, the largest first, and what was not tried."""
    parts = sorted(found.parts.items(), key=lambda part: -part[1])
    listed = ", ".join(f"{name} {in_bytes(size)}" for name, size in parts if size >= found.total / 100)
    return f"{listed}; not tried: {', '.join(found.guessed)}" if found.guessed else listed


def in_bytes(count: float) -> str:
    """Format a number of bytes, such as 1.5 MB, in powers of a thousand."""
    unit = 0
    while count >= 999.5 and unit < len(UNITS) - 1:
        count, unit = count / 1000, unit + 1
    return f"{count:.3g} {UNITS[unit]}"
