"""Compute the arguments of a run that has some new settings, and keeps all others of an old run."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields, is_dataclass, replace
from inspect import signature
from numbers import Real
from typing import Any

from dsgd.data import PARTITIONS, Iid
from dsgd.data.adapters.custom import Own
from dsgd.data.returned import is_data_mapping
from dsgd.data_arrays.representatives import source_of
from dsgd.errors import KnobError
from dsgd.learning_task.task import TASKS, Task
from dsgd.metrics.module_function import ModuleFunction
from dsgd.optim.learning_rates import (
    WARMUP_LENGTHS,
    WARMUP_PARAMETERS,
    Cosine,
    Multistep,
    Warmup,
    added_parameters,
    without_warmup,
)
from dsgd.optim.torch_scheduler import OwnScheduler
from dsgd.settings.changed_topology import change_topology
from dsgd.settings.dotted_keys import with_value
from dsgd.settings.length import ALTERNATIVES, COPIED, counts_interval
from dsgd.settings.optimizer_rate import chosen_schedule, lacks_rate, with_optimizers_rate
from dsgd.settings.parameters import as_mapping, change_part, parameters_of, without
from dsgd.settings.parts import PLAIN, part
from dsgd.settings.registry import KINDS, name_of
from dsgd.settings.run_fields import LISTS, default_metrics, read_fields, read_task, with_short_form
from dsgd.settings.task_defaults import left_to_task, task_defaults
from dsgd.settings.user_arguments import BoundData
from dsgd.settings.user_objects import object_name, plain_containers, with_user_objects
from topologies.arguments import about

COMPONENTS = {*KINDS, "early_stopping", "lr_scaling"} - {"task", "learning_rate"}
OUTLASTING = {"task": ("partition",), "learning_rate": ("lr", *WARMUP_PARAMETERS)}  # keys that another name keeps


def derived_arguments(run: Any, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return all arguments of the new run, with objects in place of names."""
    # Sorted, since the order of a torch optimizer's options is part of the digest.
    changes = changed_arguments(run, dict(sorted(settings.items())))
    changes = read_fields(type(run), with_user_objects(changes))

    kept = chosen_fields(run)
    if "task" in changes and task_defaults(changes["task"]) != task_defaults(run.task):
        kept = without(kept, *left_to_task(run))
    for lengths in ALTERNATIVES:
        count = lengths[0]
        if any(changes.get(name) is not None for name in lengths):
            kept = without(kept, *lengths)
        elif any(name in changes and kept.get(name) is not None for name in lengths):
            kept[count] = getattr(run, count)  # without its budget a run keeps the steps that this came to
    return kept | changes


def chosen_fields(run: Any) -> dict[str, Any]:
    """Return the fields of a run without those that it has filled in itself. This loads no data."""
    filled = vars(run).get(COPIED, ())
    chosen = {f.name: getattr(run, f.name) for f in fields(run) if f.init and f.name not in filled}
    chosen["learning_rate"] = chosen_schedule(run)
    functions = tuple(metric for metric in run.metrics if isinstance(metric, ModuleFunction))
    if functions and COPIED in vars(run):
        defaults = default_metrics(type(run), run.task, counts_interval(run))
        if run.metrics == (*defaults, *functions):
            chosen["metrics"] = functions
    return chosen


def changed_arguments(run: Any, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of `Run` that keywords and dotted keys touch, completed from `run` unless it is None."""
    given = _without_dots(settings)
    for name in sorted(COMPONENTS & given.keys()):
        given[name] = change_part(getattr(run, name, None), given[name], name)
    if "task" in given:
        given["task"] = _change_task(run.task if run else None, given["task"])

    if "topology" in given:
        given["topology"] = as_mapping(given["topology"], "graph")
    given = with_short_form(given, "n", "topology", "graph")
    if "topology" in given:
        given["topology"] = change_topology(run.topology if run else None, given["topology"])

    given = dict(with_optimizers_rate(given))
    if "learning_rate" in given:
        given["learning_rate"] = as_mapping(given["learning_rate"])
    given = with_short_form(given, "lr", "learning_rate", "name")
    if "learning_rate" in given:
        given |= _change_learning_rate(chosen_schedule(run) if run else None, given["learning_rate"])
    return given


def _without_dots(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Put the values of dotted keys into the mappings of their components."""
    given = {name: plain_containers(value) for name, value in without(settings, "task").items() if "." not in name}
    paths = sorted((name for name in settings if "." in name), key=len)
    if isinstance(given.get("learning_rate"), Real):
        given["learning_rate"] = {"lr": given["learning_rate"]}
    if "task" in settings:
        task = settings["task"]
        if isinstance(task, type) and hasattr(task, "load"):
            raise KnobError("task", f"got the class {task.__name__}; expected an object, such as {task.__name__}()")
        if not is_whole_task(task):
            task = dict(task) if isinstance(task, Mapping) and not is_data_mapping(task) else {"name": task}
        elif any(path.startswith("task.") for path in paths):
            task = {"name": task.data, "partition": task.partition}
        given["task"] = task
    for path in paths:
        head = path.partition(".")[0]
        is_one_of_list = head in LISTS and (head in given or f"{head}.name" in paths)
        if head not in (*COMPONENTS, "task", "topology", "learning_rate") and not is_one_of_list:
            raise KnobError(path, f"got a parameter of {head}; expected {head} as a whole")
        given = with_value(given, path.split("."), plain_containers(settings[path]))
    return given


def is_whole_task(given: Any) -> bool:
    """Return True for a `Task` or a custom task, which has its own partition."""
    return hasattr(given, "partition") and not hasattr(given, "__getitem__")


def _change_task(old: Task | None, given: Any) -> Any:
    if is_whole_task(given):
        return given
    partition = change_part(old.partition if old else None, given.get("partition", {}), "task.partition")
    data = _change_data(old.data if old else "digits", without(given, "partition"))
    if not isinstance(data, Mapping):
        task: Any = Task(data, part(PARTITIONS, "iid", plain_containers(partition), "task.partition"))
    else:
        task = {**data, "partition": partition}
        if isinstance(name := data["name"], str):
            with_user_objects({"task": name})  # which refuses FILE.py:NAME
    if old is None:
        return task

    task = with_user_objects({"task": task})["task"]
    if isinstance(task, Mapping):
        task = read_task(task, "task")
    if not is_dataclass(old):
        raise KnobError("task", f"got a change of the custom task {name_of(old)}; expected a new task object")
    has_clients = isinstance(task.data, Own) and task.data is not old.data and task.data.load().train.owners is not None
    if has_clients and "partition" not in given and not isinstance(task.partition, Iid):
        name = name_of(task.partition)
        wanted = f"dsgd.Task(data) to keep each client's own, or 'task.partition': {name!r} too to split them anew"
        raise KnobError("task", f"got clients, whose data the run's partition {name} pools; expected {wanted}")
    return replace(old, data=task.data, partition=task.partition)


def _change_data(old: Any, changes: dict[str, Any]) -> Any:
    name = changes.get("name", "")
    if not isinstance(name, str) and (not hasattr(name, "load") or "reader" in changes):
        is_same_function = isinstance(old, BoundData) and callable(name) and object_name(name) == old.of
        return old.arguments | changes if is_same_function else changes
    # Data that are made of others, as by label noise, are made of the run's.
    is_derived = isinstance(name, str) and name in TASKS and "source" in signature(TASKS[name]).parameters
    if is_derived and not isinstance(old, str):
        changes = _derived_changes(old, changes)
    data = change_part(old, changes, "task")
    return {"name": data} if isinstance(data, str) else data


def _derived_changes(old: Any, changes: dict[str, Any]) -> dict[str, Any]:
    """Return the changes that wrap the run's data in a derived task, or that reach the one of its kind inside them."""
    layers = [old]
    while hasattr(source_of(layers[-1]), "load"):
        layers.append(source_of(layers[-1]))
    names = [*map(name_of, layers)]

    source = changes.get("source", {})
    source_name = as_mapping(source).get("name")
    if source_name is None and changes["name"] in names:
        for _ in range(names.index(changes["name"])):
            changes = {"source": changes}
        return changes
    if changes["name"] == names[0] and len(layers) > 1:
        layers, names = layers[1:], names[1:]
    # A source that is named keeps the parameters that it has in the run.
    kept = layers[0]
    if isinstance(source_name, str) and source_name in names:
        kept = layers[names.index(source_name)]
    return changes | {"source": change_part(kept, source, "task.source")}


def rate_and_warmup(schedule: Any) -> dict[str, Any]:
    """Return the parameters that outlast a change of the learning rate schedule."""
    kept = {}
    if isinstance(schedule, Warmup | Cosine | Multistep) and (schedule.warmup or schedule.warmup_epochs):
        kept = {name: value for name, value in parameters_of(schedule).items() if name in WARMUP_PARAMETERS}
    if hasattr(inner := without_warmup(schedule), "lr") and not lacks_rate(inner):
        kept["lr"] = inner.lr
    return kept


def _change_learning_rate(old: Any, changes: dict[str, Any]) -> dict[str, Any]:
    """Return the argument `learning_rate`, and `lr` too for a function that creates a torch scheduler."""
    kept = rate_and_warmup(old)
    is_wrapped = isinstance(changes.get("name"), Warmup)
    if hasattr(changes.get("name"), "at"):
        old = changes.pop("name")
        if not hasattr(without_warmup(old), "at"):  # a `Warmup` around a function has no rate yet
            kept = without(kept, *WARMUP_PARAMETERS) | rate_and_warmup(old)
        elif changes:
            kept = rate_and_warmup(old)
        else:
            return {"learning_rate": old}
    if changes.keys() & {*WARMUP_LENGTHS}:
        kept |= dict.fromkeys(kept.keys() & {*WARMUP_LENGTHS}, 0)
    changes = kept | changes

    inner = without_warmup(old)
    schedule = changes.get("name", inner)
    has_no_rate = old is not None and "lr" not in changes and not hasattr(inner, "lr")
    if has_no_rate and isinstance(schedule, str) and schedule != name_of(inner):
        raise KnobError("lr", f"got none, and {name_of(inner)} has none to keep; expected one, such as lr=0.1")
    if isinstance(schedule, PLAIN) or type(schedule) in KINDS["learning_rate"].table.values():
        return {"learning_rate": change_part(inner, changes, "learning_rate")}

    warmup = {name: changes.pop(name) for name in added_parameters(type(schedule)) if name in changes}
    lr = None
    if isinstance(schedule, OwnScheduler) or not hasattr(schedule, "at"):
        lr = changes.pop("lr", None)
        schedule = schedule.as_given if isinstance(schedule, OwnScheduler) else schedule
    schedule = change_part(schedule, without(changes, "name"), "learning_rate")
    if is_wrapped or any(warmup.get(name) for name in WARMUP_LENGTHS):
        with about("learning_rate"):
            schedule = Warmup(schedule, **{name: one for name, one in warmup.items() if one != getattr(Warmup, name)})
    return {"learning_rate": schedule, "lr": lr}
