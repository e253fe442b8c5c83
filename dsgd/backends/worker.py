"""A worker process of a distributed run: it trains its share of the replicas in a thread and reports progress.

The same code runs in a process on this machine and in an actor of a Ray cluster. Measurements travel to the supervisor
with the next report. For checkpoints, snapshots and results see `dsgd.backends.transfer`.
"""

from __future__ import annotations

import gc
import os
import socket
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from functools import partial
from queue import SimpleQueue
from threading import Condition, Event, Thread
from typing import TYPE_CHECKING, Any, Literal

from dsgd.backends.data_check import ExpectedData, check_data
from dsgd.backends.devices import gpu_problem, gpus_of, load_torch
from dsgd.backends.mixed_gpus import GpuModel, check_same_draws, model_of
from dsgd.backends.transfer import state_template
from dsgd.backends.worker_errors import anonymous, origin_of, sentence_of
from dsgd.declarations import declared
from dsgd.ensemble.gpu_errors import naming_gpu_errors, torch_error
from dsgd.ensemble.heap import WORTH_RELEASING, keep_freed_memory, release_freed_memory
from dsgd.ensemble.params import shared_mask
from dsgd.ensemble.resources import available
from dsgd.ensemble.state import mapped, named_tensors, with_tensors
from dsgd.ensemble.threads import in_thread
from dsgd.ensemble.timesheet import Spending, Timesheet
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.ensemble.transfers import to_host
from dsgd.errors import Diverged, GpuError
from dsgd.gossip import Distributed, PeerLost
from dsgd.gossip.distributed.exchange import Blocks
from dsgd.gossip.links import LinksTraits
from dsgd.gradients.covariance import _recorded
from dsgd.metrics import Values
from dsgd.storage.host import _device_name
from dsgd.storage.shards import TensorBytes, Tensors, allocate, empty_like, shard_rows
from dsgd.storage.shared import MARKER, Storage, StorageError
from dsgd.training.checkpoint_schedule import STEPS_BETWEEN_ASKING, state_bytes
from dsgd.training.gathering import share_of
from dsgd.training.loop import KeeperTraits, Result, Stopped, simulate
from dsgd.training.memory import Room, given_memory
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation, World
from dsgd.training.twins.together import by_replica

if TYPE_CHECKING:
    import torch
    from torch import Tensor
    from torch._C._distributed_c10d import Store

    from dsgd.gossip import Transport

Carrier = Literal["gloo", "nccl"]


@dataclass(frozen=True)
class Job:
    """The instructions for all workers of a run: the run, which worker holds which replicas, and how they communicate.

    A peer that is silent for `timeout` seconds is lost. The store must answer within `start_timeout`. With
    `patience`, a gossip step skips a peer that is late by so many seconds. A checkpoint is saved every `keep_every`
    steps; 0 saves one only when the run is stopped. With `keeps_last` one is saved before the last measurement.
    The workers train under `flags`, and take `memory` for their available bytes, by default those of the process
    that creates the job. `keeping` has the keeper's other settings. With `asks_to_stop`, the first worker waits at
    each evaluation for the supervisor's callbacks. `gpus` are the models of all workers' GPUs. `remote` workers
    may have other disks and packages than the supervisor.
    """

    run: Run
    blocks: Blocks
    device: str
    carrier: Carrier
    threads: int
    timeout: float
    start_timeout: float
    patience: float | None
    keep_every: int
    keeps_last: bool = False
    keeping: KeeperTraits = field(default_factory=KeeperTraits)
    asks_to_stop: bool = False
    flags: TorchFlags = field(default_factory=TorchFlags.current)
    memory: float | None = field(default_factory=given_memory)
    gpus: Sequence[GpuModel] = ()
    remote: bool = False

    @property
    def peer_timeout(self) -> float:
        """Return the seconds for which a peer may be silent. A worker whose replicas are absent runs steps ahead."""
        return self.timeout * (STEPS_BETWEEN_ASKING if declared(LinksTraits, self.run.links).absences else 1)


@dataclass(frozen=True)
class Hello:
    """The identity of a worker; `versions` must be equal on all workers of a run."""

    pid: int
    node: str
    versions: Mapping[str, str]


@dataclass(frozen=True)
class Outcome:
    """The end of a worker's training: done with a result, stopped, diverged, lost a peer, or failed; with a message."""

    kind: Literal["done", "stopped", "diverged", "peer_lost", "gpu_failed", "failed"]
    sentence: str = ""
    step: int = 0
    result: Result | None = None
    cause: RuntimeError | None = None  # torch's error behind a failure of the GPU
    twin: str = ""  # the one that has diverged
    origin: Mapping[str, Any] = field(default_factory=dict)  # of a failure; see `origin_of`


@dataclass(frozen=True)
class Report:
    """The progress of a worker, its news since the last report, and the outcome once it has ended.

    `news` are pairs (method, arguments): calls for the observers, `offered` with the kind and the step of tensors
    that all workers hold ready, and `tight` with a warning about memory. A report has no tensors.
    """

    step: int
    news: tuple[tuple[str, tuple[Any, ...]], ...]
    outcome: Outcome | None
    is_loading: bool = False  # its data or its model


class VersionError(RuntimeError):
    """Two workers, or a worker and its supervisor, have versions that would compute different numbers."""


class Offer:
    """A worker's copy of its rows, on the host, until the driver has saved it.

    `shards[True]` has the tensors of its replicas, and `shards[False]` those that all workers share.
    """

    def __init__(self, tensors: Tensors, template: Tensors, world: World | None, communicator: Distributed) -> None:
        import torch

        def copy(tensor: Tensor) -> Tensor:
            return to_host(tensor) if tensor.is_cuda else tensor.clone(memory_format=torch.contiguous_format)

        self.template, self.world = template, world
        self.shards = {
            bool(replicas): {name: copy(tensors[name].detach()) for name in shard_rows(template, replicas)}
            for replicas in (communicator.rows, *[()] * communicator.leads)
        }
        self.contents = {own: TensorBytes(shard.values()) for own, shard in self.shards.items()}
        self.uploads: dict[str, Future[dict[str, Any]]] = {}


class Sitting:
    """The state of one training run in a worker: progress, news, outcome, and the request to stop."""

    def __init__(self, store: Store | None = None, transport: Transport | None = None) -> None:
        # The first worker's store outlives its training: after a stop, a slower peer may still have to read there.
        self.store = store
        self.transport = transport  # NCCL's, once it has passed its trial
        self.lock, self.stopping = Condition(), Event()
        self.offers: dict[str, Offer] = {}  # by kind
        self.answers: SimpleQueue[bool] = SimpleQueue()  # to `stop_training`
        self.step = 0
        self.news: list[tuple[str, tuple[Any, ...]]] = []
        self.outcome: Outcome | None = None
        self.is_loading = True

    def tell(self, method: str, *arguments: Any) -> None:
        with self.lock:
            self.news.append((method, arguments))

    def end(self, outcome: Outcome) -> None:
        with self.lock:
            self.outcome = outcome

    def report(self) -> Report:
        with self.lock:
            news, self.news = tuple(self.news), []
            return Report(self.step, news, self.outcome, self.is_loading)


class Rank:
    """A worker. Its methods return at once, while training goes on in a thread."""

    def __init__(self) -> None:
        self._sitting = Sitting()
        self._store: Store | None = None
        self._training: Thread | None = None
        self._storage: Storage | None = None
        self._arriving: tuple[Tensors, TensorBytes] | None = None

    def hello(self) -> Hello:
        load_torch()  # now all workers do it at the same time
        return hello()

    def ping(self) -> None:
        """Show that this worker is alive."""

    def know(self, files: Sequence[object]) -> None:
        """Accept the user's files. Unpickling them has already run the plug-ins and defined their classes."""

    def check_data(self, run: Run, expected: ExpectedData, flags: TorchFlags) -> None:
        """Raise an error unless the run reads the driver's data and files on this machine."""
        with flags.applied():  # a user's data may be made in torch's default dtype
            check_data(run, expected)

    def gpu_model(self, device: str, me: int) -> GpuModel | str | None:
        """Try this worker's GPU. Return its model, or the problem; None if the worker takes the CPU."""

        try:
            gpus = gpus_of(device)
        except (RuntimeError, ValueError) as error:
            return str(error).partition("\n")[0]
        if not gpus:
            return None
        gpu = gpus[me % len(gpus)]
        return gpu_problem(f"cuda:{gpu}") or model_of(gpu)

    def open_store(self, host: str, timeout: float) -> int:
        """Start the store through which the workers find each other, and return its port."""
        from dsgd.gossip.distributed.transport import listening_store

        self._store, port = listening_store(host, timeout)
        return port

    def try_nccl(self, job: Job, me: int, host: str, store: tuple[str, int]) -> None:
        """Start to connect by NCCL and to try it. The outcome comes with a report, unless NCCL hangs."""
        import torch

        from dsgd.gossip.distributed.transport import store_at

        device = device_of(job, me)
        torch.zeros(1, device=device)  # CUDA takes seconds to start, which are not NCCL's
        self._store = self._store or store_at(*store, job.start_timeout)
        self._sitting = Sitting(self._store)
        Thread(target=_try_nccl, args=(self._sitting, job, me, host, device), daemon=True).start()

    def open_storage(self, address: str) -> str:
        """Test that this worker sees the driver's shared storage and can write there. Return the problem, if any."""
        try:
            self._storage = Storage(address)
            self._storage.text(MARKER)
            self._storage.check_access()
        except StorageError as error:
            return str(error)
        return ""

    def expect(self, template: Tensors, replicas: Sequence[int]) -> None:
        """Allocate this worker's part of a training state, which `write_piece` fills."""
        tensors = allocate(template, replicas)
        self._arriving = tensors, TensorBytes(tensors.values())

    def write_piece(self, start: int, piece: bytes) -> None:
        assert self._arriving
        self._arriving[1].write(start, piece)

    def describe(self, kind: str) -> tuple[Tensors, World | None]:
        offer = self._sitting.offers[kind]
        return offer.template, offer.world

    def read_piece(self, kind: str, own: bool, start: int, size: int) -> bytes:
        return self._sitting.offers[kind].contents[own].read(start, size)

    def upload(self, kind: str, own: bool, name: str) -> dict[str, Any] | str | None:
        """Start to write a shard to the storage. Once that has ended, return its size and hash, or the problem."""
        offer = self._sitting.offers[kind]
        if name not in offer.uploads:
            assert self._storage
            offer.uploads[name] = in_thread(partial(self._storage.write_shard, name, offer.shards[own]))
        if not (upload := offer.uploads[name]).done():
            return None
        return str(upload.exception()) if upload.exception() else upload.result()

    def release(self, kind: str) -> None:
        """Free a copy that the driver has saved."""
        with self._sitting.lock:
            for shard in self._sitting.offers.pop(kind).shards.values():
                shard.clear()  # the traceback of a failed upload would hold it until a garbage collection
            self._sitting.lock.notify()

    def begin(self, job: Job, me: int, host: str, store: tuple[str, int], world: World | None) -> None:
        """Start training as worker number `me`, listening on `host`, from the beginning or from the state `world`."""
        if world and self._arriving:
            world, self._arriving = with_tensors(world, self._arriving[0]), None
        self._sitting = Sitting(self._store, self._sitting.transport)
        arguments = self._sitting, job, me, host, self._store or store, world
        self._training, self._store = Thread(target=train, args=arguments, daemon=True), None
        self._training.start()

    def reset(self) -> None:
        """Free the memory and the process group of a run that all workers have finished. All must call it."""
        import torch

        assert self._training
        self._training.join()
        if self._sitting.transport:
            torch.distributed.destroy_process_group()
        self._sitting = Sitting(self._sitting.store)  # NCCL polls the store until a peer has left the group too
        for cached in (shared_mask, _recorded):  # they keep tensors of the model's size on the device
            cached.cache_clear()
        gc.collect()
        release_freed_memory(WORTH_RELEASING)
        torch.cuda.empty_cache()

    def report(self) -> Report:
        return self._sitting.report()

    def answer(self, stop_training: bool) -> None:
        """Pass on the callbacks' answer, for which the first worker waits."""
        self._sitting.answers.put(stop_training)

    def stop(self) -> None:
        """Ask the run to stop. All workers stop after the same step, and save a checkpoint."""
        self._sitting.stopping.set()


def _try_nccl(sitting: Sitting, job: Job, me: int, host: str, device: Any) -> None:
    """Connect by NCCL and try it; store the transport and the outcome in `sitting`."""
    import torch

    from dsgd.gossip.distributed import nccl

    assert sitting.store
    try:
        if device.type == "cuda":
            torch.cuda.set_device(device)
        sitting.transport = nccl.connect(sitting.store, me, len(job.blocks), host, device, job.peer_timeout)
        nccl.try_out(sitting.transport)
        sitting.end(Outcome("done"))
    except Exception as error:
        sitting.end(Outcome("failed", " ".join(anonymous(str(error.__cause__ or error)).split())[:300]))


def train(sitting: Sitting, job: Job, me: int, host: str, meeting: Any, world: World | None) -> None:
    """Train, and store the outcome in `sitting`."""
    timesheet = Timesheet()
    try:
        with naming_gpu_errors(job.run.plain), job.flags.applied(), timesheet.counting():
            result = _trained(sitting, job, me, host, meeting, world, timesheet)
        sitting.end(Outcome("done", result=_numbers_of(result)))
    except Stopped as stopped:
        sitting.end(Outcome("stopped", step=stopped.step))
    except Diverged as error:
        sitting.end(Outcome("diverged", str(error), error.step, twin=error.twin))
    except PeerLost as error:
        sitting.end(Outcome("peer_lost", anonymous(str(error))))
    except BaseException as error:
        kind: Literal["gpu_failed", "failed"] = "gpu_failed" if isinstance(error, GpuError) else "failed"
        trained = vars(error).get("result")  # of an error in the last measurement
        trained = _numbers_of(trained) if isinstance(trained, Result) else None
        cause = torch_error(error) if kind == "gpu_failed" else None
        sitting.end(Outcome(kind, sentence_of(error, job.remote), result=trained, cause=cause, origin=origin_of(error)))


def _numbers_of(result: Result) -> Result:
    """Return a result without what the driver has already, or pulls in pieces."""
    return replace(result, params={}, best_params={}, twin_params={}, history=[], run=None)  # type: ignore[arg-type]  # see Result.run


def _trained(
    sitting: Sitting, job: Job, me: int, host: str, meeting: Any, world: World | None, timesheet: Timesheet
) -> Result:
    import torch

    from dsgd.backends.local import threads_for
    from dsgd.ensemble.threads import side_by_side

    torch.set_num_threads(job.threads)
    keep_freed_memory()
    first_step = world.step if world else 0
    device = device_of(job, me)
    if device.type == "cuda":
        torch.cuda.set_device(device)
        timesheet.synchronize = torch.cuda.synchronize
    transport = _transport(sitting, job, me, host, meeting)
    communicator = Distributed(job.blocks, transport, job.patience)
    job.run.task.data.load()
    if world and world.read_rows:
        world = share_of(job.run, world, communicator.rows)
        communicator.await_all()
    # Workers that meet on the loopback address share one main memory, and the first judges it for all.
    shared = device.type == "cpu" and host.startswith("127.")
    room = _room_for(job.memory, device, len(job.blocks) if shared else 1, world)
    simulation = Simulation(job.run, communicator, device)
    check_same_draws(job.run, simulation.network, job.gpus)
    replicas = job.run.n if shared else len(job.blocks[me])
    if not (shared and me) and (tight := room.judge(job.run, replicas, simulation.network.layout)):
        sitting.tell("tight", tight)
    sitting.is_loading = False
    communicator.await_all()  # the data, or the estimate of a large model, can take longer than the timeout
    with side_by_side(threads_for(simulation.multiplications)):
        keeper = (_LastKeeper if job.keeps_last else _Keeper)(sitting, job, communicator)
        result = simulate(simulation, ((_Asker if job.asks_to_stop else _Teller)(keeper),), world, keeper)
        if result.best_step is not None:
            keeper.offer("best", result.best_step, result.best_params)
        if result.twin_params:
            keeper.offer("twins", sitting.step, result.twin_params)
    row = {"device": _device_name(str(device)), "replicas": len(job.blocks[me]), "first_step": first_step}
    return replace(result, worker_times=(row | timesheet.row(),))


def _room_for(given: float | None, device: torch.device, workers: int, world: World | None) -> Room:
    """Return the memory of the workers on a device. The state that each continues from is a part of it already."""
    free = available(device)
    if free is not None and world is not None and device.type == "cpu":
        free += workers * state_bytes(world)
    return Room(device, free, given, workers)


def _transport(sitting: Sitting, job: Job, me: int, host: str, meeting: Any) -> Transport:
    """Connect to the peers once all workers are ready, so that a slow start does not count as a loss."""
    from datetime import timedelta

    from dsgd.gossip.distributed.transport import Gloo, store_at

    store: Store = store_at(meeting[0], meeting[1], job.timeout) if isinstance(meeting, tuple) else meeting
    try:
        store.set(f"ready {me}", "")
        store.wait([f"ready {k}" for k in range(len(job.blocks))], timedelta(days=30))  # the supervisor watches them
    except RuntimeError as error:
        raise PeerLost(f"worker 0 was lost before all {len(job.blocks)} workers were ready") from error
    if job.carrier == "gloo":
        return Gloo(store, me, len(job.blocks), host, job.peer_timeout)
    assert sitting.transport
    return sitting.transport


class _Teller:
    """An observer that adds each event to the next report."""

    def __init__(self, keeper: _Keeper) -> None:
        self.sitting, self.keeper = keeper.sitting, keeper

    def stepped(self, step: int) -> None:
        self.sitting.step = step

    def measured(self, row: Values) -> None:
        self.sitting.tell("measured", row)

    def snapshotted(self, step: int, params: Mapping[str, Tensor]) -> None:
        self.keeper.offer("snapshot", step, params)

    def event(self, event: str, **details: object) -> None:
        self.sitting.tell("event", event, details)


class _Asker(_Teller):
    """An observer that waits for the supervisor's callbacks, so that a run stops at the same step on every backend."""

    def stop_training(self, row: Values) -> bool:
        self.sitting.tell("stop_training", row)
        return self.sitting.answers.get()


class _Keeper:
    """A keeper that offers this worker's rows to the supervisor."""

    forgets = True

    def __init__(self, sitting: Sitting, job: Job, communicator: Distributed) -> None:
        self.sitting, self.run, self.communicator, self.every = sitting, job.run, communicator, job.keep_every
        self.interval, self.most_last_bytes = job.keeping.interval, job.keeping.most_last_bytes

    def keep(self, world: World) -> None:
        own, all_rows = state_template(world), partial(empty_like, rows=self.run.n)
        whole = replace(own, ensemble=mapped(own.ensemble, all_rows), twins=by_replica(self.run, own.twins, all_rows))
        self.offer("state", world.step, named_tensors(world), whole)

    def keep_own_result(self, params: Tensors) -> None:
        self.offer("result", self.sitting.step, params)

    def offer(self, kind: str, step: int, tensors: Tensors, whole: World | None = None) -> None:
        """Copy the tensors for the driver, once it has saved the previous ones of their kind. All workers call it."""
        sitting = self.sitting
        n = 1 if kind == "twins" else self.run.n
        template = named_tensors(whole) if whole else {name: empty_like(one, rows=n) for name, one in tensors.items()}
        with Spending("checkpoints"):
            with sitting.lock:
                sitting.lock.wait_for(lambda: kind not in sitting.offers)
            sitting.offers[kind] = Offer(tensors, template, whole, self.communicator)
        self.communicator.await_all()
        if self.communicator.leads:
            sitting.tell("offered", kind, step)
        self.communicator.await_leader()  # so the news is there before any worker can fail or end

    def stopping(self) -> bool:
        return self.sitting.stopping.is_set()


class _LastKeeper(_Keeper):
    """A keeper that offers the trained state too. Copying it takes time, so it must be asked for."""

    def keep_last(self, world: World, params: Tensors) -> None:
        self.keep(world)


def device_of(job: Job, me: int) -> Any:
    """Return the worker's device: its own GPU, by number if it sees several. Raise ValueError if it is unusable."""
    import torch

    gpus = gpus_of(job.device)
    return torch.device("cuda", gpus[me % len(gpus)]) if gpus else torch.device("cpu")


def versions() -> dict[str, str]:
    """Return the versions that must be equal on all workers for a run to give the same numbers."""
    from dsgd.provenance.fingerprint import source_digest, torch_series
    from dsgd.storage import host

    installed = host.versions()
    packages = {name: installed[name] or "none" for name in ("numpy", "scipy", "networkx", "numba")}
    python = f"{sys.version_info.major}.{sys.version_info.minor}"
    return {"dsgd's sources": source_digest()[:12], "torch": torch_series(), "python": python, **packages}


def hello() -> Hello:
    """Return the identity of this process."""
    return Hello(os.getpid(), socket.gethostname(), versions())


def check_versions(hellos: Sequence[Hello]) -> None:
    """Raise VersionError if a worker has versions that compute other numbers than the first, the driver's."""
    first = hellos[0]
    for other in hellos[1:]:
        for what, version in first.versions.items():
            if other.versions.get(what) != version:
                raise VersionError(
                    f"{what} differ: {version} in the driver, {other.versions.get(what)} in the worker; "
                    "install the same on all nodes"
                )
