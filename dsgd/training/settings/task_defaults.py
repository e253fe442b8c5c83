"""Give a run the defaults of its task: a convex problem brings a model, a dtype and a metric."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dsgd.data.builtin.generated import Generated
from dsgd.training.task import TASKS, Task

FOLLOWING_TASK = ("model", "batch_size", "dtype", "metrics")  # the settings for which a task may have defaults


def task_defaults(task: object) -> Mapping[str, Any]:
    """Return the defaults of a task, which is an object, a name, or a mapping with a name."""
    if isinstance(task, Mapping):
        task = task.get("name")
    if isinstance(task, Task):
        task = task.data
    kind: Any = TASKS.get(task, object) if isinstance(task, str) else type(task)
    return kind.run_defaults if issubclass(kind, Generated) else {}


def with_task_defaults(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings with their task's defaults. Parameters without a name change the default component."""
    completed = dict(settings)
    for name, default in task_defaults(settings.get("task")).items():
        given = completed.setdefault(name, default)
        if isinstance(default, Mapping) and isinstance(given, Mapping) and "name" not in given:
            completed[name] = {**default, **given}
    return completed
