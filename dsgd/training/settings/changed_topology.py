"""Change the graph, n, the weight rule or the schedule of a topology, and keep the other three."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from typing import Any

import networkx as nx

from dsgd.errors import KnobError, bad_value
from dsgd.training.settings.named_topology import BESIDE_GRAPH, is_schedule_name
from dsgd.training.settings.parameters import as_mapping, change_part, mapping_of, parameters_of, without
from dsgd.training.settings.parts import PLAIN
from dsgd.training.settings.problems import refuse_key
from dsgd.training.settings.registry import name_of
from dsgd.training.settings.run_fields import sized_schedule
from topologies import ALL_SCHEDULES, Schedule, Static, Topology
from topologies.formats.files import is_file_name
from topologies.schedules import topology_of

STATIC = {"name": "static"}


def topology_mapping(schedule: Schedule) -> dict[str, Any]:
    """Return a topology as `Run` takes it, without the parameters that have their defaults."""
    own = without(mapping_of(schedule), "topology", "n")
    if "inner" in own:
        inner = topology_mapping(own["inner"])
        return inner | {"schedule": own | {"inner": inner["schedule"]}}
    mapping: dict[str, Any] = {}
    if isinstance(topology := topology_of(schedule), Topology):
        mapping = without(parameters_of(topology), "knobs", "seed")
        mapping["graph"] = {"name": topology.graph, **dict(topology.knobs)}
        if topology.seed:
            mapping["graph"]["seed"] = topology.seed
    return mapping | {"n": schedule.n, "schedule": own}


def change_topology(old: Schedule | None, given: Mapping[str, Any]) -> Any:
    """Return what `Run` takes for the topology `old` with the given keys."""
    changes = dict(given)
    kept = {"schedule": STATIC} if old is None else topology_mapping(old)
    graph = changes.get("graph")
    if isinstance(graph, PLAIN):
        if old is None:
            return changes
        return old if changes == {"n": old.n} else _change_names(kept, changes)

    new = sized_schedule(changes.pop("graph"), changes.pop("n", None))
    if new is graph:  # a schedule says everything
        return change_topology(new, changes) if changes else new
    schedule = _change_schedule(_for_new_graph(kept), changes.pop("schedule", {}))
    if isinstance(graph, Topology):
        return _change_names(topology_mapping(Static(graph)) | {"schedule": schedule}, changes)
    for key in changes.keys() - {*BESIDE_GRAPH}:
        refuse_key(f"topology.{key}", (*BESIDE_GRAPH, "schedule"))
    if schedule != STATIC:
        wanted = "a named graph or a graph file, or 'topology.schedule': 'static'"
        raise KnobError("topology.schedule", f"got {_name(schedule)} for a graph object; expected {wanted}")
    _check_no_weights(kept | changes if isinstance(graph, nx.Graph) else changes, "a graph object")
    return new


def _change_names(kept: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    schedule = kept["schedule"]
    graph = as_mapping(changes.get("graph", {}))
    if is_schedule_name(graph.get("name")):
        del changes["graph"]
        if _takes(graph, "inner"):
            schedule = _change_schedule(schedule, graph)
        else:
            schedule = _with_innermost(schedule, _change_schedule(_innermost(schedule), graph))
    elif graph:
        changes["graph"] = change_part(kept.get("graph"), graph, "topology.graph")
        if "name" in graph:
            schedule = _for_new_graph(kept)
        if is_file_name(graph.get("name")):
            kept = without(kept, "n")
    schedule = _change_schedule(schedule, changes.get("schedule", {}))
    mapping = kept | changes | {"schedule": schedule}

    innermost = _innermost(schedule)
    name = _name(innermost)
    if not isinstance(innermost["name"], str):
        raise KnobError("topology", f"got a change of the custom schedule {name}; expected a new schedule object")
    if name == "explicit" and "schedule" not in changes and mapping["n"] != kept["n"]:
        raise bad_value("n", mapping["n"], f"{kept['n']}, the nodes of the run's graph object, or another topology too")
    if _takes(innermost, "topology"):
        if "graph" not in mapping:
            raise KnobError("topology.schedule", f"got {name} for a run without a named graph; expected a graph too")
    elif name in ALL_SCHEDULES:
        _check_no_weights(mapping, "a graph object" if name == "explicit" else name)
        return without(mapping, "weights", *({"graph", "allow_disconnected"} - changes.keys()))
    return mapping


def _check_no_weights(mapping: Mapping[str, Any], owner: str) -> None:
    if (rule := mapping.get("weights", "auto")) != "auto":
        wanted = "'topology.weights': 'auto', a named graph, or a matrix such as topologies.weights.lazy(graph)"
        raise KnobError("topology.weights", f"got {rule} for {owner}, which takes no weight rule; expected {wanted}")


def _change_schedule(old: dict[str, Any], given: Any) -> dict[str, Any]:
    changes = as_mapping(given)
    schedule = old | changes if changes.get("name", old["name"]) == old["name"] else changes
    if _takes(schedule, "inner"):
        schedule["inner"] = _change_schedule(old.get("inner", old), changes.get("inner", {}))
    return schedule


def _for_new_graph(kept: Mapping[str, Any]) -> dict[str, Any]:
    """Return the schedule for another graph. One that is a graph itself, such as base_k, gives way."""
    schedule: dict[str, Any] = kept["schedule"]
    return schedule if "graph" in kept else _with_innermost(schedule, STATIC)


def _innermost(schedule: dict[str, Any]) -> dict[str, Any]:
    return _innermost(schedule["inner"]) if _takes(schedule, "inner") else schedule


def _with_innermost(schedule: dict[str, Any], innermost: dict[str, Any]) -> dict[str, Any]:
    return schedule | {"inner": _with_innermost(schedule["inner"], innermost)} if "inner" in schedule else innermost


def _takes(schedule: Mapping[str, Any], parameter: str) -> bool:
    kind = ALL_SCHEDULES.get(_name(schedule))
    return kind is not None and any(f.name == parameter for f in fields(kind))


def _name(schedule: Mapping[str, Any]) -> str:
    name = schedule["name"]
    return name if isinstance(name, str) else name_of(name)
