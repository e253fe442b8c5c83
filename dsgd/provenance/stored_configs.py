"""Complete a stored configuration with the settings and parameters that it lacks, by their first defaults.

A first default is what dsgd did before the key existed. Only custom components are completed by their present defaults.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from functools import cache
from typing import Any, get_args, get_type_hints

from dsgd.data import PARTITIONS
from dsgd.optim.lr_scaling import LrScaling
from dsgd.settings.description import changed_knobs, describe_settings, parameter_defaults
from dsgd.settings.early_stopping import EarlyStopping
from dsgd.settings.length import USUAL_INTERVAL, rounded_up
from dsgd.settings.parameters import without
from dsgd.settings.parts import default_of
from dsgd.settings.registry import KINDS, OURS, PARTS, TABLES
from dsgd.settings.run_fields import LISTS
from dsgd.settings.spec import RunSpec
from dsgd.settings.twins import ALL_TWINS, MAY_HAVE_ONE_OPTIMIZER
from dsgd.storage.first_defaults import FIRST_DEFAULTS, FIRST_SETTINGS, REMOVED
from dsgd.storage.run_folder import jsonable
from dsgd.storage.safe_yaml import flat
from dsgd.storage.stored_evaluation import with_current_evaluation
from topologies import GRAPHS, SCHEDULES, Periodic, PostLocal, knobs_of

Table = Mapping[str, Any]  # classes by name
Defaults = Mapping[str, Any]  # by the keys of `FIRST_DEFAULTS`

DEFAULT_RATE = "learning_rate.lr"  # the key of the default for all optimizers; None where each has its own
BESIDE_SCHEDULE = ("topology", "n")  # its fields that a configuration has one level higher
WITHOUT_TABLE: dict[str, type] = {"early_stopping": EarlyStopping, "lr_scaling": LrScaling}
# The beginning of the keys of each built-in class's parameters
RECORDED_AS = {part: name for name, part in WITHOUT_TABLE.items()} | {
    part: f"{kind}.{name}"
    for kind in KINDS
    for name, part in KINDS[kind].table.items()
    if part in PARTS and part.__module__.startswith(OURS)
}


def present_defaults() -> dict[str, Any]:
    """Return today's default of each setting and of each built-in parameter."""
    defaults = describe_settings({f.name: default_of(f) for f in fields(RunSpec)})
    defaults[DEFAULT_RATE] = None
    for kind, key in RECORDED_AS.items():
        defaults |= {f"{key}.{name}": value for name, value in parameter_defaults(kind).items()}
    for graph in GRAPHS:
        if GRAPHS[graph].__module__.startswith(OURS):
            defaults |= {f"graph.{graph}.{name}": value for name, value in knobs_of(graph).items()}
    return dict(jsonable(defaults))


@cache
def changed_defaults() -> dict[str, Any]:
    """Return those of today's defaults that differ from the first ones. A new folder records them."""
    return {key: value for key, value in present_defaults().items() if FIRST_DEFAULTS.get(key, value) != value}


def completed(config: Mapping[str, Any], defaults: Defaults = FIRST_DEFAULTS) -> dict[str, Any]:
    """Return a run's configuration with all settings, in which each registered part has all its parameters."""
    settings = with_effective_values(
        {**config} | {name: defaults[name] for name in FIRST_SETTINGS if name not in config}
    )
    found = {name: completed_setting(name, value, defaults) for name, value in settings.items()}
    word = settings["algorithm"]
    if isinstance(word, str) and found["algorithm"] == completed_setting("algorithm", word, changed_defaults()):
        found["algorithm"] = word  # it still means the same, and a run keeps the word `dsgd` only in this form
    return found


def with_effective_values(settings: dict[str, Any]) -> dict[str, Any]:
    """Return settings whose switches are on unless they have an effect, so that equal runs have equal settings."""
    settings = with_current_evaluation(settings)
    twins = settings["twins"] if isinstance(settings["twins"], list | tuple) else [settings["twins"]]
    names = [twin.get("name") if isinstance(twin, Mapping) else twin for twin in twins]
    if not any(ALL_TWINS.get(str(name)) in MAY_HAVE_ONE_OPTIMIZER for name in names):
        settings = settings | {"fair_twins": True}
    if not _may_count_inside_rounds(settings):
        settings = settings | {"whole_rounds": True}
    return settings


def _may_count_inside_rounds(settings: Mapping[str, Any]) -> bool:
    """Return False if a configuration shows that `whole_rounds` changes no step count."""
    if settings["rounds"] is not None:
        return False
    schedule = flat({"topology": settings["topology"]}).get("topology.schedule.name")
    local_steps = settings["local_steps"]
    if SCHEDULES.get(str(schedule)) in (Periodic, PostLocal) or not isinstance(local_steps, int):
        return True
    if settings["steps"] is None or local_steps <= 1:
        return local_steps > 1
    rounded = rounded_up(USUAL_INTERVAL, local_steps)
    return rounded != USUAL_INTERVAL and settings["measure_every"] in (USUAL_INTERVAL, rounded)


def completed_setting(name: str, stored: Any, defaults: Defaults = FIRST_DEFAULTS) -> Any:
    """Return the value of one key of a configuration with the parameters that it lacks."""
    if name == "algorithm" and isinstance(stored, str):
        stored = {"name": stored}
    if name == "task" and isinstance(stored, dict):
        data = completed_part(without(stored, "partition"), KINDS[name].table, defaults)
        partition = stored.get("partition", defaults[name]["partition"])
        return data | {"partition": completed_part(partition, PARTITIONS, defaults)}
    if name == "topology" and isinstance(stored, dict):
        return _completed_topology(stored, defaults)
    if name in WITHOUT_TABLE and isinstance(stored, dict):
        return _with_parameters(stored, WITHOUT_TABLE[name], defaults)
    if name == "learning_rate" and isinstance(stored, dict) and stored.get("interval", "") is None:
        stored = stored | {"interval": "step"}  # a run that has been trained
    if name == "twins":
        return completed_part(stored, ALL_TWINS, defaults)
    kind = KINDS.get(LISTS.get(name, name))
    return completed_part(stored, kind.table, defaults) if kind else stored


def _completed_topology(stored: dict[str, Any], defaults: Defaults) -> dict[str, Any]:
    has_graph = "graph" in stored or "weights" in stored  # some schedules bring their own
    topology = defaults["topology"] | stored if has_graph else dict(stored)
    if "schedule" in topology:
        topology["schedule"] = completed_part(topology["schedule"], SCHEDULES, defaults)
    if isinstance(graph := topology.get("graph"), dict):
        name = str(graph.get("name"))
        topology["graph"] = {knob: defaults[f"graph.{name}.{knob}"] for knob in changed_knobs(name)} | graph
    return topology


def completed_part(stored: Any, table: Table, defaults: Defaults = FIRST_DEFAULTS) -> Any:
    """Return a part, or a list of parts, with the defaults that it lacks. What `table` does not know stays as it is."""
    if isinstance(stored, list):
        return [completed_part(item, table, defaults) for item in stored]
    kind: Any = table.get(str(stored.get("name"))) if isinstance(stored, dict) else None
    if not (isinstance(kind, type) and is_dataclass(kind)):
        return stored
    if kind in RECORDED_AS:
        stored = without(stored, *REMOVED)
    if stored.keys() - {"name", *(f.name for f in fields(kind) if f.repr)}:  # a user's part with a registered name
        return stored
    return _with_parameters(stored, kind, defaults, BESIDE_SCHEDULE if table is SCHEDULES else ())


def _with_parameters(stored: Any, kind: type, defaults: Defaults, elsewhere: tuple[str, ...] = ()) -> dict[str, Any]:
    found = dict(stored)
    for name, present in parameter_defaults(kind).items():
        if name not in (*stored, *elsewhere):
            found[name] = jsonable(defaults.get(f"{RECORDED_AS.get(kind)}.{name}", present))
    for name, value in found.items():
        if isinstance(value, dict | list):
            found[name] = completed_part(value, _table_of(_hints(kind).get(name)), defaults)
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
