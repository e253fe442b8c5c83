"""Record the gradients of training steps as CUDA graphs, one per input shape: kernel launches dominate small steps.

Inputs are copied to fixed buffers, the graph is replayed, and its results are copied out. Above a fixed size the
arithmetic hides the launches and the copies would cost time; there the kernels run without a graph.
"""

from __future__ import annotations

import gc
import os
import threading
from bdb import BdbQuit
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from dsgd.ensemble.gpu_errors import PLAIN, gpu_error, is_fatal
from dsgd.ensemble.kernels.interface import Kernels
from dsgd.ensemble.params import Params
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.resources import without_collector
from dsgd.errors import GpuError

if TYPE_CHECKING:
    from torch import Tensor
    from torch.cuda import CUDAGraph, Stream

# in the parameters of all rows: copied in about ten microseconds, where twenty launches take a hundred
MOST_NUMBERS = 2**22
MOST_MULTIPLICATIONS = 2**30  # a few hundred microseconds in float32
KEPT = 16  # shapes, each with buffers for inputs and results: of the replicas and the reference models
WARM_UP = 3  # runs before the recording, as recommended by torch's documentation
STREAMS = 32  # of each priority and GPU; torch hands them out in rotation

Compute = Callable[[], tuple["Tensor", ...]]
Record = Callable[[Compute], Compute]

_CAPTURED_ON: WeakValueDictionary[Stream, CUDAGraph] = WeakValueDictionary()  # an entry ends with its graph


class CaptureError(GpuError):
    """CUDA refused to record a computation that runs without a graph."""


@dataclass(frozen=True)
class Recorded:
    """A recorded computation on the buffers `places`; `replay` returns the same tensors each time, with new values."""

    places: tuple[Tensor, ...]
    replay: Compute

    def on(self, given: tuple[Tensor, ...]) -> tuple[Tensor, ...]:
        """Return the results for other inputs of the same shapes; the next call overwrites them."""
        for place, tensor in zip(self.places, given, strict=True):
            place.copy_(tensor)
        return self.replay()


def recorded(compute: Callable[..., tuple[Tensor, ...]], given: tuple[Tensor, ...], record: Record) -> Recorded:
    """Record a function of tensors like those given."""
    import torch

    places = tuple(tensor.clone(memory_format=torch.contiguous_format) for tensor in given)
    with torch.cuda.device_of(given[0]):
        return Recorded(places, record(lambda: compute(*places)))


class Captured:
    """The kernels `inner`, with their gradients recorded for the first `KEPT` shapes that are dominated by launches.

    `record` takes a computation that uses fixed buffers only, and returns a function that repeats it. `inner` must not
    depend on the values of the inputs, wait for the device or copy from the host.
    """

    def __init__(self, inner: Kernels, record: Record) -> None:
        self.inner, self.record = inner, record
        self._recorded: dict[Hashable, Recorded] = {}

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        return self.inner.logits(p, x, shared)

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        layout, inner = p.layout, self.inner

        def compute(matrix: Tensor, x: Tensor, y: Tensor, weights: Tensor | None = None) -> tuple[Tensor, Tensor]:
            return inner.loss_and_grad(Params(matrix, layout), x, y, shared, weights)

        given = (p.matrix, x, y) if weights is None else (p.matrix, x, y, weights)
        key = shared, *((tensor.shape, tensor.dtype, tensor.device) for tensor in given)
        if key not in self._recorded:
            if len(self._recorded) == KEPT or not launch_bound(p.rows, p.layout.d, y.shape[-1]):
                return compute(*given)
            self._recorded[key] = recorded(compute, given, self.record)
        loss, grads = self._recorded[key].on(given)
        return loss.clone(), grads.clone()


def launch_bound(rows: int, d: int, examples: int) -> bool:
    """True if the gradients of `rows` on `examples` each take less time than their launches, by a fixed rule."""
    return rows * d <= MOST_NUMBERS and 3 * rows * d * examples <= MOST_MULTIPLICATIONS


def cuda_graph(compute: Compute) -> Compute:
    """Record the computation as a CUDA graph, after warm-up runs in which libraries initialise.

    It is returned as it is if it waits for the GPU, which no graph can, if a capture is not safe now, or with
    DSGD_CUDA_GRAPHS=0.
    """
    import torch

    if os.environ.get("DSGD_CUDA_GRAPHS") == "0" or _has_user_threads():
        return compute
    gc.collect()  # the graphs of finished runs, and their memory
    aside = _unused_stream()
    if aside is None:
        return compute
    aside.wait_stream(torch.cuda.current_stream())
    with torch.cuda.stream(aside):
        for _ in range(WARM_UP):
            compute()
        waits = _waits(compute)
    torch.cuda.current_stream().wait_stream(aside)
    if waits:
        return compute
    graph = torch.cuda.CUDAGraph()
    _CAPTURED_ON[aside] = graph
    # The end of an old graph would spoil the capture. Other threads, such as NCCL's, may go on.
    try:
        with without_collector(), torch.cuda.graph(graph, stream=aside, capture_error_mode="thread_local"):
            results = compute()
    except BdbQuit:
        raise
    except Exception as error:
        said = str(error).partition("\n")[0]
        raise gpu_error(CaptureError, f"the gradients failed as a CUDA graph ({said}); {PLAIN}", error) from error

    def replay() -> tuple[Tensor, ...]:
        graph.replay()
        return results

    return replay


def _unused_stream() -> Stream | None:
    """Return a stream on which no living graph was captured; None if there is none.

    The end of a graph frees the cuBLAS workspace of its stream, which other graphs of that stream would still use
    (torch's issue 193402). NCCL and a user's own graphs take streams of the default priority, so these have another.
    """
    import torch

    for _ in range(STREAMS):
        stream = torch.cuda.Stream(priority=-1)
        if stream not in _CAPTURED_ON:
            return stream
    return None


def _has_user_threads() -> bool:
    """True if the program has started threads, such as for other runs. A capture would fail their waits and draws."""
    started = (thread for thread in threading.enumerate() if thread is not threading.main_thread())
    return any(not (thread.daemon or thread.name.startswith("dsgd")) for thread in started)


def _waits(compute: Compute) -> bool:
    """True if a computation that has succeeded before fails while the host may not wait for the GPU."""
    import torch

    before = torch.cuda.get_sync_debug_mode()
    with filtered_warnings("ignore", "Synchronization debug mode"):
        torch.cuda.set_sync_debug_mode("error")
    try:
        compute()
    except Exception as error:
        if is_fatal(error):
            raise
        return True
    finally:
        torch.cuda.set_sync_debug_mode(before)
    return False
