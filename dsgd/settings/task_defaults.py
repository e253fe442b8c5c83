"""Give a run the defaults of its task: a convex problem and a text file each bring a model and metrics."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

from dsgd.algorithms.traits import is_built_in
from dsgd.data.builtin.generated import Generated
from dsgd.data.builtin.text import Text, reads_file
from dsgd.data_arrays.representatives import source_of
from dsgd.learning_task.task import TASKS, Task

FOLLOWING_TASK = ("model", "batch_size", "dtype")  # beside `metrics`, a task may have defaults for these
LEFT_TO_TASK = "_left_to_task"  # the attribute of a run with those of them that nobody has chosen
TEXT_FILE_DEFAULTS = {
    "model": {"name": "gpt"},
    "metrics": ("consensus", "token_loss", "running_loss"),
}


def _innermost(task: object) -> tuple[type[Any], object]:
    """Return the class and the value of a task's innermost data set. The value is an object, a name or a mapping."""
    if isinstance(task, Task):
        return _innermost(task.data)
    if isinstance(task, Mapping):
        name = task.get("name")
        if not isinstance(name, str):
            return _innermost(name)
        kind = TASKS.get(name, object)
        # The `source` of a custom task need not be a task.
        if "source" in task and is_built_in(kind):
            return _innermost(task["source"])
        return kind, task
    if isinstance(task, str):
        return TASKS.get(task, object), task
    if is_built_in(type(task)) and source_of(task) is not None:
        return _innermost(source_of(task))
    return type(task), task


def generated_kind(task: object) -> type[Generated] | None:
    """Return the class of the convex problem that a task is or wraps."""
    kind, _ = _innermost(task)
    return kind if issubclass(kind, Generated) else None


def text_file_of(task: Task) -> Text | None:
    """Return the text with a `file` that a run's task is or wraps."""
    _, source = _innermost(task)
    return cast("Text", source) if reads_file(source) else None


def is_text(task: Task) -> bool:
    """Return True if a run's task is or wraps the task text."""
    _, source = _innermost(task)
    return isinstance(source, Text)


def task_defaults(task: object) -> Mapping[str, Any]:
    """Return the settings of `Run` whose defaults a task replaces."""
    kind, source = _innermost(task)
    names_file = kind is Text and isinstance(source, Mapping) and source.get("file") is not None
    if names_file or reads_file(source):
        return TEXT_FILE_DEFAULTS
    return kind.run_defaults if issubclass(kind, Generated) else {}


def with_task_defaults(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings with their task's defaults. Parameters without a name change the default component."""
    completed = dict(settings)
    for name, default in task_defaults(settings.get("task")).items():
        given = completed.setdefault(name, default)
        if isinstance(default, Mapping) and isinstance(given, Mapping) and "name" not in given:
            completed[name] = {**default, **given}
    return completed


def left_to_task(run: object) -> tuple[str, ...]:
    """Return the settings that follow the run's task."""
    return tuple(vars(run).get(LEFT_TO_TASK, ()))
