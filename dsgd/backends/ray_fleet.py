"""Start, call and end the Ray actors that are the workers of a run."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Literal

from dsgd.backends.ray_cluster import check_head, head_answers, is_own_cluster
from dsgd.backends.supervisor import BackendError, Place, PlaceLost
from dsgd.backends.worker import Rank
from dsgd.errors import bad_value
from dsgd.training.engine.loop import Stopped

Placement = Literal["PACK", "SPREAD", "STRICT_PACK", "STRICT_SPREAD"]
SHORTEST_WAIT = 1.0  # seconds for Ray to place actors for which there is room
SECONDS_TO_START, SECONDS_TO_KILL = 120.0, 5.0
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
            # Only a first start on a busy cluster ends here. Otherwise Ray may have yet to notice a lost node.
            if needs.scale_wait and not until and (self.used or not self.room() < least <= self.capacity()):
                until = time.monotonic() + needs.scale_wait
                self.tell(f"Ray has placed no actors; trying for up to {needs.scale_wait:g} s (backend.scale_wait)")
            if time.monotonic() >= until:
                raise BackendError(
                    f"the cluster had no room for {least} actors of {self._describe()} within "
                    f"{needs.scale_wait if until else needs.wait:g} s; its nodes offer "
                    f"{_told(ray.available_resources())} in all; ask for less "
                    "(backend.actors, backend.cpus, backend.gpus), or wait longer (backend.wait)"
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
            ).remote()
            for name, k in zip(names, sorted(nodes, key=nodes.get), strict=True)  # the supervisor ranks node by node
        ]
        remove = partial(self._release, group)
        return [ActorPlace(handle, remove, self.silent, name) for handle, name in zip(handles, names, strict=True)]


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

    def __init__(self, handle: Any, remove: Callable[[], None], silent: dict[str, Any], name: str) -> None:
        self._handle, self._remove, self._silent, self.name = handle, remove, silent, name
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
        here = self._at and self._at.node == ray.get_runtime_context().get_node_id() and is_own_cluster()
        # An actor that answers needs no task, whose slow start would make a healthy node count as silent.
        answers = False
        with suppress(PlaceLost):
            answers = bool(self._at and not here and self.ask("whereabouts")(SECONDS_TO_KILL))
        ray.kill(self._handle, no_restart=True)
        if self._at and here:  # a task would first have to start a process
            kill(self._at.pid)
        elif self._at and not answers:
            there = NodeAffinitySchedulingStrategy(self._at.node, soft=False)
            killing = ray.remote(kill).options(num_cpus=0, max_retries=0, scheduling_strategy=there)
            _, owed = ray.wait([killing.remote(self._at.pid)], timeout=SECONDS_TO_KILL)
            if owed:
                self._silent[self._at.node] = owed[0]
        self._remove()

    def _name(self) -> str:
        actor = f"the actor {self.name}"
        return f"{actor} (process {self._at.pid} on {self._at.host})" if self._at else actor


def kill(pid: int) -> None:
    """Kill a frozen actor's process, if that process still belongs to Ray."""
    with suppress(OSError):
        if b"RayRank" in Path(f"/proc/{pid}/cmdline").read_bytes():
            os.kill(pid, signal.SIGKILL)


def _told(resources: dict[str, float]) -> str:
    kinds = {name: amount for name, amount in resources.items() if name in ("CPU", "GPU")}
    return " and ".join(f"{amount:g} {name}" for name, amount in kinds.items()) or "nothing"
