"""Start, call and end the Ray actors that are the workers of a run."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Literal

from dsgd.backends.ray_cluster import check_head, head_answers, is_own_cluster
from dsgd.backends.supervisor import BackendError, Place, PlaceLost
from dsgd.backends.worker import Rank

Placement = Literal["PACK", "SPREAD", "STRICT_PACK", "STRICT_SPREAD"]
SHORTEST_WAIT = 1.0  # seconds for Ray to place actors for which there is room
SECONDS_TO_START, SECONDS_TO_KILL = 120.0, 5.0
NODE = "ray.io/node-id"  # the label that Ray gives each node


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

    `silent` holds nodes that did not answer at the end of an attempt, each with the task that it owes. They are avoided
    until that task ends: Ray may take a minute to notice that a node is cut off, and would place actors there.
    """

    needs: Needs
    silent: dict[str, Any] = field(default_factory=dict)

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
        while wanted >= least:
            avoided = self._still_silent()
            where = [{NODE: f"!in({','.join(avoided)})"}] * wanted if avoided else None
            group = placement_group([self.bundle] * wanted, self.needs.placement, bundle_label_selector=where)
            while not (placed := group.wait(SHORTEST_WAIT)):
                if time.monotonic() >= until or self._still_silent() != avoided:
                    break
            if placed:
                return self._actors_in(group, wanted)
            remove_placement_group(group)
            if self._still_silent() == avoided:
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

    def capacity(self) -> int:
        """Return how many actors fit into the cluster's nodes when nothing else runs there."""
        import ray

        nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
        each = [int(min(node.get(name, 0) / amount for name, amount in self.bundle.items())) for node in nodes]
        if self.needs.placement == "STRICT_SPREAD":
            return sum(map(bool, each))
        return max(each) if self.needs.placement == "STRICT_PACK" else sum(each)

    def _still_silent(self) -> list[str]:
        import ray

        return [node for node, task in self.silent.items() if not ray.wait([task], timeout=0)[0]]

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
        return [ActorPlace(handle, remove, self.silent) for handle in handles]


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

    def __init__(self, handle: Any, remove: Callable[[], None], silent: dict[str, Any]) -> None:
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
            _, owed = ray.wait([killing.remote(self._at.pid)], timeout=SECONDS_TO_KILL)
            if owed:
                self._silent[self._at.node] = owed[0]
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
