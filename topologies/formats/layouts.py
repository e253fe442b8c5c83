"""Recognise text files that look like edge lists but are adjacency lists, or have the nodes in other columns."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

import numpy as np

from topologies.arguments import InputError
from topologies.formats.named_edges import shown

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable, Sequence

    from topologies.formats.named_edges import NamedEdges

SAMPLE = 10_000  # rows that are examined for the columns of the nodes


def check_layout(edges: NamedEdges, rows: Callable[[], Iterable[Sequence[str]]]) -> None:
    """Raise ValueError if the lines that `edges` were read from are an adjacency list."""
    check_names(edges)
    n = len(edges.pairs)
    if n < 3:
        return
    if len(edges.names) >= n == len(np.unique(edges.pairs[:, 0])) and _is_adjacency_list([*rows()], edges.names):
        raise InputError(
            "got an adjacency list, a node and all its neighbours a line; expected edges: rename it to end in .adjlist"
        )


def check_names(edges: NamedEdges) -> None:
    """Raise ValueError if the data of edges, {...}, occur as nodes."""
    if any(str(name).startswith("{") for name in edges.names):
        raise InputError(
            "got data in the place of nodes, as networkx.write_multiline_adjlist writes it; expected edges: save the "
            "graph with networkx.write_adjlist, as .adjlist"
        )


def _is_adjacency_list(rows: Sequence[Sequence[str]], names: Sequence[Hashable]) -> bool:
    """Return True if the words after each edge are nodes too, not weights that happen to have the names of nodes.

    Each row must begin with another node.
    """
    known, widths = set(names), {len(row) for row in rows}
    if widths == {2} or not all(known.issuperset(row) and len(set(row)) == len(row) for row in rows):
        return False
    neighbours = {row[0]: row[1:] for row in rows}
    both_ways = all(node in neighbours.get(other, ()) for node, row in neighbours.items() for other in row)
    return both_ways or len(widths) > 1 or max(widths) > 3


def check_columns(edges: NamedEdges, rows: Iterable[tuple[int, Sequence[str]]], header: int) -> None:
    """Raise ValueError if the nodes of an edge are probably not its first words, as in `e 1 2`, `1 to 2` or `0.5 1 2`.

    `rows` are the lines that `edges` were read from, with their numbers. The first `header` rows are skipped.
    """
    sample = list(islice(rows, header, header + SAMPLE))
    if len(sample) < 2 or min(len(row) for _, row in sample) < 3:
        return
    columns = list(zip(*(row[:3] for _, row in sample), strict=True))
    first, second, third = columns
    if _is_misplaced(first, second, third, edges) or _is_misplaced(second, first, third, edges):
        number, row = sample[0]
        raise InputError(
            f"line {number}: got {shown(' '.join(row))!r}, whose third word seems to be a node too; expected two "
            "nodes and then the weight of their edge: keep only the two nodes, or name the columns in a header, "
            "source target weight"
        )


def _is_misplaced(column: Sequence[str], other: Sequence[str], third: Sequence[str], edges: NamedEdges) -> bool:
    """Return True if `other` and `third` hold the nodes, and `column` line numbers, a constant word or weights."""
    if len(set(third)) == 1:  # a weight
        return False
    if _kind(column) != _kind(other) == _kind(third) != "":
        return True
    constant = len(set(column)) == 1
    if not constant and column not in (_counted(0, len(column)), _counted(1, len(column))):
        return False
    if constant and _kind(third) and len(set(other)) < len(other):
        return True  # else edges would occur twice
    known = 2 * len(set(third).intersection(map(str, edges.names))) >= len(set(third))
    return known and all(map(str.__ne__, other, third))


def _counted(first: int, rows: int) -> tuple[str, ...]:
    return tuple(map(str, range(first, first + rows)))


def _kind(column: Sequence[str]) -> str:
    """Return "numbers" or "words" if all cells could be nodes of that kind; empty for others, such as weights."""
    if all(map(str.isdecimal, column)):
        return "numbers"
    return "words" if all(cell[:1].isalpha() for cell in column) else ""
