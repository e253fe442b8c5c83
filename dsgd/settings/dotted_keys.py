"""Set a dotted key, such as `task.partition.alpha`, in nested settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dsgd.errors import InputError
from dsgd.settings.named_topology import is_schedule_name

BARE = {"topology": "graph"}  # the key that a bare string sets, where it is not name


def with_value(node: Mapping[str, Any], keys: list[str], value: Any, above: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return a copy with the value at a path. A name or an object on the way becomes {name: ...}."""
    key, *rest = keys
    if not rest:
        return {**node, key: value}
    inner = mapping_at(node.get(key), (*above, key), rest)
    return {**node, key: with_value(inner, rest, value, (*above, key))}


def mapping_at(value: Any, path: tuple[str, ...], rest: list[str]) -> Mapping[str, Any]:
    """Return `value` as a mapping that can hold the keys in `rest`."""
    if (*path, *rest) in (("topology", "graph"), ("topology", "graph", "name")):
        if is_schedule_name(value):
            return {"schedule": value}
        # Under `graph`, a schedule's name leaves open whether the new graph replaces the schedule or is used by it.
        graph = value.get("graph") if isinstance(value, Mapping) else None
        if is_schedule_name(name := graph.get("name") if isinstance(graph, Mapping) else graph):
            wanted = f"topology=GRAPH, with topology.schedule={name} to keep the schedule"
            raise InputError(f"topology.graph: got it after the schedule {name}; expected {wanted}")
    if path == ("learning_rate",) and type(value) in (int, float):
        return {"lr": value}
    if not isinstance(value, Mapping | list | tuple | int | float):
        return {} if value is None else {BARE.get(".".join(path), "name"): value}
    if not isinstance(value, Mapping):
        here = ".".join(path)
        example = f", with {{name: ..., {rest[-1]}: ...}} in its list" if _holds_parts(value) else ""
        raise InputError(f"{'.'.join((*path, *rest))}: {here} is not a mapping; give {here} as a whole{example}")
    return value


def _holds_parts(value: Any) -> bool:
    return isinstance(value, list) and any(isinstance(one, str | Mapping) for one in value)
