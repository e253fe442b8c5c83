"""Keep a backend's workers and its connection through all runs of a command or library call."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Protocol

from dsgd.backends.cluster_nodes import ClusterNodes
from dsgd.backends.data_check import DataChecks
from dsgd.backends.worker_output import Echo


class Place(Protocol):
    """A handle on a remote worker (`Rank`).

    `ask` starts a call of one of its methods and returns a function that waits so many seconds for the answer. Both
    raise PlaceLost. `end` ends the worker at once. `host` is the address at which its peers reach it.
    It may also declare `OutputTraits`.
    """

    @property
    def host(self) -> str: ...
    def ask(self, method: str, *arguments: Any) -> Callable[[float], Any]: ...
    def end(self) -> None: ...


@dataclass
class Session:
    """The resources that the runs of one backend share, and what they have learned about its machines.

    Args:
        backend: The backend. None for a session of one run, whose workers end with it.
        connection: Holds the connection to a cluster.
        is_connected: It holds one.
        workers: The workers that are alive. Between runs they hold no training state.
        deterministic: The workers were started for a deterministic run on GPUs.
        cuda_works: Torch can use the cluster's GPUs; None until a driver without a GPU has asked.
        nccl_works: The outcome of the last trial of NCCL; None before the first.
        gpu_bytes: The memory of the cluster's smallest GPU; None until a run needs to know it.
        fleet: The source of Ray actors, which remembers the nodes.
        shipment: The files of the user's project that a Ray cluster has got.
        nodes: The numbers of the workers' machines.
        echo: Prints the workers' output.
        data_checks: Has the samples of the data that workers must find.
    """

    backend: object = None
    connection: ExitStack = field(default_factory=ExitStack)
    is_connected: bool = False
    workers: list[Place] = field(default_factory=list)
    deterministic: bool = False
    cuda_works: bool | None = None
    nccl_works: bool | None = None
    gpu_bytes: float | None = None
    fleet: Any = None
    shipment: Any = None
    nodes: ClusterNodes = field(default_factory=ClusterNodes)
    echo: Echo = field(default_factory=Echo)
    data_checks: DataChecks = field(default_factory=DataChecks)

    def end_workers(self) -> None:
        """End all workers at the same time, so that those that do not answer are waited for once."""
        workers, self.workers = self.workers, []
        with ThreadPoolExecutor(max(1, len(workers))) as together:
            list(together.map(lambda worker: worker.end(), workers))
        self.echo.finish()

    def disconnect(self) -> None:
        """End the workers, and then the connection."""
        self.is_connected, self.fleet = False, None
        with self.connection:
            self.end_workers()

    def close(self) -> None:
        """Disconnect, and delete what was packed for the cluster."""
        try:
            self.disconnect()
        finally:
            if self.shipment:
                self.shipment.close()


_IDLE: ContextVar[list[Session] | None] = ContextVar("idle", default=None)  # holds the session between two runs


@contextmanager
def reusing_workers() -> Iterator[None]:
    """Let the runs of this thread share workers and connection, which end with the outermost such block."""
    if _IDLE.get() is not None:
        yield
        return
    token = _IDLE.set(idle := list[Session]())
    try:
        yield
    finally:
        _IDLE.reset(token)
        for session in idle:
            session.close()


@contextmanager
def session_of(backend: object) -> Iterator[Session]:
    """Yield the session in which a backend trains: inside `reusing_workers` that of its previous run."""
    idle = _IDLE.get()
    if idle is None:
        with closing(Session()) as session:
            yield session
        return
    if idle and idle[0].backend != backend:  # the new backend may need the same GPUs, or another cluster
        idle.pop().close()
    session = idle.pop() if idle else Session(backend)
    token = _IDLE.set(None)  # a run that a callback starts gets workers of its own
    try:
        yield session
    finally:
        idle.append(session)
        _IDLE.reset(token)
