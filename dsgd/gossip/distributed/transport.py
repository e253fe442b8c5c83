"""Send messages between workers with torch.distributed: gloo for CPUs and for a shared GPU, NCCL between GPUs."""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.threads import in_thread
from dsgd.gossip.distributed.communicator import Wait
from dsgd.gossip.distributed.messages import MessageError, PeerLost
from dsgd.gossip.distributed.pipes import LONGEST, Line, lines
from dsgd.gossip.distributed.shared_memory import mates

if TYPE_CHECKING:
    import torch
    from torch import Tensor
    from torch._C._distributed_c10d import Store

TAGS = 2**30


class Gloo:
    """Worker `me` of `size`, connected by gloo; it listens on the address `host` alone.

    A peer that is silent for `timeout` seconds is lost. Buffers are on the CPU: a GPU's rows go through pinned memory.
    """

    device: torch.device | str = "cpu"

    def __init__(self, store: Store, me: int, size: int, host: str, timeout: float) -> None:
        from torch.distributed import ProcessGroupGloo

        kind: Any = ProcessGroupGloo  # the type stubs lack its options, which set the address
        self.me, self.size, self._timeout = me, size, timeout
        options = kind._Options()
        options._devices = [kind.create_device(hostname=host)]
        options._timeout = timedelta(seconds=timeout)
        self._group = self._asked(None, partial(kind, store, me, size, options))
        self._reunions = Reunions(store)
        self.mates: Mapping[int, int] = self._asked(None, partial(mates, store, me, size))
        self._lines: dict[int, Line] = self._asked(None, partial(lines, store, me, self.mates, timeout))

    def exchange(
        self, number: int, outgoing: Mapping[int, Tensor], incoming: Mapping[int, Tensor]
    ) -> tuple[dict[int, Wait], dict[int, Wait]]:
        def begun(begin: Any, buffers: Mapping[int, Tensor]) -> dict[int, Wait]:
            works = {k: self._asked(k, partial(begin, [b], k, number % TAGS)) for k, b in buffers.items()}
            return {k: Awaited(partial(self._asked, k, work.wait), buffers[k]) for k, work in works.items()}

        (out, far_out), (in_, far_in) = self._shared_out(outgoing), self._shared_out(incoming)
        for k in out.keys() | in_.keys():
            self._lines[k].write(number, out[k].numpy().tobytes() if k in out else b"")
        arrivals = {k: partial(_copied, self._lines[k], number, buffer) for k, buffer in in_.items()}
        departures = {k: partial(_heard, self._lines[k], number) for k in out}
        return begun(self._group.recv, far_in) | arrivals, begun(self._group.send, far_out) | departures

    def _shared_out(self, buffers: Mapping[int, Tensor]) -> tuple[dict[int, Tensor], dict[int, Tensor]]:
        """Split the buffers into short ones for workers on this machine, which go through pipes, and those for gloo."""
        near = {k: b for k, b in buffers.items() if k in self._lines and len(b) <= LONGEST}
        return near, {k: b for k, b in buffers.items() if k not in near}

    def await_leader(self) -> None:
        self._asked(0, partial(self._reunions.meet, self.me))

    def await_all(self) -> None:
        self._asked(None, partial(self._reunions.meet_all, self.size))

    def total(self, tensor: Tensor) -> None:
        self._asked(None, lambda: self._group.allreduce([tensor]).wait())

    def _asked(self, peer: int | None, ask: Callable[[], Any]) -> Any:
        try:
            return ask()
        except RuntimeError as error:
            who = "another worker" if peer is None else f"worker {peer}"
            raise PeerLost(f"{who} is gone, or did not answer worker {self.me} within {self._timeout:g} s") from error


def _heard(line: Line, number: int, seconds: float | None) -> bool:
    """Wait for a message sent by pipe. It has been copied already, but without patience wait for the peer as well."""
    return seconds is not None or line.read(number, None) is not None


def _copied(line: Line, number: int, buffer: Tensor, seconds: float | None) -> bool:
    letter = line.read(number, seconds)
    if letter is None:
        return False
    if len(letter) != len(buffer):
        raise MessageError(f"a message of {len(letter)} bytes came in exchange {number}, due were {len(buffer)}")
    buffer.numpy()[:] = memoryview(letter)
    return True


@dataclass
class Awaited:
    """Wait by `wait`, which may take long; if the caller's time is limited, wait in a thread.

    gloo has no other way: a wait that times out closes all its connections, and does not say what has arrived.
    """

    wait: Callable[[], Any]
    buffer: Tensor  # kept while gloo may write there
    _begun: Future[Any] | None = None

    def __call__(self, seconds: float | None) -> bool:
        if seconds is None and self._begun is None:
            self.wait()
            return True
        self._begun = self._begun or in_thread(self.wait)
        try:
            self._begun.result(seconds)
        except TimeoutError:
            return False
        return True


class Reunions:
    """Wait for workers without limit. Their supervisor watches them, and the store disappears with the first."""

    def __init__(self, store: Store) -> None:
        self._store, self._count = store, 0

    def meet(self, me: int) -> None:
        """Wait for the first worker."""
        self._part(releases=me == 0)

    def meet_all(self, size: int) -> None:
        """Wait for all workers; the last to come releases the others."""
        self._part(releases=self._store.add("arrivals", 1) % size == 0)

    def _part(self, releases: bool) -> None:
        self._count += 1
        if releases:
            self._store.set(f"reunion {self._count}", "")
        else:
            self._store.wait([f"reunion {self._count}"], timedelta(days=30))


class Collective:
    """Workers connected by the process group of torch.distributed, with one GPU a worker for NCCL.

    Buffers are on that GPU. It waits for slow workers.
    """

    sums_faster = True

    def __init__(self, device: torch.device | str, store: Store) -> None:
        import torch.distributed as dist

        self._reunions = Reunions(store)
        self.me, self.size, self.device = dist.get_rank(), dist.get_world_size(), device
        self.mates: Mapping[int, int] = {}

    def exchange(
        self, number: int, outgoing: Mapping[int, Tensor], incoming: Mapping[int, Tensor]
    ) -> tuple[dict[int, Wait], dict[int, Wait]]:
        import torch.distributed as dist

        operations = [dist.P2POp(dist.irecv, b, k) for k, b in sorted(incoming.items())]
        operations += [dist.P2POp(dist.isend, b, k) for k, b in sorted(outgoing.items())]
        # NCCL's `wait` only orders streams. It reports a broken connection when the next operation is queued.
        works = _asked_of_group(partial(dist.batch_isend_irecv, operations)) if operations else []

        def wait(seconds: float | None) -> bool:
            while works:
                _asked_of_group(works.pop().wait)
            return True

        return dict.fromkeys(incoming, wait), dict.fromkeys(outgoing, wait)

    def await_leader(self) -> None:
        _asked_of_group(partial(self._reunions.meet, self.me))

    def await_all(self) -> None:
        import torch

        if torch.device(self.device).type == "cuda":
            torch.cuda.synchronize(self.device)  # the host runs ahead of its GPU
        _asked_of_group(partial(self._reunions.meet_all, self.size))

    def total(self, tensor: Tensor) -> None:
        import torch.distributed as dist

        _asked_of_group(lambda: dist.all_reduce(tensor))


def _asked_of_group(ask: Callable[[], Any]) -> Any:
    try:
        return ask()
    except RuntimeError as error:
        raise PeerLost(f"another worker is gone, or did not answer in time ({error})") from error


def listening_store(host: str, timeout: float) -> tuple[Store, int]:
    """Start the store through which the workers find each other, on the address `host` alone.

    Return it and its port.
    """
    from torch._C._distributed_c10d import TCPStore

    listener = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    port = listener.getsockname()[1]
    return TCPStore(
        host,
        port,
        is_master=True,
        wait_for_workers=False,
        timeout=timedelta(seconds=timeout),
        master_listen_fd=listener.detach(),
    ), port


def store_at(host: str, port: int, timeout: float) -> Store:
    """Connect to the store of another worker. Raise PeerLost if it does not answer."""
    from torch._C._distributed_c10d import TCPStore

    try:
        return TCPStore(host, port, is_master=False, timeout=timedelta(seconds=timeout))
    except RuntimeError as error:
        raise PeerLost(f"worker 0 does not answer at its port {port} within {timeout:g} s") from error
