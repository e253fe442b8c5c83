"""Complete a stored configuration with the parameters that its parts have gained since it was written.

A new parameter's default is what its part did without it. So the defaults in the registry say what the stored run had.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import MISSING, fields, is_dataclass
from functools import cache
from typing import Any, cast, get_args, get_type_hints

from dsgd.data import PARTITIONS
from dsgd.storage.run_folder import jsonable
from dsgd.training.settings.description import describe
from dsgd.training.settings.registry import KINDS, PARTS, TABLES
from dsgd.training.settings.run_fields import LISTS
from dsgd.training.settings.twins import ALL_TWINS
from topologies import ALL_SCHEDULES

Table = Mapping[str, Any]  # classes by name

BESIDE_SCHEDULE = ("topology", "n")  # its fields that a configuration has one level higher


def completed(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's configuration in which each registered part has all its parameters."""
    tables: dict[str, Table] = {name: kind.table for name, kind in KINDS.items()}
    tables |= {name: KINDS[kind].table for name, kind in LISTS.items()} | {"twins": ALL_TWINS}
    found = {name: completed_part(value, tables.get(name, {})) for name, value in config.items()}
    if isinstance(task := config.get("task"), dict) and "partition" in task:
        data = completed_part({name: value for name, value in task.items() if name != "partition"}, tables["task"])
        found["task"] = data | {"partition": completed_part(task["partition"], PARTITIONS)}
    if isinstance(topology := config.get("topology"), dict) and "schedule" in topology:
        found["topology"] = topology | {"schedule": completed_part(topology["schedule"], ALL_SCHEDULES)}
    return found


def completed_part(stored: Any, table: Table) -> Any:
    """Return a part, or a list of parts, with the defaults that it lacks. What `table` does not know stays as it is."""
    if isinstance(stored, list):
        return [completed_part(item, table) for item in stored]
    kind: Any = table.get(str(stored.get("name"))) if isinstance(stored, dict) else None
    if not (isinstance(kind, type) and is_dataclass(kind)):
        return stored
    parameters = {
        f.name: f for f in fields(kind) if f.repr and not (table is ALL_SCHEDULES and f.name in BESIDE_SCHEDULE)
    }
    if stored.keys() - {"name", *parameters}:  # a user's function or class with the name of a registered part
        return stored
    found = dict(stored)
    for name, f in parameters.items():
        if isinstance(stored.get(name), dict | list):
            found[name] = completed_part(stored[name], _table_of(_hints(cast("type", kind))[name]))
        elif name not in stored:
            default = f.default if f.default_factory is MISSING else f.default_factory()
            found |= {} if default is MISSING else {name: jsonable(describe(default))}
    return found


@cache
def _hints(kind: type) -> dict[str, Any]:
    return get_type_hints(kind)


def _table_of(hint: Any) -> Table:
    """Return the parts that a parameter of this type can hold, also in a tuple or a union."""
    if hint in TABLES:
        return TABLES[hint]
    if hint in PARTS:
        return {PARTS[hint]: hint}
    inner = (one for one in get_args(hint) if not isinstance(one, list))  # a Callable has its arguments in a list
    return {name: kind for one in inner for name, kind in _table_of(one).items()}
