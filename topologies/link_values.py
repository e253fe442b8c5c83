"""Turn the cells of a file into a value per link, of which only those in use must be known."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import numpy as np

from topologies.arguments import InputError, KnobError
from topologies.clock import MISSING
from topologies.formats.files import warn
from topologies.formats.named_edges import shown
from topologies.formats.speed_tables import BLANKS, LinkCells
from topologies.units import WRITTEN


def link_values(
    found: LinkCells, places: Sequence[int], read: Callable[[Any], float], names: Sequence[str], where: str
) -> tuple[np.ndarray, int]:
    """Return the values [from, to] (n, n) of the nodes at `places`, and the number of links with several rows.

    Such links get the median. `read` converts one cell, and `where` names the file, if there is one.
    """
    n, node = len(places), np.full(found.size + 1, -1)  # the last entry takes the nodes that the file lacks
    node[[*places]] = np.arange(n)
    sources, targets = node[found.pairs].T
    used = (sources >= 0) & (targets >= 0) & (sources != targets)  # the diagonal may hold anything
    links, cells = (sources * n + targets)[used], found.cells[used]
    if (numbers := _plain_numbers(read, cells)) is None:
        numbers = np.full(len(cells), MISSING)
        for k, cell in enumerate(cells):
            try:
                numbers[k] = read(cell)
            except InputError as error:
                # Files mark a failed measurement by a blank, a negative number, or a bandwidth of 0.
                written = WRITTEN.fullmatch(text := str(cell).lower())
                number = float(written[1].replace(",", ".")) if written else 1
                if not (text in BLANKS or number == 0 or (where and number < 0)):
                    got, _, expected = error.sentence.partition("; expected")
                    i, j = (shown(names[end]) for end in divmod(links[k], n))
                    raise KnobError("", f"{got} from node {i} to node {j}{where}; expected{expected}") from None
    order = np.lexsort((numbers, links))
    order = order[numbers[order] != MISSING]
    known, first, counts = np.unique(links[order], return_index=True, return_counts=True)
    values = np.full((n, n), MISSING)
    values.flat[known] = (numbers[order[first + (counts - 1) // 2]] + numbers[order[first + counts // 2]]) / 2
    if found.column:  # a row serves both directions, unless the way back has a row too
        values = np.where(np.bincount(links, minlength=n * n).reshape(n, n), values, values.T)
    return values, int((counts > 1).sum())


def unmeasured_links(latency: np.ndarray) -> np.ndarray:
    """Return a mask (n, n) of the rows and columns that hold several zeros and no other value."""
    zero = latency == 0
    positive = latency > 0
    senders = (zero.sum(axis=1) > 1) & ~positive.any(axis=1)
    receivers = (zero.sum(axis=0) > 1) & ~positive.any(axis=0)
    mask: np.ndarray = zero & (senders[:, None] | receivers) & positive.any()
    return mask


def warn_of_zeros(latency: np.ndarray, names: Sequence[str], where: str) -> None:
    """Point out zero latencies between different nodes, and name the node that has the most."""
    zero = latency == 0
    if zero.any():
        counts = zero.sum(axis=0) + zero.sum(axis=1)
        node = int(counts.argmax())
        warn(
            f"latency: got 0 for {zero.sum()} links{where}, {counts[node]} of them at node {shown(names[node])}; they "
            "take no time. If 0 means not measured, leave these cells empty, and set gaps=median"
        )


def _plain_numbers(read: Callable[[Any], float], cells: np.ndarray) -> np.ndarray | None:
    """Convert many cells at once if all are correct numbers without a unit; else return None."""
    if bool in map(type, cells):
        return None
    with suppress(ValueError, TypeError, OverflowError):
        numbers = cells.astype(np.float64)
        for extreme in (numbers.min(), numbers.max()):
            read(float(extreme))
        return numbers * read(1)
    return None
