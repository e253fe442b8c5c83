"""Recognise the header 0,1 that pandas writes above columns without names, for example for DataFrame(graph.edges).

It looks like an edge, and nothing in the file proves that it is a header. So the line counts as an edge unless
something speaks against it.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import numpy as np

from topologies.arguments import InputError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from topologies.formats.named_edges import NamedEdges

NUMBER = re.compile(r"[-+.]*[0-9]")


def is_positions(cells: Sequence[str]) -> bool:
    """Return True if the cells count the columns from 0: `0,1` or `0,1,2`."""
    return len(cells) > 1 and list(cells) == [str(column) for column in range(len(cells))]


def is_above_data(rows: Iterable[Sequence[str]]) -> bool:
    """Return True if the first row is 0,1,2 above data that are not numbers: then it is certainly a header."""
    below = iter(rows)
    if len(first := next(below, ())) < 3 or not is_positions(first):
        return False
    data = {row[2] if len(row) > 2 else "0" for row in below}
    return bool(data) and not any(map(NUMBER.match, data))


def is_header(found: NamedEdges, cells: Sequence[str], number: int) -> bool:
    """Return True if the first of the rows that `found` was read from is a header. `number` is its line.

    Raise ValueError if it is as likely an edge: if it has the weight 2, or if without it all nodes have the same number
    of neighbours.
    """
    below = found.pairs[1:]
    if (np.sort(below, axis=1) == (0, 1)).all(axis=1).any():
        return True  # the edge occurs again below
    degrees = np.bincount(below.ravel())
    if len(below) > 2 and (len(cells) > 2 or len(set(degrees[degrees > 0])) == 1):
        raise InputError(
            f"line {number}: got {','.join(cells)!r}, an edge or the header that pandas writes above columns without "
            "names; expected the header source,target: write it above if this is an edge, or else in its place"
        )
    return False
