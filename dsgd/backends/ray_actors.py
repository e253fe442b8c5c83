"""The Ray backend: train replicas in Ray actors, with gossip between them by torch.distributed."""

from __future__ import annotations

import math
import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Literal

from dsgd.backends.devices import DEVICES, cuda_versions
from dsgd.backends.processes import check_count, check_messages, check_terms
from dsgd.backends.ray_cluster import check_address, check_head, connected, head_answers, is_own_cluster
from dsgd.backends.ray_tasks import spread
from dsgd.backends.recording import Recorded
from dsgd.backends.supervisor import BackendError, Place, PlaceLost, Terms, supervise
from dsgd.backends.worker import Rank
from dsgd.errors import bad_value, check_least
from dsgd.training.batched_runs import packs
from dsgd.training.checks import check
from dsgd.training.loop import Keeper, Observer, Result, complete
from dsgd.training.run import Run
from dsgd.training.simulation import World

Placement = Literal["PACK", "SPREAD", "STRICT_PACK", "STRICT_SPREAD"]
SHORTEST_WAIT = 1.0  # seconds for Ray to place actors for which there is room
SECONDS_TO_START, SECONDS_TO_KILL = 120.0, 5.0
NODE = "ray.io/node-id"  # the label that Ray gives each node


@dataclass(frozen=True)
class RayBackend:
    """Train in Ray actors, on a cluster or on this machine.

    - `actors`: the number of actors; 0 starts as many as fit
    - `address`: host:port of a running cluster, "auto" for the one on this machine, or "local", which starts a cluster
      here for this run
    - `device`: cpu, cuda, or auto, which uses GPUs if there are any
    - `cpus`: the cores of each actor
    - `gpus`: the GPUs of each actor; 0 takes one if the cluster has that many, else an equal share
    - `placement`: Ray's strategy for placing actors on nodes: PACK, SPREAD, STRICT_PACK or STRICT_SPREAD
    - `timeout`: the seconds after which a silent actor counts as lost. The run then restarts from its last checkpoint.
    - `restarts`: the number of losses that a run survives
    - `straggler_timeout`: the seconds that a gossip step waits for a slow actor. After that its neighbours use their
      own parameters instead. 0 waits without limit. All actors still wait for each other in global averages, under
      quarantine, for measurements and at every eighth step.
    - `wait`: the seconds to wait for room in the cluster. A restart then uses fewer actors.
    - `insecure_cluster`: accept a cluster that is open to a network without a token
    - `scale_wait`: the seconds to wait for GPUs that a running cluster does not have yet, so that its autoscaler can
      add them
    """

    actors: int = 0
    address: str = "local"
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

    def __post_init__(self) -> None:
        if self.device not in DEVICES:
            raise bad_value("device", self.device, f"one of {', '.join(DEVICES)}: Ray gives each actor its GPU")
        check_terms(self)
        check_address(self.address)
        if not self.cpus > 0:
            raise bad_value("cpus", self.cpus, "a number above 0")
        check_least(self, gpus=0, wait=0, scale_wait=0)

    def check(self, run: Run) -> None:
        """Raise ValueError if the run cannot be split over the actors."""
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
        with connected(self.address, self.insecure_cluster, self.actors * self.cpus):
            gpus = self._gpus()
            observers = complete(observers)
            fleet = self._grown(gpus, observers)
            terms = Terms(
                self.actors or max(1, min(run.n, fleet.room())),
                device="cuda" if gpus else "cpu",
                carrier="nccl" if gpus >= 1 and not self.straggler_timeout else "gloo",
                threads=max(1, int(self.cpus)),
                timeout=self.timeout,
                restarts=self.restarts,
                patience=self.straggler_timeout or None,
            )
            return supervise(fleet, terms, run, observers, world, keeper)

    @property
    def spreads(self) -> bool:
        """True if a study's runs are spread over the cluster, one task each; False if each run has its own actors."""
        return self.actors == 0

    def packs(self, runs: Sequence[Run]) -> list[list[int]]:
        """Group the runs that one task trains together; each group lists indices into `runs`."""
        return packs(runs) if self.spreads else [[index] for index in range(len(runs))]

    def spread(self, parts: Sequence[Sequence[Run]]) -> Iterator[tuple[int, list[Recorded]]]:
        """Train groups of runs on the cluster; yield each group's index and recordings as it finishes."""
        with connected(self.address, self.insecure_cluster, self.cpus):
            yield from spread(parts, self.cpus, self._grown(self._gpus()).needs.gpus, self.restarts)

    def _grown(self, gpus: float, observers: Sequence[Observer] = ()) -> Actors:
        """Return the source of actors, once a running cluster has the GPUs for them."""
        import ray
        from ray.util.placement_group import placement_group, remove_placement_group

        fleet, count = Actors(Needs(self.cpus, gpus, self.placement, self.wait)), max(1, self.actors)
        there, wanted = ray.cluster_resources().get("GPU", 0), round(count * gpus, 3)
        if self.address == "local" or wanted <= there:
            return fleet
        seconds, lack = max(self.scale_wait, self.wait), f"the cluster has {there:g} of {wanted:g} GPUs"
        for observer in observers:
            observer.event("scaling", sentence=f"{lack}; waiting up to {seconds:g} s for more (backend.scale_wait)")
        group = placement_group([fleet.bundle] * count, self.placement)  # an autoscaler adds nodes for what is pending
        try:
            until = time.monotonic() + seconds
            while not group.wait(SHORTEST_WAIT):  # in short waits, which a signal can end
                if time.monotonic() > until:
                    raise BackendError(
                        f"{lack}, and no room came within {seconds:g} s; ask for less "
                        "(backend.actors, backend.device), or wait longer (backend.scale_wait)"
                    )
        finally:
            remove_placement_group(group)
        time.sleep(SHORTEST_WAIT)  # until Ray counts the group's resources as free
        return fleet

    def _gpus(self) -> float:
        """Return the number of GPUs for each actor."""
        import ray

        if self.device == "cpu":
            return 0
        available = ray.cluster_resources().get("GPU", 0)
        if self.device == "cuda" and not available:
            if self.address != "local":
                return self.gpus or 1
            raise BackendError(
                f"backend.device: got 'cuda'; expected auto or cpu: the cluster has no GPU ({cuda_versions()})"
            )
        return self.gpus or (1 / math.ceil(max(1, self.actors) / available) if available else 0)


@dataclass(frozen=True)
class Needs:
    """The resources and placement of the actors, and the time to wait for them."""

    cpus: float
    gpus: float
    placement: Placement
    wait: float


@dataclass(frozen=True)
class Actors:
    """The actors of a run; each attempt has its own Ray placement group.

    `silent` holds nodes that did not answer at the end of the last attempt. The next attempt avoids them: Ray may take
    a minute to notice that a node is cut off, and would place actors there until then.
    """

    needs: Needs
    silent: set[str] = field(default_factory=set)

    @property
    def bundle(self) -> dict[str, float]:
        """Return the Ray resources of one actor."""
        return {"CPU": self.needs.cpus} | ({"GPU": self.needs.gpus} if self.needs.gpus else {})

    def places(self, count: int, least: int) -> list[Place]:
        """Start `count` actors, or as many as fit after the wait, but at least `least`."""
        import ray
        from ray.util.placement_group import placement_group, remove_placement_group

        check_head()
        until, wanted = time.monotonic() + self.needs.wait, count
        elsewhere = {NODE: f"!in({','.join(sorted(self.silent))})"} if self.silent else {}
        self.silent.clear()
        while wanted >= least:
            where = [elsewhere] * wanted if elsewhere else None
            group = placement_group([self.bundle] * wanted, self.needs.placement, bundle_label_selector=where)
            if group.wait(max(SHORTEST_WAIT, until - time.monotonic())):
                return self._actors_in(group, wanted)
            remove_placement_group(group)
            wanted = min(wanted - 1, self.room())
        raise BackendError(
            f"the cluster had no room for {least} actors of {_told(self.bundle)} each ({self.needs.placement}) "
            f"within {self.needs.wait:g} s; its nodes offer {_told(ray.available_resources())} in all; ask for less "
            "(backend.actors, backend.cpus, backend.gpus), or wait longer (backend.wait)"
        )

    def room(self) -> int:
        """Return how many actors fit into the cluster now."""
        import ray

        free = ray.available_resources()
        return int(min((free.get(name, 0) // amount for name, amount in self.bundle.items() if amount), default=1))

    def _actors_in(self, group: Any, count: int) -> list[Place]:
        """Start one actor in each bundle of a placement group."""
        import ray
        from ray.util.placement_group import remove_placement_group
        from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

        made = ray.remote(RayRank)
        handles = [
            made.options(
                num_cpus=self.needs.cpus,
                num_gpus=self.needs.gpus,
                max_concurrency=2,
                max_restarts=0,
                scheduling_strategy=PlacementGroupSchedulingStrategy(group, placement_group_bundle_index=k),
            ).remote()
            for k in range(count)
        ]
        remove = partial(remove_placement_group, group)
        return [ActorPlace(handle, remove, self.silent.add) for handle in handles]


@dataclass(frozen=True)
class Whereabouts:
    """The location of an actor: its node's address and Ray id, and its process id."""

    host: str
    node: str
    pid: int


class RayRank(Rank):
    """A worker that knows on which node it runs."""

    def whereabouts(self) -> Whereabouts:
        import ray

        return Whereabouts(ray.util.get_node_ip_address(), ray.get_runtime_context().get_node_id(), os.getpid())


class ActorPlace:
    """A worker in a Ray actor. `remove` deletes its placement group; `silent` takes a node that does not answer."""

    def __init__(self, handle: Any, remove: Callable[[], None], silent: Callable[[str], None]) -> None:
        self._handle, self._remove, self._silent = handle, remove, silent
        self._at: Whereabouts | None = None
        self._asked_where = self.ask("whereabouts")

    @property
    def host(self) -> str:
        self._at = self._at or self._asked_where(SECONDS_TO_START)
        return self._at.host

    def ask(self, method: str, *arguments: Any) -> Callable[[float], Any]:
        reference = getattr(self._handle, method).remote(*arguments)

        def answered(seconds: float) -> Any:
            import ray
            from ray.exceptions import GetTimeoutError, RayError, RayTaskError

            try:
                return ray.get(reference, timeout=seconds)
            except GetTimeoutError:
                raise PlaceLost(f"{self._name()} did not answer within {seconds:g} s") from None
            except RayTaskError as error:
                raise BackendError(f"{self._name()} failed: {type(error.cause).__name__}: {error.cause}") from error
            except RayError as error:
                raise PlaceLost(f"{self._name()} is gone ({type(error).__name__})") from None

        return answered

    def end(self) -> None:
        """End the actor and its process, which Ray leaves alive if it is frozen."""
        import ray
        from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

        if not head_answers():
            return
        ray.kill(self._handle, no_restart=True)
        here = self._at and self._at.node == ray.get_runtime_context().get_node_id() and is_own_cluster()
        if self._at and here:  # a task would first have to start a process
            kill(self._at.pid)
        elif self._at:
            there = NodeAffinitySchedulingStrategy(self._at.node, soft=False)
            killing = ray.remote(kill).options(num_cpus=0, max_retries=0, scheduling_strategy=there)
            killed, _ = ray.wait([killing.remote(self._at.pid)], timeout=SECONDS_TO_KILL)
            if not killed:
                self._silent(self._at.node)
        self._remove()

    def _name(self) -> str:
        actor = f"the actor {self._handle._actor_id.hex()[:8]}"
        return f"{actor} (process {self._at.pid} on {self._at.host})" if self._at else actor


def kill(pid: int) -> None:
    """Kill a frozen actor's process, if that process still belongs to Ray."""
    with suppress(OSError):
        if b"RayRank" in Path(f"/proc/{pid}/cmdline").read_bytes():
            os.kill(pid, signal.SIGKILL)


def _told(resources: dict[str, float]) -> str:
    kinds = {name: amount for name, amount in resources.items() if name in ("CPU", "GPU")}
    return " and ".join(f"{amount:g} {name}" for name, amount in kinds.items()) or "nothing"
