"""The functions of `torch.cuda` for simulated GPUs."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from itertools import cycle
from types import SimpleNamespace
from typing import Any

import torch
from torch.utils._python_dispatch import _disable_current_modes, _get_current_dispatch_mode_stack

from .gpu import Gpu
from .graphs import Tape
from .labels import current_device, library
from .refusals import compiled, recurrent

STREAMS = 32  # of each priority; torch hands them out in rotation


def install(count: int = 1, memory: int = 80 * 10**9) -> None:
    """Let torch see up to 8 GPUs of `memory` bytes. Call it before torch computes anything, and in each thread."""
    exchange = library().exchange_device
    pools = {priority: cycle([Stream() for _ in range(STREAMS)]) for priority in (0, -1)}
    card = SimpleNamespace(name="Simulated GPU", total_memory=memory, major=9, minor=0, multi_processor_count=132)
    functions: dict[str, Any] = {
        "_lazy_init": lambda: None,
        "_exchange_device": lambda index: index if index < 0 else exchange(index),
        "_maybe_exchange_device": exchange,
        "is_available": lambda: True,
        "is_bf16_supported": lambda *_, **__: True,
        "is_current_stream_capturing": lambda: _active().tape is not None,
        "device_count": lambda: count,
        "current_device": current_device,
        "set_device": lambda device: exchange(getattr(device, "index", device)),
        "get_device_properties": lambda device=None: card,
        "get_arch_list": lambda: ["sm_75", "sm_90"],
        "mem_get_info": lambda device=None: (memory - _active().live, memory),
        "synchronize": lambda device=None: _active().wait("synchronize"),
        "get_sync_debug_mode": lambda: _active().sync_mode,
        "set_sync_debug_mode": lambda mode: setattr(_active(), "sync_mode", 2 * (mode in ("error", 2))),
        "manual_seed": lambda seed: _active().generator.manual_seed(seed),
        "get_rng_state": lambda device=None: _active().generator.get_state(),
        "set_rng_state": lambda state, device=None: _active().generator.set_state(state),
        "Stream": lambda priority=0: next(pools[priority]),
        "current_stream": Stream,
        "stream": nullcontext,
        "CUDAGraph": Graph,
        "graph": Graph.capturing,
    }
    vars(torch.cuda).update(functions)
    vars(torch).update(compile=compiled)
    vars(torch.backends.cudnn).update(is_acceptable=lambda tensor: False)  # this build would warn that it has none
    vars(torch._VF).update({name: recurrent(vars(torch)[name]) for name in ("lstm", "gru", "rnn_tanh", "rnn_relu")})
    torch._C._set_only_lift_cpu_tensors(True)  # else torch.tensor(..., device="cuda") copies unseen
    torch.autograd.set_multithreading_enabled(False)


def _active() -> Gpu:
    return [mode for mode in _get_current_dispatch_mode_stack() if isinstance(mode, Gpu)][-1]


class Stream:
    """`torch.cuda.Stream`: it orders nothing, but has a cuBLAS workspace, which the end of any of its graphs frees."""

    def __init__(self) -> None:
        self.workspace = object()

    def wait_stream(self, other: Stream) -> None:
        """Do nothing, since all operations run at once."""

    def free_workspace(self) -> None:
        self.workspace = object()


class Graph:
    """`torch.cuda.CUDAGraph`: a replay is one launch, and the memory of the capture stays reserved."""

    def __init__(self) -> None:
        self.tape, self.moved = Tape(), 0

    @contextmanager
    def capturing(self, stream: Stream | None = None, **_: Any) -> Iterator[None]:
        self._stream = stream or Stream()
        self._workspace = self._stream.workspace
        weakref.finalize(self, self._stream.free_workspace)
        gpu = _active()
        peak, moved = gpu.peak, gpu.moved
        gpu.tape, gpu.peak = self.tape, gpu.live
        try:
            yield
        finally:
            gpu.hold(self, gpu.peak - gpu.live)
            gpu.tape, gpu.peak, self.moved = None, max(peak, gpu.peak), gpu.moved - moved

    def replay(self) -> None:
        gpu = _active()
        if self._workspace is not self._stream.workspace:
            gpu.error = "CUDA error: an illegal memory access was encountered (a graph's cuBLAS workspace was freed)"
        if gpu.error:
            raise RuntimeError(gpu.error)
        gpu.launches += 1
        gpu.moved += self.moved
        with _disable_current_modes(), torch.autocast("cuda", enabled=False):
            self.tape.play()
