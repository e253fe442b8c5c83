"""Give the data sets of a new run what they take from it: its n and its seed.

The data of a warm start also take the saved run's preprocessing.
"""

from __future__ import annotations

from copy import copy
from dataclasses import fields, is_dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Any

from dsgd.data.builtin.generated import Generated
from dsgd.data.derived.emerging_classes import EmergingClasses
from dsgd.data.derived.regression import Regression
from dsgd.data.kept_preprocessing import KeptLoad
from dsgd.data.preprocessing import Preprocessing
from dsgd.learning_task.pretraining import Saved, saved_preprocessing


def bind_data(run: Any) -> None:
    """Replace the data sets in a new run's parts by those for this run."""
    for name in ("task", "pretraining", "metrics"):
        object.__setattr__(run, name, _bound(run, getattr(run, name)))


def _bound(run: Any, part: Any) -> Any:
    """Return a part of a run, such as its task, with all its data sets as this run needs them."""
    if isinstance(part, Generated):
        return part.for_run(run.topology.n, run.seed)
    if isinstance(part, tuple):
        items = tuple(_bound(run, item) for item in part)
        return part if all(new is old for new, old in zip(items, part, strict=True)) else items
    if not is_dataclass(part) or isinstance(part, type) or not type(part).__module__.startswith("dsgd."):
        return part
    given: dict[str, Any] = {f.name: getattr(part, f.name) for f in fields(part) if f.init}
    changed = {name: new for name, old in given.items() if (new := _bound(run, old)) is not old}
    return replace(part, **changed) if changed else part


def bind_preprocessing(run: Any) -> None:
    """Let the data of a warm start load with the saved run's preprocessing, and any other run's with their own."""
    start = run.pretraining
    saved = saved_preprocessing(start)
    has_lost_source = isinstance(start, Saved) and not start.refit and not Path(start.path).exists()
    if saved is None and has_lost_source:  # a copy of a run keeps the data that the run has
        return
    data = loading_with(run.task.data, saved)
    if data is not run.task.data:
        vars(run)["task"] = _changed(run.task, {"data": data})


def loading_with(source: Any, saved: Preprocessing | None) -> Any:
    """Return a data set in which each layer that fits a preprocessing takes its part of the `saved` one.

    Such a layer gets another method `load`, and keeps its class and its parameters. So the configuration, the digests
    and `with_settings` see the task as the user gave it.
    """
    if not is_dataclass(source) or not hasattr(source, "__dict__"):
        return source
    if isinstance(vars(source).get("load"), KeptLoad):
        source = copy(source)
        del vars(source)["load"]

    is_ours = type(source).__module__.startswith("dsgd.")
    inner = {f.name: getattr(source, f.name) for f in fields(source)} if is_ours else {}
    inner = {name: part for name, part in inner.items() if hasattr(part, "load")}
    standardises = isinstance(source, Regression) and source.standardise
    renumbers = isinstance(source, EmergingClasses)
    of_inner = None if saved is None else _left_to_source(saved, standardises, renumbers)
    changes = {name: new for name, old in inner.items() if (new := loading_with(old, of_inner)) is not old}
    source = _changed(source, changes)
    if saved is None or (inner and not standardises and not renumbers):
        return source
    return _changed(source, {"load": KeptLoad(source, saved)})


@lru_cache(maxsize=8)  # data are cached by this object
def _left_to_source(saved: Preprocessing, standardises: bool, renumbers: bool) -> Preprocessing:
    """Return the saved preprocessing without the step that a wrapper takes itself."""
    if standardises:
        return replace(saved, encoding=replace(saved.encoding, scales=saved.encoding.scales[:-1]))
    return replace(saved, classes=()) if renumbers else saved


def _changed(part: Any, attributes: dict[str, Any]) -> Any:
    """Return a copy with these attributes. Unlike `replace`, it keeps those that are no fields."""
    if attributes:
        part = copy(part)
        vars(part).update(attributes)
    return part
