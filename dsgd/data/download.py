"""The setting `download` of data sets. It is a permission, and no part of a run's identity."""

from __future__ import annotations

from copy import copy
from dataclasses import field, fields, is_dataclass
from typing import Any

SETTING = "task.download"
DOWNLOAD_FIELD = {"dsgd": "download", "dsgd_digest": False}
REMEDY = f"add {SETTING}=true (download=True in Python)"


def download_field() -> bool:
    """Return the field `download`, which no comparison, digest or stored configuration contains."""
    return field(default=False, kw_only=True, repr=False, compare=False, metadata=DOWNLOAD_FIELD)


def has_own_download(kind: Any) -> bool:
    """True for a user's class whose parameter `download` is an ordinary one, and so a part of a run's identity."""
    if not is_dataclass(kind):
        return False
    return any(parameter.name == "download" and parameter.metadata != DOWNLOAD_FIELD for parameter in fields(kind))


def with_download(value: Any, download: bool = True) -> Any:
    """Return a data set, or anything that holds some, with the permission set in all that have its field."""
    if type(value) in (tuple, list):
        items = [with_download(item, download) for item in value]
        is_same = all(new is old for new, old in zip(items, value, strict=True))
        return value if is_same else type(value)(items)
    if not is_dataclass(type(value)):
        return value

    changed = value
    for parameter in fields(value):
        old = new = getattr(value, parameter.name, None)
        if parameter.metadata == DOWNLOAD_FIELD:
            new = download
        elif parameter.repr:
            new = with_download(old, download)
        if new is not old:
            changed = copy(changed)  # `replace` would drop attributes that are no fields
            object.__setattr__(changed, parameter.name, new)
    return changed
