"""Find room on a Ray cluster for the actors that are the workers of a run, and start them."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal

from dsgd.backends.project.location import Location
from dsgd.backends.ray_cluster import check_head, head_answers
from dsgd.backends.ray_worker import ActorPlace as ActorPlace
from dsgd.backends.ray_worker import RayRank
from dsgd.backends.supervisor import BackendError, Place
from dsgd.errors import bad_value
from dsgd.training.loop import Stopped

Placement = Literal["PACK", "SPREAD", "STRICT_PACK", "STRICT_SPREAD"]
SHORTEST_WAIT = 1.0  # seconds for Ray to place actors for which there is room
NODE = "ray.io/node-id"  # the label that Ray gives each node
WORD = r"[a-zA-Z0-9](?:[a-zA-Z0-9_.-]{0,61}[a-zA-Z0-9])?"  # a label's name or value


def label_selector(labels: Mapping[str, Any], prefix: str = "") -> dict[str, str]:
    """Return `backend.labels` in Ray's form. An override splits a key at its dots, so nested keys are joined."""
    selector = dict[str, str]()
    for name, given in labels.items():
        key = f"{prefix}{name}"
        if isinstance(given, Mapping):
            selector |= label_selector(given, f"{key}.")
            continue
        if not re.fullmatch(f"({WORD}/)?{WORD}", key):
            raise bad_value("labels", key, "the key of a label, such as ray.io/accelerator-type")
        values = given if isinstance(given, list | tuple) else [given]
        text = ",".join(str(value) if type(value) in (str, int) else "?" for value in values)
        selector[key] = f"in({text})" if values is given else text
        if not re.fullmatch(rf"!?({WORD}|in\({WORD}(, ?{WORD})*\))", selector[key]):
            raise bad_value("labels", {key: given}, 'a value such as A100, [A100,H100], "!T4", "!in(T4,L4)" or "true"')
    return selector


def _matches(value: str | None, selector: str) -> bool:
    return (value in re.findall(WORD, selector.rpartition("(")[2])) != selector.startswith("!")


@dataclass(frozen=True)
class Needs:
    """The resources and placement of the actors, and the seconds to `wait` for room and to wait for new nodes."""

    cpus: float
    gpus: float
    placement: Placement
    wait: float
    scale_wait: float = 0
    labels: Mapping[str, str] = field(default_factory=dict)


@dataclass
class Actors:
    """The actors of a command's runs; each attempt has its own Ray placement group.

    `silent` holds nodes that did not answer at the end of an attempt, each with the task that it owes. They are avoided
    until that task ends: Ray may take a minute to notice that a node is cut off, and would place actors there.

    `spares` are placement groups for the actors that an attempt lacks. While they are pending an autoscaler sees the
    demand. Once placed, they prove that there is room, and keep the new nodes from being removed as idle.
    """

    needs: Needs
    silent: dict[str, Any] = field(default_factory=dict)
    tell: Callable[[str], None] = lambda sentence: None  # announces a wait
    stopping: Callable[[], bool] = lambda: False  # ends a wait
    used: list[str] = field(default_factory=list)  # the node of each actor of the latest attempt
    spares: list[Any] = field(default_factory=list)
    avoided: list[str] = field(default_factory=list)  # the nodes that were silent when the spares were requested
    broken: list[str] = field(default_factory=list)  # nodes with a GPU that does not compute; they count as silent
    suspects: set[str] = field(default_factory=set)  # the addresses of nodes on which a GPU has failed a trial
    location: Location | None = None  # of the user's project

    @property
    def bundle(self) -> dict[str, float]:
        """Return the Ray resources of one actor."""
        return {"CPU": self.needs.cpus} | ({"GPU": self.needs.gpus} if self.needs.gpus else {})

    def places(self, count: int, least: int) -> list[Place]:
        """Start `count` actors, or as many as fit after the wait, but at least `least`."""
        import ray

        needs, until = self.needs, 0.0
        while True:
            check_head()
            if needs.scale_wait:
                self.wait_for_nodes(count, least)
            if places := self._start(count, least):
                self._request_spares(len(places), count)
                return places
            if needs.scale_wait and not until:
                until = time.monotonic() + needs.scale_wait
                # If the cluster does not seem busy, Ray may have yet to notice a lost node.
                is_busy = self.room() < least <= self.capacity()
                state = "the cluster is busy, so the run is queued" if is_busy else "Ray has placed no actors; trying"
                self.tell(f"{state} for up to {needs.scale_wait:g} s (backend.scale_wait)")
            if time.monotonic() >= until:
                raise BackendError(
                    f"the cluster had no room for {least} actors of {self._describe()} within "
                    f"{needs.scale_wait if until else needs.wait:g} s; its nodes offer "
                    f"{_told(ray.available_resources())} in all; ask for less "
                    "(backend.actors, backend.cpus, backend.gpus), or wait longer "
                    f"(backend.{'scale_wait' if until else 'wait'})"
                )

    def wait_for_nodes(self, count: int = 1, least: int = 1, hint: str = "") -> None:
        """Ask an autoscaler for `count` workers until there are nodes for `least`. Raise Stopped once `stopping`."""

        def lack() -> str:
            return f"the cluster has nodes for {self.capacity()} of {count} workers of {self._describe()}"

        if self.capacity() >= least:
            return
        if seconds := self.needs.scale_wait:
            self.tell(f"{lack()}; waiting up to {seconds:g} s for more (backend.scale_wait){hint}")
        group, until = self._request(count, self._still_silent()), time.monotonic() + seconds
        try:
            while self.capacity() < least:
                if self.stopping():
                    raise Stopped(0)
                if time.monotonic() >= until:
                    raise BackendError(
                        f"{lack()} after {seconds:g} s; ask for less (backend.actors, backend.cpus, backend.device), "
                        "or wait longer for an autoscaler (backend.scale_wait)"
                    )
                time.sleep(SHORTEST_WAIT)
                check_head()
        finally:
            if head_answers():
                self._release(group)
        time.sleep(SHORTEST_WAIT)  # until Ray counts the group's resources as free

    def available(self, running: int, wanted: int) -> int:
        """Return how many actors a restart would get now."""
        import ray

        if not head_answers():
            return running
        if self._still_silent() != self.avoided:
            self._request_spares(running, wanted)
        placed = [group for group in self.spares if ray.util.placement_group_table(group)["state"] == "CREATED"]
        return min(wanted, running + sum(int(group.bundle_count) for group in placed))

    def avoid(self, host: str) -> bool:
        """Avoid the node with this address from the second call on. Return False if no other has room for a worker."""
        import ray

        there = [node["NodeID"] for node in ray.nodes() if node["NodeManagerAddress"] == host]
        if not self._fit(resources for node, resources in self.nodes().items() if node not in there):
            return False
        # The first failure may be the fault of an earlier actor, which Ray has yet to end.
        if host in self.suspects:
            self.broken += there
        self.suspects.add(host)
        return True

    def nodes(self) -> dict[str, dict[str, float]]:
        """Return the resources of the nodes that answer and have the labels, by their ids."""
        import ray

        selector = self._selector(self._still_silent()).items()
        return {
            node["NodeID"]: node["Resources"]
            for node in ray.nodes()
            if node["Alive"] and all(_matches(node["Labels"].get(key), value) for key, value in selector)
        }

    def room(self) -> int:
        """Return how many actors fit into the cluster now."""
        from ray._private.state import available_resources_per_node

        free = available_resources_per_node()
        return self._fit(free.get(node, {}) for node in self.nodes())

    def capacity(self) -> int:
        """Return how many actors fit into the cluster's nodes when nothing else runs there."""
        return self._fit(self.nodes().values())

    def _fit(self, nodes: Iterable[Mapping[str, float]]) -> int:
        each = [int(min(node.get(name, 0) / amount for name, amount in self.bundle.items()) + 1e-9) for node in nodes]
        if self.needs.placement == "STRICT_SPREAD":
            return sum(map(bool, each))
        return max(each, default=0) if self.needs.placement == "STRICT_PACK" else sum(each)

    def _describe(self) -> str:
        labels = f" with backend.labels {self.needs.labels}" if self.needs.labels else ""
        return f"{_told(self.bundle)} each ({self.needs.placement}){labels}"

    def _selector(self, avoided: list[str]) -> dict[str, str]:
        """Return the label selector, less the `avoided` nodes. The user's labels may name nodes too."""
        given = self.needs.labels.get(NODE, "!")
        named = {*re.findall(WORD, given.rpartition("(")[2])}
        sign, nodes = ("!", named | {*avoided}) if given.startswith("!") else ("", named - {*avoided} or {"none"})
        return {**self.needs.labels} | ({NODE: f"{sign}in({','.join(nodes)})"} if nodes else {})

    def _request(self, count: int, avoided: list[str]) -> Any:
        from ray.util.placement_group import placement_group

        where = [selector] * count if (selector := self._selector(avoided)) else None
        return placement_group([self.bundle] * count, self.needs.placement, bundle_label_selector=where)

    def _request_spares(self, running: int, wanted: int) -> None:
        self._release()
        self.avoided, missing, placement = self._still_silent(), wanted - running, self.needs.placement
        # Single bundles let a run grow node by node, but a strict strategy holds only within a group.
        sizes = {"STRICT_PACK": [wanted], "STRICT_SPREAD": [missing]}.get(placement, [1] * missing)
        for size in sizes if missing else ():
            self.spares.append(self._request(size, self.avoided + self.used * (placement == "STRICT_SPREAD")))

    def _release(self, *groups: Any) -> None:
        """Remove the spares and these placement groups."""
        import ray

        spares, self.spares = self.spares, []
        for group in (*spares, *groups):
            ray.util.remove_placement_group(group)

    def _start(self, wanted: int, least: int) -> list[Place]:
        """Start as many actors as Ray places after the wait for room; none if that is less than `least`."""
        until = time.monotonic() + self.needs.wait
        while wanted >= least:
            group, places = self._request(wanted, avoided := self._still_silent()), []
            try:
                while not (placed := group.wait(SHORTEST_WAIT)):
                    if self.stopping():
                        raise Stopped(0)
                    if time.monotonic() >= until or self._still_silent() != avoided:
                        break
                if placed:
                    return (places := self._actors_in(group, wanted))
            finally:
                if not places:
                    self._release(group)
            if self._still_silent() == avoided:
                wanted = min(wanted - 1, self.room())
        return []

    def _still_silent(self) -> list[str]:
        import ray

        return self.broken + [node for node, task in self.silent.items() if not ray.wait([task], timeout=0)[0]]

    def _actors_in(self, group: Any, count: int) -> list[Place]:
        """Start one actor in each bundle of a placement group."""
        import ray
        from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

        made, nodes = ray.remote(RayRank), ray.util.placement_group_table(group)["bundles_to_node_id"]
        self.used = [node for node in nodes.values() if node]
        names = [f"dsgd-{group.id.hex()[:6]}-worker-{rank}" for rank in range(count)]
        handles = [
            made.options(
                name=name,
                num_cpus=self.needs.cpus,
                num_gpus=self.needs.gpus,
                max_concurrency=2,
                max_restarts=0,
                scheduling_strategy=PlacementGroupSchedulingStrategy(group, placement_group_bundle_index=k),
            ).remote(on_cpu=not self.needs.gpus)
            for name, k in zip(names, sorted(nodes, key=nodes.get), strict=True)  # the supervisor ranks node by node
        ]
        remove = partial(self._release, group)
        pairs = zip(handles, names, strict=True)
        return [ActorPlace(handle, group, remove, self.silent, name, self.location) for handle, name in pairs]


def _told(resources: dict[str, float]) -> str:
    kinds = {name: amount for name, amount in resources.items() if name in ("CPU", "GPU")}
    return " and ".join(f"{amount:g} {name}" for name, amount in kinds.items()) or "nothing"
