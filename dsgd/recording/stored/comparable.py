"""Make the configurations of stored runs comparable. Those that this release has spelled alike need no upgrade.

An upgrade imports every component, which takes longer than all else that `dsgd table` does.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dsgd._version import __version__
from dsgd.storage.first_defaults import FIRST_SETTINGS
from dsgd.storage.run_record import Record, flat


def comparable_records(records: Sequence[Record]) -> list[Record]:
    """Return records whose configurations differ only where their runs do, whichever versions wrote them."""
    forms = {_form(record.config) for record in records}
    if len(forms) == 1 and all(map(_is_current, records)) and _have_same_parameters(records):
        return [*records]

    from dsgd.recording.stored.opening import upgraded_records

    return upgraded_records(records)


def _is_current(record: Record) -> bool:
    """Return True if this release has written the configuration."""
    is_this_version = flat(record.environment).get("versions.dsgd") == __version__
    has_all_settings = FIRST_SETTINGS.keys() <= record.config.keys()  # the version stays between two releases
    return is_this_version and has_all_settings


def _have_same_parameters(records: Sequence[Record]) -> bool:
    """Return False if a component has gained a parameter between two runs, as a user's own may at any time."""
    found = {component for record in records for component in _components(record.config, "")}
    return len(found) == len({(place, name) for place, name, _ in found})


def _components(value: Any, place: str) -> Iterator[tuple[str, str, frozenset[str]]]:
    """Yield the place, the name and the parameters of each component in a configuration."""
    if isinstance(value, list):
        for item in value:
            yield from _components(item, place)
    elif isinstance(value, Mapping):
        if place and "name" in value:
            yield place, str(value["name"]), frozenset(value)
        for key, item in value.items():
            yield from _components(item, f"{place}.{key}")


def _form(config: Mapping[str, Any]) -> tuple[bool, bool]:
    """Tell apart the two spellings of an algorithm with a compressor, and those of a networkx graph."""
    settings = flat({name: config.get(name) for name in ("algorithm", "topology")})
    has_compressor = any(name.startswith("algorithm.compressor") for name in settings)
    return has_compressor, "topology.graph.edge_list" in settings
