"""Write the parts of a run as a configuration has them: plain dicts, lists, strings and numbers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import MISSING, asdict, fields, is_dataclass
from pathlib import Path
from typing import Any

from dsgd.algorithms import ALGORITHMS
from dsgd.declarations import declared
from dsgd.optim.learning_rates import WARMUP_PARAMETERS, Warmup
from dsgd.optim.lr_scaling import LrScaling
from dsgd.settings.early_stopping import EarlyStopping
from dsgd.settings.graph_objects import stored_graph
from dsgd.settings.length import COPIED
from dsgd.settings.parts import default_of
from dsgd.settings.registry import PARTS
from dsgd.settings.traits import FileTraits
from dsgd.settings.twins import twin_name
from dsgd.storage.first_defaults import FIRST_DEFAULTS
from topologies import GRAPHS, Explicit, Periodic, PostLocal, Topology, knobs_of
from topologies.custom_graph import CustomGraph
from topologies.schedules import topology_of


def describe_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration of a run with these fields."""
    task = settings["task"]
    config: dict[str, Any] = {
        "task": describe(task.data) | {"partition": describe(task.partition)},
        "model": describe(settings["model"]),
        "topology": describe_topology(settings["topology"]),
    }
    config |= {name: describe(value) for name, value in settings.items() if name not in config}
    config["twins"] = [(describe(t) if is_dataclass(t) else {}) | {"name": twin_name(t)} for t in settings["twins"]]
    if isinstance(name := config["algorithm"], str) and name in ALGORITHMS:
        parameters = parameter_defaults(ALGORITHMS[name])
        if _changed(f"algorithm.{name}", parameters):  # a stored name alone stands for the first defaults
            config["algorithm"] = {"name": name, **parameters}
    return config


def parameter_defaults(kind: type[Any]) -> dict[str, Any]:
    """Return today's defaults of a component's parameters, as a configuration has them."""
    defaults = {f.name: default_of(f) for f in fields(kind) if f.repr}
    return {name: describe(default) for name, default in defaults.items() if default is not MISSING}


def changed_knobs(graph: Any) -> dict[str, Any]:
    """Return the defaults of a graph's parameters that a configuration must spell out, since they have changed."""
    return _changed(f"graph.{graph}", knobs_of(graph)) if graph in GRAPHS else {}


def _changed(component: str, defaults: Mapping[str, Any]) -> dict[str, Any]:
    return {name: one for name, one in defaults.items() if FIRST_DEFAULTS.get(f"{component}.{name}", one) != one}


def describe(value: Any) -> Any:
    """Return a part as its name and parameters, and a list of parts as a list of these."""
    if isinstance(value, tuple | list):
        return [describe(item) for item in value]
    if isinstance(value, Mapping):
        return {name: describe(item) for name, item in value.items()}
    if isinstance(value, EarlyStopping | LrScaling):  # each is the only one of its kind, and in no table
        return asdict(value)
    if isinstance(value, Warmup) and is_dataclass(value.schedule):
        changed = (name for name in WARMUP_PARAMETERS if getattr(value, name) != getattr(Warmup, name))
        return describe(value.schedule) | {name: getattr(value, name) for name in changed}
    if not is_dataclass(value):
        return value
    shown = (f.name for f in fields(value) if f.repr)  # a user's arrays are identified by their hash
    return {"name": _name_of(value)} | {name: describe(getattr(value, name)) for name in shown}


def files_in(value: Any, downloaded: bool = False) -> Iterator[Path]:
    """Yield the user's files that a part names, or the parts inside it; or the `downloaded` files instead."""
    if value is None or type(value) in (bool, int, float, str):  # most are, and a sweep asks several times per run
        return
    # The method `files` of a run inside a part would name the files of its fields a second time.
    if not hasattr(value, COPIED):
        traits = declared(FileTraits, value)
        files = traits.downloaded_files if downloaded else traits.files
        yield from files() if callable(files) else ()  # a user's Dataset may have a list of that name
    if isinstance(value, tuple):
        for item in value:
            yield from files_in(item, downloaded)
    elif is_dataclass(value):
        for f in fields(value):
            yield from files_in(getattr(value, f.name), downloaded)


def describe_topology(schedule: Any) -> dict[str, Any]:
    """Return graph and weights beside the schedule's own parameters, as in a configuration."""
    if isinstance(schedule, Periodic | PostLocal):
        inner = describe_topology(schedule.inner)
        own = {f.name: getattr(schedule, f.name) for f in fields(schedule) if f.name != "inner"}
        return inner | {"schedule": {"name": _name_of(schedule), **own, "inner": inner["schedule"]}}
    n = schedule.n
    if not is_dataclass(type(schedule)):
        return {"n": n, "schedule": repr(schedule)}
    topology = topology_of(schedule)
    own = {f.name: describe(getattr(schedule, f.name)) for f in fields(schedule) if f.name not in ("topology", "n")}
    if isinstance(schedule, Explicit) and not schedule.annotations:
        del own["annotations"]
    described = {"name": _name_of(schedule)} | own
    return _describe_graph(topology) | {"n": n, "schedule": described}


def _describe_graph(topology: Topology | None) -> dict[str, Any]:
    if topology is None:
        return {}
    graph = {
        "name": topology.graph,
        **changed_knobs(str(topology.graph)),
        **dict(topology.knobs),
        "seed": topology.seed,
    }
    if isinstance(topology.graph, CustomGraph):
        graph = stored_graph(topology.graph) | {"seed": topology.seed}
    return {"graph": graph, "weights": topology.weights, "allow_disconnected": topology.allow_disconnected}


def _name_of(part: Any) -> str:
    """Return the name of a part in its table, or the class name of a user's own part."""
    return PARTS.get(type(part), type(part).__qualname__)
