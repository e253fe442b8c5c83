"""Create the runs of `dsgd.sweep` from a dict of settings, in which lists are swept."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import reduce
from itertools import product
from operator import getitem
from typing import Any

import numpy as np

from dsgd.config.checks import check_run
from dsgd.config.overrides import with_override
from dsgd.errors import ConfigError, bad_value
from dsgd.reports.settings import as_typed
from dsgd.study.analysis.keys import Key
from dsgd.training.run import Run
from dsgd.training.settings.description import describe
from dsgd.training.settings.parts import PLAIN, plain, type_hints
from dsgd.training.settings.registry import PARTS
from dsgd.training.settings.run_fields import LISTS
from dsgd.training.settings.user_objects import plain_containers, task_of
from dsgd.training.task import Task


def runs_of(settings: Mapping[str, Any]) -> dict[Key, Run]:
    """Return a run for each combination of the lists, ranges and vectors; the last one changes fastest."""
    settings = {name: plain_containers(value) for name, value in settings.items()}
    swept = {}
    for name, given in settings.items():
        if not (isinstance(given, list | range) or (isinstance(given, np.ndarray) and given.ndim == 1)):
            continue
        values = [one.item() if isinstance(one, np.generic) else one for one in given]
        if name in (*LISTS, "local_parameters") and not any(isinstance(one, list | tuple) for one in values):
            # Runs that differ only in their metrics are one run, and a single item has only one reading.
            if name == "metrics" or len(values) < 2:
                continue
            raise bad_value(name, given, "a list of lists: [[a, b]] gives every run both, and [[a], [b]] sweeps them")
        swept[name] = dict(zip(_labels(values), values, strict=True))
        if not values or len(swept[name]) < len(values):
            raise bad_value(name, given, "one or more values, each once")
    keys = [Key(**dict(zip(swept, labels, strict=True))) for labels in product(*swept.values())]
    runs, tasks = {}, dict[str, Any]()
    try:
        for key in keys:
            given = _nested({**settings, **{name: swept[name][label] for name, label in key.settings}})
            # Runs with the same task share its examples, so a data function is called once.
            of_task = repr([pair for pair in key.settings if pair[0].startswith("task")])
            if of_task not in tasks:
                tasks[of_task] = task_of(given["task"])
            runs[key] = _run(given | {"task": tasks[of_task]})
    except ConfigError as error:
        if (name := str(error).partition(":")[0]) in swept and "expected a list" in str(error):
            raise ConfigError(f"{error}. A list is swept; write [{settings[name]}] for a single value") from None
        raise
    return runs


def _labels(values: Sequence[Any]) -> list[Any]:
    """Return hashable labels that are the same in every process. Objects get their name, numbered if it repeats."""

    def label(one: Any) -> Any:
        if isinstance(one, Mapping):
            return as_typed({name: label(inner) for name, inner in one.items()})
        if isinstance(one, list | tuple):
            return tuple(map(label, one))
        if isinstance(one, PLAIN) or type(one) in PARTS:
            return one
        return getattr(getattr(one, "func", one), "__name__", type(one).__name__)

    labels = [*map(label, values)]
    return [
        f"{one} #{i + 1}" if labels.count(one) > 1 and one is not values[i] else one for i, one in enumerate(labels)
    ]


def _nested(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of `Run` for its arguments and dotted keys, in any order."""
    given: dict[str, Any] = {"task": "digits"} | {name: value for name, value in settings.items() if "." not in name}
    paths = sorted((name for name in settings if "." in name), key=len)
    for name in {"task", "model", "loss"} & {path.partition(".")[0] for path in paths} & given.keys():
        value = given[name]
        if isinstance(value, Task):
            given[name] = {"name": value.data, "partition": describe(value.partition)}
        elif isinstance(value, Mapping):
            given[name] = {"name": value} if "train" in value else value
        elif name == "task" or (callable(value) and type(value) not in PARTS):
            given[name] = {"name": value}
    for path in paths:
        *above, name = path.split(".")
        given = with_override(given, f"{path}=null")  # copies the mappings on the way; the value may be any object
        reduce(getitem, above, given)[name] = settings[path]
    return given


def _run(given: dict[str, Any]) -> Run:
    # The command line reads epochs=2 as 2.0, and a run's digest depends on that type.
    for name, hint in type_hints(Run).items():
        if hint in (int, float, float | None) and type(given.get(name)) in (int, float, tuple):
            given[name] = plain(hint, given[name], name)
    check_run(run := Run(**given))
    return run
