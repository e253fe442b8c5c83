"""Write the settings in which a run differs from the defaults, as the keywords of a short Python call."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import is_dataclass
from functools import partial
from typing import Any

from dsgd.data.adapters.custom import Own as OwnData
from dsgd.metrics.module_function import ModuleFunction
from dsgd.optim.learning_rates import without_warmup
from dsgd.settings.changed_run import chosen_fields, rate_and_warmup
from dsgd.settings.changed_topology import STATIC, topology_mapping
from dsgd.settings.length import counts_interval
from dsgd.settings.optimizer_rate import default_rate
from dsgd.settings.parameters import is_default, mapping_of, parameters_of, without
from dsgd.settings.parts import PLAIN
from dsgd.settings.task_defaults import left_to_task, task_defaults
from dsgd.settings.user_arguments import BoundData
from topologies.custom_graph import CustomGraph

MOST_ITEMS = 12  # of a list
USUAL = {"task": "'digits'", "topology": "'ring'", "n": "16", "learning_rate": "'constant'"}


def short_settings(run: Any) -> dict[str, str]:
    """Return the Python source of each keyword that differs from its default. This loads no data.

    An object that has no short source, such as a graph or a built module, is named in angle brackets.
    """
    keywords: dict[str, Any] = {}
    of_task = task_defaults(run.task)
    for name, value in without(chosen_fields(run), *of_task.keys() & left_to_task(run)).items():
        declaration = run.__dataclass_fields__[name]
        depends_on_length = name in ("measure_every", "metrics") and counts_interval(run)
        has_other_default = depends_on_length or name in (*of_task, "learning_rate")
        if not declaration.repr or (is_default(value, declaration) and not has_other_default):
            continue
        if name == "task":
            keywords[name] = mapping_of(value.data)
            if isinstance(value.data, BoundData):
                keywords[name] |= value.data.arguments
            if _source(value.partition) != "'iid'":
                keywords[name]["partition"] = value.partition
        elif name == "topology":
            keywords |= {name: _topology(value), "n": value.n}
        elif name == "learning_rate":
            schedule = mapping_of(without_warmup(value)) | rate_and_warmup(value)
            keywords[name] = without(schedule, "lr")
            if "lr" in schedule and str(schedule["lr"]) != str(default_rate(run.optimizer)):
                keywords["lr"] = schedule["lr"]
        else:
            keywords[name] = value
    sources = {name: _source(value) for name, value in keywords.items()}
    return {name: source for name, source in sources.items() if source != USUAL.get(name)}


def _topology(schedule: Any) -> Any:
    mapping = without(topology_mapping(schedule), "n")
    if mapping["schedule"] == STATIC:
        del mapping["schedule"]
    first, *others = mapping.values()
    is_bare = isinstance(first, CustomGraph) or len(first) == 1 or first["name"] == "explicit"
    return first if is_bare and not others else mapping


def _source(value: Any) -> str:
    if isinstance(value, CustomGraph):
        return f"<{value}>"
    if isinstance(value, Mapping):
        if value.get("name") == "explicit" and "rows" in value:
            edges = {frozenset(pair) for pair in zip(value["rows"], value["columns"], strict=True)}
            return f"<graph of {sum(len(edge) == 2 for edge in edges)} edges>"
        if value.keys() == {"name"}:
            return _source(value["name"])
        return "{" + ", ".join(f"{key!r}: {_source(item)}" for key, item in value.items()) + "}"
    if isinstance(value, tuple | list):
        return f"[{', '.join(map(_source, value))}]" if len(value) <= MOST_ITEMS else f"<{len(value)} values>"
    if isinstance(value, PLAIN) or getattr(value, "shape", None) == ():
        return repr(value) if isinstance(value, str) else str(value)
    if isinstance(value, partial):
        return _call("partial", (value.func, *value.args), value.keywords)
    if not is_dataclass(type(value)):
        return getattr(value, "__name__", f"<{type(value).__name__}>")
    if isinstance(value, OwnData):
        return value.of if isinstance(value, BoundData) else "<custom data>"
    if (mapping := mapping_of(value)).get("name") is not value:
        return _source(mapping)
    parameters = parameters_of(value)
    if "sha256" in parameters:  # a user's function, behind its name and digest
        name = str(next(iter(parameters.values())))
        return name if isinstance(value, ModuleFunction) else f"<{name}>"
    return _call(type(value).__name__, (), parameters)


def _call(function: str, values: tuple[Any, ...], keywords: Mapping[str, Any]) -> str:
    arguments = [*map(_source, values), *(f"{name}={_source(value)}" for name, value in keywords.items())]
    return f"{function}({', '.join(arguments)})"
