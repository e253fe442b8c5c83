"""Give a run the defaults of its task: a convex problem brings a model, a dtype and a metric."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

from dsgd.algorithms.traits import is_built_in
from dsgd.data.builtin.generated import Generated
from dsgd.data.representatives import source_of
from dsgd.training.task import TASKS, Task

FOLLOWING_TASK = ("model", "batch_size", "dtype")  # the settings beside `metrics` for which a task may have defaults
LEFT_TO_TASK = "_left_to_task"  # the attribute of a run with those of them that nobody has chosen


def generated_kind(task: object) -> type[Generated] | None:
    """Return the class of the convex problem that a task is or wraps. The task is an object, a name, or a mapping."""
    if isinstance(task, Mapping):
        name = task.get("name")
        # The `source` of a custom task need not be a task.
        wraps = isinstance(name, str) and "source" in task and is_built_in(TASKS.get(name, object))
        return generated_kind(task["source"] if wraps else name)
    if isinstance(task, Task):
        return generated_kind(task.data)
    kind: Any = TASKS.get(task, object) if isinstance(task, str) else type(task)
    if issubclass(kind, Generated):
        return cast("type[Generated]", kind)
    return generated_kind(source_of(task)) if is_built_in(type(task)) else None


def task_defaults(task: object) -> Mapping[str, Any]:
    """Return the settings of `Run` whose defaults a task replaces."""
    kind = generated_kind(task)
    return kind.run_defaults if kind else {}


def with_task_defaults(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings with their task's defaults. Parameters without a name change the default component."""
    completed = dict(settings)
    for name, default in task_defaults(settings.get("task")).items():
        given = completed.setdefault(name, default)
        if isinstance(default, Mapping) and isinstance(given, Mapping) and "name" not in given:
            completed[name] = {**default, **given}
    return completed


def left_to_task(run: object) -> tuple[str, ...]:
    """Return the settings that follow the run's task. `dataclasses.replace` keeps their values, as if chosen."""
    return tuple(vars(run).get(LEFT_TO_TASK, ()))
