"""Read the topology of a configuration: graph, weights and schedule give the mixing matrix W_t of each step."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from functools import partial
from typing import TYPE_CHECKING, Any

from dsgd.errors import dotted
from dsgd.settings.graph_objects import GRAPH_OBJECTS, default_schedule, is_stored_graph, node_count
from dsgd.settings.parts import built, knob_readers, named, plain
from dsgd.settings.problems import (
    REFUSALS,
    ConfigError,
    attempted,
    choice,
    collected,
    refuse,
    refuse_key,
    refused,
)
from topologies import GRAPHS, SCHEDULES, WEIGHTS, Static, Topology, knobs_of
from topologies.arguments import knob_of
from topologies.custom_graph import CustomGraph
from topologies.formats.files import FILE_KNOBS, GRAPH_FORMATS, MATRIX_FORMATS, check_ending, is_file_name
from topologies.networkx_graphs import NETWORKX_GRAPHS
from topologies.sizes import check_size

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from topologies import Schedule

DEFAULT = Topology("ring", 16)
BESIDE_GRAPH = ("graph", "n", "weights", "allow_disconnected")  # all other parameters are inside the graph


def read_topology(given: Any, path: str) -> Schedule:
    """Create the schedule from graph, weights and the schedule's own parameters."""
    knobs = dict(given) if isinstance(given, Mapping) else {"graph": given}
    schedule, at = knobs.pop("schedule", {}), dotted(path, "schedule")
    # A schedule may be named in the place of a graph, so that one sweep can list both.
    graph = knobs["graph"] if isinstance(knobs.get("graph"), Mapping) else {"name": knobs.get("graph")}
    if is_schedule_name(graph.get("name")):
        if not isinstance(schedule, Mapping) or "name" in schedule:
            refuse(at, f"got it beside {graph['name']}, which is a schedule too; expected one, or a graph as {path}")
        schedule = {**graph, **schedule}
        del knobs["graph"]
    ground = _graph if "topology" in _names(_innermost(schedule, at)) else _size
    values, problems = attempted({"ground": partial(ground, knobs, path)})
    # Replace an invalid graph by a valid one, so that errors in the schedule are found too.
    fixed = values.get("ground", {"topology": DEFAULT, "n": DEFAULT.n})
    values, more = attempted({"schedule": partial(_schedule, fixed, schedule, at)})
    if problems or more:
        raise ConfigError(*problems, *more)
    result: Schedule = values["schedule"]
    return result


def is_schedule_name(name: object) -> bool:
    """True for the name of a schedule. A graph of the same name comes first, unless it is one of `NETWORKX_GRAPHS`."""
    if not isinstance(name, str) or name not in SCHEDULES:
        return False
    return name not in GRAPHS or GRAPHS[name] in NETWORKX_GRAPHS


def _innermost(given: Any, path: str) -> type[Any]:
    """Return the class of the innermost schedule, which decides whether there is a graph."""
    name, knobs = named(SCHEDULES, "static", given, path)
    if "inner" in _names(SCHEDULES[name]):
        return _innermost(knobs.get("inner", {}), dotted(path, "inner"))
    return SCHEDULES[name]


def _schedule(ground: Mapping[str, Any], given: Any, path: str) -> Any:
    """Create a schedule on the topology, or of the size n, in `ground`, which may also create the static one."""
    name, knobs = named(SCHEDULES, "static", given, path)
    names = _names(SCHEDULES[name])
    inner = {"inner": knobs.get("inner", {})} if "inner" in names else {}
    fixed = {key: value for key, value in ground.items() if key in names}
    schedule = built(SCHEDULES[name], knobs | inner, path, {"inner": partial(_schedule, ground)}, fixed)
    return ground["static"]() if type(schedule) is Static and "static" in ground else schedule


def _graph(given: Mapping[str, Any], path: str) -> dict[str, Any]:
    """Read the topology: a named graph, a graph file or a graph object, its parameters, and the weights."""
    beside = {key: value for key, value in given.items() if key != "graph"}
    elsewhere = ("graph", "knobs", "seed", *(() if "n" in beside else ("n",)))
    values = collected(
        {
            "graph": partial(_graph_and_knobs, given.get("graph", {}), dotted(path, "graph")),
            "beside": lambda: collected(
                knob_readers(Topology, beside, path, {"weights": _rule}, elsewhere, ("graph", "schedule"))
            ),
        }
    )
    topology = _topology(path, **values["graph"], **values["beside"])
    has_defaults = topology.weights == DEFAULT.weights and not topology.allow_disconnected
    if has_defaults and isinstance(given.get("graph"), GRAPH_OBJECTS):
        return {"topology": topology, "static": partial(_default_schedule, given["graph"], path)}
    return {"topology": topology}


def _default_schedule(graph: Any, path: str) -> Schedule:
    try:
        return default_schedule(graph)
    except REFUSALS as error:
        raise blame_topology(error, path) from None


def _topology(path: str, **values: Any) -> Topology:
    """Create the topology. The default n is that of the file or the graph object, if there is one."""
    if isinstance(values["graph"], GRAPH_OBJECTS):
        values.setdefault("n", node_count(values["graph"]))
    try:
        if "n" not in values and is_file_name(values["graph"]):
            return Topology.from_file(values["graph"], **{k: v for k, v in values.items() if k != "graph"})
        values.setdefault("n", DEFAULT.n)
        return Topology(**values)
    except REFUSALS as error:
        raise blame_topology(error, path) from None


def _graph_and_knobs(given: Any, path: str) -> dict[str, Any]:
    own = dict(given) if isinstance(given, Mapping) else {"name": given}
    name, seed = own.pop("name", DEFAULT.graph), own.pop("seed", 0)
    known: tuple[str, ...] = ()
    if is_stored_graph(given):
        name, own = built(CustomGraph, own, path), {}
    elif is_file_name(name):
        known = tuple(FILE_KNOBS)
        own = {key: value for key, value in own.items() if key not in known or value != FILE_KNOBS[key][0]}
    elif not isinstance(name, GRAPH_OBJECTS):
        name = _choice(GRAPHS, GRAPH_FORMATS, name, path)
        known = (*knobs_of(name), "seed")
    read = _file_knob if is_file_name(name) else _number
    knobs = {key: partial(read, known, value, dotted(path, str(key))) for key, value in own.items()}
    return collected(
        {
            "graph": lambda: name,
            "seed": partial(plain, int, seed, dotted(path, "seed")),
            "knobs": lambda: tuple(collected(knobs).items()),
        }
    )


def _number(known: Sequence[str], given: Any, path: str) -> Any:
    if path.rpartition(".")[2] not in known:
        refuse_key(path, known)
    return plain(int | float, given, path)


def _file_knob(known: Sequence[str], given: Any, path: str) -> str:
    if (key := path.rpartition(".")[2]) not in known:
        refuse_key(path, known)
    return choice(FILE_KNOBS[key], given, path)


def _rule(given: Any, path: str) -> str:
    if is_file_name(given):
        return str(given)
    return _choice(WEIGHTS, MATRIX_FORMATS, given, path)


def _choice(known: Collection[str], formats: Collection[str], given: Any, path: str) -> str:
    """Return `given` if it is a known name. For an unreadable file, name the formats that can be read."""
    if isinstance(given, str) and given not in known:
        try:
            check_ending(given, formats)
        except ValueError as error:
            refuse(path, str(error))
    return choice(known, given, path, f"a file that ends in {', '.join(formats)}")


def blame_topology(error: BaseException, path: str) -> ConfigError:
    """Turn a topology's error into a ConfigError at the key that it names."""
    knob = knob_of(error)
    return refused(error, path if not knob or knob in BESIDE_GRAPH else dotted(path, "graph"))


def _size(given: Mapping[str, Any], path: str) -> dict[str, Any]:
    """Read the number of nodes alone, for a schedule with its own graph."""
    misplaced: dict[str, Callable[[], Any]] = {
        key: partial(refuse, dotted(path, key), "given, but the schedule has a graph of its own; leave it out")
        if key in _names(Topology)
        else partial(refuse_key, dotted(path, key), ("n", "schedule"))
        for key in given
        if key != "n"
    }
    n = partial(_possible_size, given.get("n", DEFAULT.n), path)
    return {"n": collected(misplaced | {"n": n})["n"]}


def _possible_size(given: Any, path: str) -> int:
    n: int = plain(int, given, dotted(path, "n"))
    try:
        check_size("a schedule", n)
    except ValueError as error:
        raise blame_topology(error, path) from None
    return n


def _names(kind: type[Any]) -> tuple[str, ...]:
    return tuple(knob.name for knob in fields(kind))
