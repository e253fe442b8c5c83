"""Match the nodes that a file lists with those of a graph."""

from __future__ import annotations

import difflib
import unicodedata
from collections.abc import Sequence

from topologies.arguments import InputError
from topologies.explicit import Explicit
from topologies.formats.files import warn
from topologies.formats.named_edges import PADDED, are_numbered, shown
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
    exact = {name: place for place, name in enumerate(known)}
    if missing := [name for name in wanted if _normalized(name) not in index]:
        close = difflib.get_close_matches(missing[0], known, n=1)
        hint = f"did you mean {shown(close[0])!r}?" if close else f"it has {shown(', '.join(known))}"
        remedy = "the same names in graph and file" + ", or the file's in network.names" * (where == "the file")
        raise InputError(f"got no node {shown(missing[0])!r} in {where} ({hint}); expected {remedy}")
    places = [exact.get(name, index[_normalized(name)]) for name in wanted]
    if where == "the file" and len({*places}) < len(places):
        raise InputError("got one node for two of the graph that are spelled alike; expected both")
    return places


def overlap(names: Sequence[str], others: Sequence[str]) -> int:
    """Return the number of names that both lists have."""
    return len({*map(_normalized, names)} & {*map(_normalized, others)})


def _normalized(name: str) -> str:
    number = PADDED.fullmatch(name)
    return number[1] if number else " ".join(unicodedata.normalize("NFC", name).casefold().split())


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
        self.aliases: Sequence[str] = ()  # the nodes' names in an earlier file, where the graph has others or none

    def match(self, file: str, labels: Sequence[str], size: int) -> tuple[Sequence[int], str] | None:
        """Return each node's position among a file's `size` nodes, and the rule; None if the size does not fit.

        `labels` are empty for a file without names. A node that a file of indices leaves out has the position -1.
        """
        if self.selects and all(map(str.isdecimal, self.names)):
            return positions(self.names, labels or indices(size), "the file"), BY_NAME
        plain = [*map(_normalized, labels)]
        if labels and len({*plain}) == size and are_indices(plain, self.names, self.n, file):
            index = {label: place for place, label in enumerate(plain)}
            return [index.get(node, -1) for node in indices(self.n)], BY_INDEX
        names = max(self.names or self.aliases, self.aliases, key=lambda known: overlap(known, labels))
        # If one side only numbers its nodes, and in another way than the other, there are no names to compare.
        if overlap(names, labels) or not (are_numbered(names) or are_numbered(labels)):
            return positions(names, labels, "the file"), BY_NAME
        if size != self.n:
            return None
        if names and (labels or not (self.selects or all(map(str.isdecimal, names)))):
            got, order = "other" if labels else "no", shown(", ".join(names))
            warn(f"{file} names {got} nodes, so its rows are read as those of {order}; add the names if they are not")
        if labels and all(map(str.isdecimal, plain)) and (names or {*plain} <= {*indices(size + 1)}):
            return sorted(range(size), key=lambda place: int(plain[place])), "in the order of their numbers"
        self.aliases = self.aliases or labels
        return range(size), IN_ORDER
