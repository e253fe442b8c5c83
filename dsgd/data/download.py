"""The setting `download` of data sets. It is a permission, and no part of a run's identity."""

from __future__ import annotations

from copy import copy
from dataclasses import fields, is_dataclass
from typing import Any

SETTING = "task.download"
# The parameters of built-in components that hold data sets.
DATA_KEYS = ("task", "source", "data", "alike", "split", "others")
REMEDY = f"add {SETTING}=true (download=True in Python)"


class Downloadable:
    """A data set whose constructor takes `download`.

    The permission is no field, so no comparison or stored configuration has it, and a subclass may use the name.
    """

    _may_download = False

    def _permit(self, download: bool) -> None:
        if download:  # a further attribute would change the digest that folders record
            object.__setattr__(self, "_may_download", True)


def has_own_download(kind: Any) -> bool:
    """True for a user's class with a field `download`, which is an ordinary parameter."""
    return is_dataclass(kind) and any(parameter.name == "download" for parameter in fields(kind))


def takes_download(kind: type[Any]) -> bool:
    """True if a data set's class takes the permission: to use it, to hand it to its source, or as a built-in one."""
    if has_own_download(kind):
        return False
    is_derived = any(parameter.name == "source" for parameter in fields(kind))
    return issubclass(kind, Downloadable) or is_derived or kind.__module__.startswith("dsgd.data.")


def may_download(value: Any) -> bool:
    """True if a data set, or one that it holds, has the permission."""
    return with_download(value, False) is not value


def with_download(value: Any, download: bool = True) -> Any:
    """Return a data set, or anything that holds some, with the permission set in each `Downloadable`."""
    if type(value) in (tuple, list):
        items = [with_download(item, download) for item in value]
        is_same = all(new is old for new, old in zip(items, value, strict=True))
        return value if is_same else type(value)(items)
    if not is_dataclass(type(value)):
        return value

    changes: dict[str, Any] = {}
    if isinstance(value, Downloadable) and value._may_download != download:
        changes["_may_download"] = download
    for parameter in fields(value):
        old = getattr(value, parameter.name, None)  # a field without init may be unset
        if parameter.repr and (new := with_download(old, download)) is not old:
            changes[parameter.name] = new
    if not changes:
        return value
    changed = copy(value)  # `replace` would drop attributes that are no fields
    for name, new in changes.items():
        object.__setattr__(changed, name, new)
    return changed
