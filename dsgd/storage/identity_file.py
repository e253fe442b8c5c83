"""Read single facts of a run's `identity.json`, for readers that know nothing of training."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from dsgd.storage.files import json_in, read_if_intact

IDENTITY = "identity.json"


def read_node_names(folder: Path) -> tuple[str, ...]:
    """Return the name of each node, which a run records when it starts; empty if it has recorded none."""
    return names_in(read_if_intact(json_in, folder / IDENTITY) or {}, "node_names")


def names_in(identity: Mapping[str, Any], key: str) -> tuple[str, ...]:
    """Return a list of names in the content of `identity.json`; empty if it has no such list."""
    names = identity.get(key)
    return tuple(map(str, names)) if isinstance(names, list) else ()
