"""Change the graph, n, the weight rule or the schedule of a topology, and keep the other three."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import fields
from typing import Any

from dsgd.errors import KnobError, UserError, bad_value
from dsgd.settings.description import describe_topology
from dsgd.settings.graph_objects import GRAPH_OBJECTS, is_stored_graph, node_count, stored_graph
from dsgd.settings.named_topology import BESIDE_GRAPH, DEFAULT, is_schedule_name, read_topology
from dsgd.settings.parameters import as_mapping, change_part, mapping_of, parameters_of, without
from dsgd.settings.parts import PLAIN, built
from dsgd.settings.problems import refuse_key
from dsgd.settings.registry import name_of
from dsgd.settings.run_fields import sized_schedule
from topologies import SCHEDULES, Explicit, Schedule, Static, Topology
from topologies.custom_graph import CustomGraph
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
        if isinstance(topology.graph, CustomGraph):
            mapping["graph"] = topology.graph
        elif topology.seed:
            mapping["graph"]["seed"] = topology.seed
    return mapping | {"n": schedule.n, "schedule": own}


def states_n(settings: Mapping[str, Any]) -> bool:
    """Return True if settings, which may have dotted keys, give n or a graph that brings its own."""
    if settings.get("topology.n", settings.get("n")):
        return True
    for key in ("topology", "topology.graph", "topology.graph.name"):
        topology = as_mapping(settings.get(key), "graph")
        graph = as_mapping(topology.get("graph")).get("name")
        if topology.get("n") is not None or not isinstance(graph, PLAIN) or is_file_name(graph):
            return True
    return False


def change_topology(old: Schedule | None, given: Mapping[str, Any]) -> Any:
    """Return what `Run` takes for the topology `old` with the given keys."""
    changes = dict(given)
    kept = {"schedule": STATIC} if old is None else topology_mapping(old)
    graph = changes.get("graph")
    if isinstance(graph, (*PLAIN, *GRAPH_OBJECTS)):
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
        wanted = "a graph, or 'topology.schedule': 'static'"
        raise KnobError("topology.schedule", f"got {_name(schedule)} for a mixing matrix; expected {wanted}")
    _check_no_weights(changes, "a mixing matrix")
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
    elif isinstance(graph.get("name"), GRAPH_OBJECTS):
        schedule = _for_new_graph(kept)
        kept = kept | {"n": node_count(graph["name"])}
    elif graph:
        old_graph = as_mapping(kept.get("graph", {}))
        if isinstance(old_graph.get("name"), CustomGraph) and "name" not in graph:
            refuse_key(f"topology.graph.{min(graph)}", ())
        changes["graph"] = change_part(kept.get("graph"), graph, "topology.graph")
        if "name" in graph:
            schedule = _for_new_graph(kept)
        if is_file_name(graph.get("name", old_graph.get("name"))):
            kept = without(kept, "n")
    schedule = _change_schedule(schedule, changes.get("schedule", {}))
    mapping = with_explicit_graph(kept, kept | changes | {"schedule": schedule})

    innermost = _innermost(mapping["schedule"])
    name = _name(innermost)
    if not isinstance(innermost["name"], str):
        raise KnobError("topology", f"got a change of the custom schedule {name}; expected a new schedule object")
    keeps_matrix = name == "explicit" and "schedule" not in changes
    uses_object = _takes(innermost, "topology") and isinstance(mapping.get("graph"), GRAPH_OBJECTS)
    if (keeps_matrix or uses_object) and mapping["n"] != kept["n"]:
        raise bad_value("n", mapping["n"], f"{kept['n']}, the nodes of the run's graph object, or another topology too")
    if _takes(innermost, "topology"):
        if "graph" not in mapping:
            raise KnobError("topology.schedule", f"got {name} for a run without a graph; expected a graph too")
    elif name in SCHEDULES:
        _check_no_weights(mapping, name)
        return without(mapping, "weights", *({"graph", "allow_disconnected"} - changes.keys()))
    return mapping


def with_explicit_graph(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any]:
    """Give a changed topology the graph of the `old` schedule `explicit`, if its weights or its schedule need one."""
    explicit = _innermost(old.get("schedule"))
    if explicit["name"] != "explicit" or "graph" in new:
        return dict(new)
    schedule = new.get("schedule")
    if _innermost(schedule) == explicit:
        if new.get("weights", "auto") == "auto" and not new.get("allow_disconnected"):
            return without(new, "weights", "allow_disconnected")
        schedule = _with_innermost(as_mapping(schedule), STATIC)
    elif not _takes(_innermost(schedule), "topology"):
        return dict(new)

    entries = without(explicit, "name") | {"n": old.get("n", DEFAULT.n)}
    graph = built(Explicit, entries, "topology.schedule").graph()
    if graph is None:
        _check_no_weights(new, "a mixing matrix")
        if _innermost(new.get("schedule")) == explicit:
            return dict(new)
        raise KnobError("topology.schedule", "got a new one in place of a mixing matrix; expected topology.graph too")
    return {**new, "graph": graph, "schedule": schedule}


def overridden_topology(old: Any, new: Any) -> Any:
    """Return `with_explicit_graph` in plain values, for a configuration before and after overrides."""
    if not (isinstance(old, Mapping) and isinstance(new, Mapping)) or old == new:
        return new
    topology = with_explicit_graph(old, new)
    if isinstance(topology.get("graph"), CustomGraph):
        topology["graph"] = stored_graph(topology["graph"])
    return topology


def with_comparable_graphs(configs: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Spell `explicit` as a graph with the weights `auto`, if another configuration has a graph in that form."""
    topologies = [as_mapping(config.get("topology"), "graph") for config in configs]
    if not any(is_stored_graph(topology.get("graph")) for topology in topologies):
        return [*configs]
    comparable = [*configs]
    for place, topology in enumerate(topologies):
        if _innermost(topology.get("schedule"))["name"] == "explicit":
            static = topology | {"schedule": _with_innermost(as_mapping(topology["schedule"]), STATIC)}
            with suppress(UserError):  # a mixing matrix stays
                schedule = read_topology(overridden_topology(topology, static), "topology")
                comparable[place] = configs[place] | {"topology": describe_topology(schedule)}
    return comparable


def _check_no_weights(mapping: Mapping[str, Any], owner: str) -> None:
    if (rule := mapping.get("weights", "auto")) != "auto":
        wanted = "'topology.weights': 'auto', or a graph"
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


def _innermost(given: Any) -> dict[str, Any]:
    schedule = STATIC | as_mapping(given or {})
    return _innermost(schedule.get("inner")) if _takes(schedule, "inner") else schedule


def _with_innermost(schedule: dict[str, Any], innermost: dict[str, Any]) -> dict[str, Any]:
    return schedule | {"inner": _with_innermost(schedule["inner"], innermost)} if "inner" in schedule else innermost


def _takes(schedule: Mapping[str, Any], parameter: str) -> bool:
    kind = SCHEDULES.get(_name(schedule))
    return kind is not None and any(f.name == parameter for f in fields(kind))


def _name(schedule: Mapping[str, Any]) -> str:
    name = schedule["name"]
    return name if isinstance(name, str) else name_of(name)
