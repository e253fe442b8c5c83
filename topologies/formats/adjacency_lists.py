"""Read adjacency lists in plain text (.adjlist): one line for each node, with all its neighbours.

This is the format of networkx.write_adjlist. Node names in it may contain spaces and commas without quotes. So a line
is refused if a name may have been cut.
"""

from __future__ import annotations

import re
from array import array
from typing import TYPE_CHECKING

import numpy as np

from topologies.arguments import InputError
from topologies.formats.named_edges import NamedEdges, shown
from topologies.formats.text_matrices import check_no_matrix

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

COMMENT = re.compile(r"(^|\s)[#%].*")
TABS = "put tabs between all names if some hold spaces or commas"
EDGES = "save a list of edges as .edgelist, and a graph with networkx.write_adjlist"


def read_neighbours(text: str) -> NamedEdges:
    """Read the undirected edges in a text. Text after # or % is a comment; a colon may follow the node."""
    lines = [(number, COMMENT.sub("", line).strip()) for number, line in enumerate(text.splitlines(), start=1)]
    tabs = _only_tabs_separate([line for _, line in lines])
    rows = {number: _names(line, tabs) for number, line in lines if line}
    index: dict[str, int] = {}
    ends = array("q")
    for node, *neighbours in rows.values():
        number = index.setdefault(node, len(index))
        for neighbour in neighbours:
            ends.append(number)
            ends.append(index.setdefault(neighbour, len(index)))
    _check_names(rows, index, tabs)
    return NamedEdges(list(index), np.array(ends, dtype=np.int64).reshape(-1, 2))


def _only_tabs_separate(lines: Sequence[str]) -> bool:
    """Return True if spaces belong to names: a node's name contains one, or only tabs occur."""
    tabbed = [line for line in lines if "\t" in line]
    return any(" " in line.split("\t")[0] for line in tabbed) or (
        bool(tabbed) and not any(" " in line for line in lines)
    )


def _names(line: str, tabs: bool) -> list[str]:
    node, *neighbours = [name.strip() for name in line.split("\t") if name.strip()] if tabs else line.split()
    return [node.removesuffix(":"), *neighbours]


def _check_names(rows: Mapping[int, Sequence[str]], names: Iterable[str], tabs: bool) -> None:
    """Raise ValueError if the rows are edges or a matrix, or if a name may be part of a longer one.

    A node without a line of its own counts as such a part, unless it is a number: networkx writes a line for each node.
    """
    if any(len(set(row)) < len(row) for row in rows.values()):
        check_no_matrix(rows.values())
    nodes = {row[0] for row in rows.values()}
    edges = all(len(row) == 2 for row in rows.values())  # lines of two names mean the same in both formats
    for name in names:
        if name.startswith("{"):
            advice = EDGES
        elif not tabs and ("," in name or ";" in name):
            advice = TABS
        elif not (tabs or edges or name in nodes or name.isdecimal()):
            advice = f"{shown(name)!r} has no line of its own: give it one, or {TABS}"
        else:
            continue
        raise _refusal(next((number, row) for number, row in rows.items() if name in row), advice)
    if len(nodes) < len(rows) and not edges:
        last = {row[0]: number for number, row in rows.items()}
        twice = next((number, row) for number, row in rows.items() if last[row[0]] != number)
        raise _refusal(twice, f"line {last[twice[1][0]]} begins with this node too; {EDGES}")


def _refusal(line: tuple[int, Sequence[str]], advice: str) -> ValueError:
    number, row = line
    return InputError(f"line {number}: got {shown(' '.join(row))!r}; expected a node and all its neighbours: {advice}")
