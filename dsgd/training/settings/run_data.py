"""Give the data sets of a new run what they take from it: its model's reading of labels, its n and its seed."""

from __future__ import annotations

from dataclasses import fields, is_dataclass, replace
from typing import Any

from dsgd.data.adapters.custom import Own as OwnData
from dsgd.data.builtin.generated import Generated
from dsgd.training.settings.causal import is_causal


def bind_data(run: Any) -> None:
    """Replace the data sets in a new run's parts by those for this run."""
    for name in ("task", "pretraining", "metrics"):
        object.__setattr__(run, name, _bound(run, getattr(run, name)))


def _bound(run: Any, part: Any) -> Any:
    """Return a part of a run, such as its task, with all its data sets as this run needs them."""
    if isinstance(part, OwnData):
        return part.read_for(is_causal(run.model)) if part.has_two_readings else part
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
