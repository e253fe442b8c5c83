"""The Ray backend: train replicas in Ray actors, with gossip between them by torch.distributed."""

from __future__ import annotations

import math
import warnings
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any

from dsgd.backends.devices import DEVICES, cuda_versions
from dsgd.backends.groups import Group, train_group
from dsgd.backends.processes import CarrierChoice, carrier_of, check_count, check_messages, check_terms
from dsgd.backends.ray_cluster import check_address, is_own_cluster
from dsgd.backends.ray_fleet import Actors, Needs, Placement, label_selector
from dsgd.backends.ray_job import names_cluster
from dsgd.backends.ray_session import connect
from dsgd.backends.ray_tasks import gpus_have_cuda, smallest_gpu, spread
from dsgd.backends.recording import Recorded, RecordedGroup
from dsgd.backends.session import Session, session_of
from dsgd.backends.supervisor import BackendError, Terms, supervise
from dsgd.checks.fit import check
from dsgd.errors import bad_value, check_least
from dsgd.platforms import needs_posix
from dsgd.training.loop import Keeper, Observer, Result, Stopped, complete
from dsgd.training.memory import fits_gpu, given_memory
from dsgd.training.memory.room import in_bytes
from dsgd.training.run import Run
from dsgd.training.simulation import World
from dsgd.training.stacking import packs

USABLE_MEMORY = 0.8  # of a GPU: the estimate leaves out CUDA's context, cuDNN's workspaces and fragmentation
ANY_GPU = 2e9  # bytes; for a run that needs less, the cluster is not asked for the size of its GPUs


class _Default(str):
    """The value of a setting that the user has left out."""


LOCAL = _Default("local")


@dataclass(frozen=True)
class RayBackend:
    """Train in Ray actors, on a cluster or on this machine.

    - `actors`: the number of actors; 0 starts as many as fit. In a sweep, 0 trains each run in a task, unless it does
      not fit one GPU.
    - `address`: host:port of a running cluster, "auto" for the one on this machine, or "local", which starts a cluster
      here for this command or call. If RAY_ADDRESS names a cluster, as in a Ray job, the default is that cluster.
    - `device`: cpu, cuda, or auto, which uses GPUs if there are any that torch can use
    - `cpus`: the cores of each actor
    - `gpus`: the GPUs of each actor; 0 takes one if the cluster has that many, else an equal share
    - `placement`: Ray's strategy for placing actors on nodes: PACK, SPREAD, STRICT_PACK or STRICT_SPREAD
    - `timeout`: the seconds after which a silent actor counts as lost. The run then restarts from its last checkpoint.
    - `restarts`: the number of losses in a row, without a new checkpoint between them, that a run survives
    - `straggler_timeout`: the seconds that a gossip step waits for a slow actor. After that its neighbours use their
      own parameters instead. 0 waits without limit. All actors still wait for each other in global averages, under
      quarantine, for measurements and at every eighth step.
    - `wait`: the seconds to wait for room in the cluster. A restart then uses fewer actors, and grows back at a
      checkpoint.
    - `insecure_cluster`: accept a cluster that is open to a network without a token
    - `scale_wait`: the seconds to wait in the queue of a busy cluster, or for nodes that its autoscaler has yet to add
    - `carrier`: what carries the messages between GPUs: nccl, gloo, or auto, which tries NCCL for at most `timeout`
      seconds, and takes gloo with a warning if that fails
    - `labels`: Ray's label selector for the nodes of actors and tasks, such as `{ray.io/accelerator-type: A100}`
    - `send`: true sends the project's Python files, and the files that the run names, to a running cluster. A list of
      files, folders or patterns adds these, such as a YAML file that your code opens. false sends nothing.
    - `runtime_env`: Ray's runtime environment for the workers, such as `{pip: [einops]}`. It can run code, so no
      configuration file may set it, and no folder stores it.
    """

    actors: int = 0
    address: str = LOCAL
    device: str = "auto"
    cpus: float = 1
    gpus: float = 0
    placement: Placement = "PACK"
    timeout: float = 30.0
    restarts: int = 3
    straggler_timeout: float = 0
    wait: float = 10.0
    insecure_cluster: bool = False
    scale_wait: float = 600.0
    carrier: CarrierChoice = "auto"
    labels: dict[str, Any] | None = field(default=None, hash=False)
    send: bool | str | tuple[str, ...] = True
    runtime_env: dict[str, Any] | None = field(default=None, hash=False, repr=False)

    def __post_init__(self) -> None:
        if self.device not in DEVICES:
            raise bad_value("device", self.device, f"one of {', '.join(DEVICES)}: Ray gives each actor its GPU")
        check_terms(self)
        if isinstance(self.address, _Default):
            object.__setattr__(self, "address", "auto" if names_cluster() else "local")
        check_address(self.address)
        if not self.cpus > 0:
            raise bad_value("cpus", self.cpus, "a number above 0")
        check_least(self, gpus=0, wait=0, scale_wait=0)
        if self.labels is not None:
            if not isinstance(self.labels, dict):
                raise bad_value("labels", self.labels, "a dict such as {'ray.io/accelerator-type': 'A100'}")
            object.__setattr__(self, "labels", label_selector(self.labels))
        if not isinstance(self.send, bool):
            object.__setattr__(self, "send", _paths(self.send))
        if not isinstance(self.runtime_env, dict | None):
            raise bad_value("runtime_env", self.runtime_env, "a dict such as {'pip': ['einops']}")

    def check_system(self) -> None:
        """Raise ValueError on Windows. The backend can still be created there, so that the folders of its runs open."""
        needs_posix("backend=ray")

    def check(self, run: Run) -> None:
        """Raise ValueError if the run cannot be split over the actors."""
        self.check_system()
        check_count(self.actors, run.n)
        check_messages(self, run)

    def train(
        self,
        run: Run,
        observers: Iterable[Observer] = (),
        world: World | None = None,
        keeper: Keeper | None = None,
    ) -> Result:
        self.check(run)
        check(run)
        with self._session([run]) as session:
            observers, running = complete(observers), len(session.workers)
            fleet = self._fleet(session, partial(_tell_scaling, observers), lambda: bool(keeper and keeper.stopping()))
            count = self.actors or max(1, min(run.n, fleet.room() + running))
            if 0 < running < count and (not self.actors or fleet.available(running, count) > running):
                session.end_workers()  # short runs reach no checkpoint at which to grow
            # Only a command's first run insists on `actors`: later a node may be missing.
            terms = self._terms(count, fleet.needs.gpus, 1 if fleet.used or not self.actors else 0)
            return supervise(fleet, terms, run, observers, world, keeper, session)

    @contextmanager
    def _session(self, runs: Sequence[Run]) -> Iterator[Session]:
        """Yield the session, connected to a cluster that has what these runs need of the user's project."""
        with session_of(self) as session:
            cpus = max(1, self.actors) * self.cpus
            connect(session, runs, self.address, self.insecure_cluster, cpus, self.send, self.runtime_env or {})
            yield session

    def _terms(self, count: int, gpus: float, least: int = 0) -> Terms:
        return Terms(
            count,
            device="cuda" if gpus else "cpu",
            carrier=carrier_of(self, gpus >= 1),
            threads=max(1, int(self.cpus)),
            timeout=self.timeout,
            restarts=self.restarts,
            patience=self.straggler_timeout or None,
            trial_timeout=self.timeout,
            insists=self.carrier == "nccl",
            least=least,
            remote=True,
        )

    @property
    def spreads(self) -> bool:
        """True if a study's runs are spread over the cluster, one task each; False if each run has its own actors."""
        return self.actors == 0

    def packs(self, runs: Sequence[Run]) -> list[list[int]]:
        """Group the runs that one task trains together; each group lists indices into `runs`."""
        if not self.spreads:
            return [[index] for index in range(len(runs))]
        if self.device != "auto" or len(runs) == 1:
            return packs(runs, on_gpu=self.device == "cuda")
        with self._session(runs) as session:
            fleet = self._fleet(session, warnings.warn, lambda: False)
            return packs(runs, on_gpu=fleet.needs.gpus > 0)

    def spread(self, parts: Sequence[Sequence[Run]]) -> Iterator[tuple[int, list[Recorded]]]:
        """Train groups of runs on the cluster; yield each group's index and recordings as it finishes."""
        groups = [RecordedGroup(part) for part in parts]
        for index in self._tasks(groups, lambda: False):
            yield index, groups[index].recordings

    def train_groups(self, groups: Sequence[Group], stopping: Callable[[], bool]) -> None:
        """Train each group in a task that reports and saves as it goes. No further task starts once `stopping`."""
        with suppress(Stopped):  # while it waits for nodes
            for _ in self._tasks(groups, stopping):
                pass

    def _tasks(self, groups: Sequence[Group], stopping: Callable[[], bool]) -> Iterator[int]:
        with self._session([run for group in groups for run in group.runs]) as session:
            fleet = self._fleet(session, warnings.warn, stopping)
            large = self._too_large(groups, fleet, session)

            def train(terms: Terms, run: Run, observers: Iterable[Observer], *saved: Any) -> Result:
                self.check(run)
                check(run)
                observers, (world, keeper) = complete(observers), saved or (None, None)
                _tell_scaling(
                    observers,
                    f"a run of {run.n} replicas does not fit one GPU of {in_bytes(session.gpu_bytes or 0)}, "
                    f"so it is spread over up to {terms.count} actors (backend.actors sets their number)",
                )
                return supervise(fleet, terms, run, observers, world, keeper, session)

            # The run with most actors comes first, so that the others find theirs started.
            for index in sorted(large, key=lambda index: -large[index].count):
                if not stopping():
                    train_group(SimpleNamespace(train=partial(train, large[index])), groups[index])
                    yield index
            if (rest := [index for index in range(len(groups)) if index not in large]) and not stopping():
                session.end_workers()  # the tasks need their GPUs
                small = [groups[k] for k in rest]
                for k in spread(small, stopping, self.cpus, fleet.needs.gpus, self.restarts, fleet, session):
                    yield rest[k]

    def _too_large(self, groups: Sequence[Group], fleet: Actors, session: Session) -> dict[int, Terms]:
        """Return the actors for each run that does not fit one GPU, by the index of its group.

        Such runs train one after another, so each takes all GPUs. A busy cluster must offer the fewest that it fits.
        """
        gpus, given = fleet.needs.gpus, given_memory()
        capacity, share = fleet.capacity() if gpus else 0, min(1, gpus)
        needed, large = dict[str, int](), {}
        for index, (run, *stacked) in enumerate(group.runs for group in groups):
            if stacked or (count := min(run.n, capacity)) < 2:  # only small runs are stacked
                continue
            if (kind := repr(replace(run, seed=0))) not in needed:
                needed[kind] = 1
                if given or not fits_gpu(run, 1, ANY_GPU * share):
                    seconds = max(self.timeout, self.wait)
                    session.gpu_bytes = session.gpu_bytes or given or share * smallest_gpu(fleet, seconds)
                    fits = partial(fits_gpu, run, size=USABLE_MEMORY * session.gpu_bytes)
                    # If no number fits, this gives `count`, and the actors' own check of their memory decides.
                    needed[kind] = 1 if fits(1) else 2 + bisect_left(range(2, count), True, key=fits)
            if needed[kind] > 1:
                large[index] = self._terms(count, gpus, needed[kind])
        return large

    def _fleet(self, session: Session, tell: Callable[[str], None], stopping: Callable[[], bool]) -> Actors:
        """Return the session's source of actors. Its first run settles their GPUs, whichever nodes are lost later."""
        import ray

        fleet: Actors | None = session.fleet
        if fleet is None:
            is_alone = self.address == "local" and is_own_cluster()
            seconds, count = 0 if is_alone else max(self.scale_wait, self.wait), max(1, self.actors)
            needs = Needs(self.cpus, 0, self.placement, self.wait, seconds, self.labels or {})
            fleet = Actors(needs, tell=tell, stopping=stopping)
            undecided = self.device == "auto" and not self.gpus
            if seconds and undecided and (self.labels or not ray.cluster_resources().get("GPU")):
                fleet.wait_for_nodes(count, count, "; to ask for GPUs, set backend.gpus=1")  # new nodes may bring some
            fleet.needs = replace(needs, gpus=self._gpus(session, fleet))
            session.fleet = fleet
        fleet.tell, fleet.stopping = tell, stopping
        fleet.location = session.shipment and session.shipment.location
        if not self.actors:
            fleet.wait_for_nodes()
        return fleet

    def _gpus(self, session: Session, fleet: Actors) -> float:
        """Return the number of GPUs for each actor."""
        import ray
        import torch

        if self.device == "cpu":
            return 0
        nodes = fleet.nodes().values() if self.labels else [ray.cluster_resources()]
        available = sum(node.get("GPU", 0) for node in nodes)
        # Ray also counts GPUs that torch cannot use, such as Apple's. The torch here speaks only for this machine.
        if available and self.device == "auto" and not self.gpus and not torch.cuda.is_available():
            if session.cuda_works is None:  # later the session's own actors may hold all GPUs
                alone = self.address == "local" and is_own_cluster()
                session.cuda_works = not alone and gpus_have_cuda(max(self.timeout, self.wait))
            if not session.cuda_works:
                return 0
        if self.device == "cuda" and not available:
            if self.address != "local":
                return self.gpus or 1
            raise BackendError(
                f"backend.device: got 'cuda'; expected auto or cpu: the cluster has no GPU ({cuda_versions()})"
            )
        return self.gpus or (1 / math.ceil(max(1, self.actors) / available) if available else 0)


def _paths(send: object) -> tuple[str, ...]:
    paths = send if isinstance(send, list | tuple) else [send]
    if not all(isinstance(path, str | PurePath) and str(path) for path in paths):
        raise bad_value("send", send, "true, false, or a list of files, folders and patterns")
    return tuple(map(str, paths))


def _tell_scaling(observers: Iterable[Observer], sentence: str) -> None:
    for observer in observers:
        observer.event("scaling", sentence=sentence)
