"""Find the parts of a recorded run that only its Python program has, such as a module or tensors in memory.

It reads plain values and builds nothing, so it is cheap and safe on anybody's folder.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

from dsgd.recording.job import BESIDE_RUN
from dsgd.settings.graph_objects import is_stored_graph
from dsgd.settings.registry import KINDS
from dsgd.settings.run_fields import LISTS
from dsgd.settings.twins import ALL_TWINS
from topologies.formats.files import is_file_name

# The kind of part at a dotted key. A parameter's name does not tell: a `source` may be a data set or a covariance.
KIND_AT = {name: name for name in KINDS} | LISTS | {"task.partition": "partition"}
KIND_AT |= {f"topology.{name}": name for name in ("graph", "weights", "schedule")}


def program_parts(recorded: Mapping[str, Any]) -> list[str]:
    """Return the keys of a run folder's configuration, such as `model`, whose parts no command can create.

    A run with plug-ins has none: it was begun by a command, which names the missing files itself.
    """
    if recorded.get("plugins"):
        return []
    return [str(key) for key, value in recorded.items() if key not in BESIDE_RUN and _is_own(key, value)]


def _is_own(key: str, value: Any) -> bool:
    if isinstance(value, list):
        return any(_is_own(key, item) for item in value if isinstance(item, Mapping))
    if isinstance(value, str):
        return key in KIND_AT and not _is_known(key, value, ())
    if not isinstance(value, Mapping) or is_stored_graph(value):
        return False
    if isinstance(name := value.get("name"), str) and not _is_known(key, name, value):
        return True
    return any(_is_own(f"{key}.{inner}", item) for inner, item in value.items())


def _is_known(key: str, name: str, parameters: Collection[str]) -> bool:
    if key in ("topology.graph", "topology.weights") and is_file_name(name):
        return True
    kinds = [KINDS[KIND_AT[key]]] if key in KIND_AT else KINDS.values()
    tables = [ALL_TWINS] if key == "twins" else [kind.table for kind in kinds]
    parts = [table[name] for table in tables if name in table]
    # A user's function may have the name of one of dsgd's parts; its digest gives it away.
    return any("sha256" not in parameters or _takes_digest(part) for part in parts)


def _takes_digest(part: Any) -> bool:
    return is_dataclass(part) and any(knob.name == "sha256" for knob in fields(part))
