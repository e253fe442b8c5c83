"""Match the nodes that a file lists with those of a graph."""

from __future__ import annotations

import difflib
import unicodedata
from collections.abc import Sequence

from topologies.arguments import InputError
from topologies.explicit import Explicit
from topologies.formats.files import warn
from topologies.formats.named_edges import shown
from topologies.schedules import Schedule, gossips, topology_of

BY_NAME, BY_INDEX, IN_ORDER = "by name", "by index", "in the file's order"


def names_of(schedule: Schedule | None) -> tuple[str, ...]:
    """Return the name of each replica's node; empty if the graph has no names other than the indices."""
    if schedule is None:
        return ()
    inner = gossips(schedule, 0)[1]
    if isinstance(inner, Explicit):
        return tuple(inner.annotation("names"))
    names = topology.node_names(full=True) if (topology := topology_of(inner)) else ()
    return () if names == indices(len(names)) else names


def indices(n: int) -> tuple[str, ...]:
    """Return the numbers 0 to n - 1 as a file spells them."""
    return tuple(map(str, range(n)))


def are_indices(labels: Sequence[str], names: Sequence[str], n: int, file: object) -> bool:
    """Return True if all labels are numbers below n. Warn if the graph calls another node by one of these numbers."""
    if not (given := {*labels}) <= {*indices(n)}:
        return False
    if other := next((name for node, name in enumerate(names) if name in given and name != str(node)), None):
        warn(
            f"{file}: {other} is read as an index from 0, which is the graph's node {shown(names[int(other)])!r}; the "
            f"node named {other!r} has the index {names.index(other)}"
        )
    return True


def positions(wanted: Sequence[str], known: Sequence[str], where: str) -> list[int]:
    """Return the position of each wanted name among the known ones. Raise InputError for one that is missing."""
    index = {_normalized(name): place for place, name in enumerate(known)}
    if missing := [name for name in wanted if _normalized(name) not in index]:
        close = difflib.get_close_matches(missing[0], known, n=1)
        hint = f"did you mean {shown(close[0])!r}?" if close else f"it has {shown(', '.join(known))}"
        raise InputError(
            f"got no node {shown(missing[0])!r} in {where} ({hint}); expected the same names in graph and file"
        )
    return [index[_normalized(name)] for name in wanted]


def _normalized(name: str) -> str:
    return " ".join(unicodedata.normalize("NFC", name).split())


class Matcher:
    """Find n nodes in the files of one network. Without `names`, the first file that has names supplies them.

    Args:
        n: The number of nodes.
        names: The name of each node, or none.
        selects: The names are the user's selection, so numbers among them also select from a file without names.
        legacy: Ignore the names around a matrix, as dsgd 0.3 did.
    """

    def __init__(self, n: int, names: Sequence[str], selects: bool = False, legacy: bool = False) -> None:
        self.n, self.names, self.selects, self.legacy = n, () if legacy else names, selects, legacy

    def match(self, file: str, labels: Sequence[str], size: int) -> tuple[Sequence[int], str] | None:
        """Return each node's position among a file's `size` nodes, and the rule; None if the size does not fit.

        `labels` are empty for a file without names. A node that a file of indices leaves out has the position -1.
        """
        if self.selects and all(map(str.isdecimal, self.names)):
            return positions(self.names, labels or indices(size), "the file"), BY_NAME
        if labels and are_indices(labels, self.names, self.n, file):
            index = {label: place for place, label in enumerate(labels)}
            return [index.get(node, -1) for node in indices(self.n)], BY_INDEX
        numbered = all(map(str.isdecimal, self.names))
        # A graph that only numbers its nodes has no names to compare with a file's words.
        if labels and self.names and (not numbered or any(map(str.isdecimal, labels))):
            return positions(self.names, labels, "the file"), BY_NAME
        if size != self.n:
            return None
        if not numbered and not self.selects:
            order = shown(", ".join(self.names))
            warn(f"{file} names no nodes, so its rows are read as those of {order}; add the names if they are not")
        if labels and all(map(str.isdecimal, labels)):
            return sorted(range(size), key=lambda place: int(labels[place])), "in the order of their numbers"
        self.names = labels or self.names
        return range(size), IN_ORDER
