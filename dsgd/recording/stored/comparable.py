"""Make the configurations of stored runs comparable. Those that this release has spelled alike need no upgrade.

An upgrade imports every component, which takes longer than all else that `dsgd table` does.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd._version import __version__
from dsgd.storage.identity_file import keeps_old_loss
from dsgd.storage.later_settings import LATER_SETTINGS
from dsgd.storage.run_record import Record, flat


def comparable_records(records: Sequence[Record]) -> list[Record]:
    """Return records whose configurations differ only where their runs do, whichever versions wrote them."""
    forms = {_form(record.config) for record in records}
    if len(forms) == 1 and all(map(_is_current, records)):
        return [*records]

    from dsgd.recording.stored.opening import upgraded_records

    return upgraded_records(records)


def _is_current(record: Record) -> bool:
    """Return True if this release has written the configuration, and the run keeps no loss of an older folder."""
    is_this_version = flat(record.environment).get("versions.dsgd") == __version__
    has_all_settings = LATER_SETTINGS.keys() <= record.config.keys()  # the version stays between two releases
    return is_this_version and has_all_settings and not keeps_old_loss(record.path)


def _form(config: Mapping[str, Any]) -> tuple[bool, bool]:
    """Tell apart the two spellings of an algorithm with a compressor, and those of a networkx graph."""
    settings = flat({name: config.get(name) for name in ("algorithm", "topology")})
    has_compressor = any(name.startswith("algorithm.compressor") for name in settings)
    return has_compressor, "topology.graph.edge_list" in settings
