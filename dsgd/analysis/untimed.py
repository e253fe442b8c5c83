"""Find the runs that differ only in their network, and so have the same curves over steps."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.reports.part_names import NETWORK
from dsgd.targets import SECONDS

if TYPE_CHECKING:
    from collections.abc import Mapping

    from dsgd.analysis.histories import History
    from dsgd.analysis.keys import Key


def without_networks(histories: Mapping[Key, History]) -> dict[Key, Key]:
    """Return one of all runs that differ only in their network, with its key without the network's settings.

    The keys stay as they are if their `network` stands for more than the clock, such as failing links.
    """
    shorter = {key: key.without_part(NETWORK) for key in histories}
    first: dict[Key, Key] = {}
    for key, short in shorter.items():
        kept = first.setdefault(short, key)
        if kept is not key and _untimed(histories[kept]) != _untimed(histories[key]):
            return {key: key for key in histories}
    return {key: short for short, key in first.items()}


def _untimed(rows: History) -> str:
    """Return the measurements without the seconds, as a text, in which NaN equals NaN."""
    return repr([{name: value for name, value in row.items() if name != SECONDS} for row in rows])
