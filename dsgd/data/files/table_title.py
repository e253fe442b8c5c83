"""Find the lines above a table, such as a title, that are neither its names nor an example."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from dsgd.data_arrays.conversion.values import MISSING

Row = Sequence[str]
NUMERIC = re.compile(r"[-+−]?[.,]?\d[\d.,eE+-]*")
CANDIDATES = 5  # rows of the table's width that may be its header


@dataclass(frozen=True)
class Title:
    """The lines above a table.

    Args:
        line: The first of them that is not empty, counted from 1.
        skip: Their number.
        is_certain: False if they may also be a faulty part of the table.
    """

    line: int
    skip: int
    is_certain: bool


def width_of(first: Row, header: bool) -> int:
    """Return the number of columns of a table that begins with this row."""
    return max((k + 1 for k, name in enumerate(first) if name or not header), default=0)


def fits(row: Row, width: int) -> bool:
    """Return True if a row has `width` cells, apart from further separators at its end."""
    return len(row) >= width and not any(row[width:])


def is_sparse(row: Row, usual: int) -> bool:
    """Return True if a row has one text, or at most half the `usual` number."""
    return sum(map(bool, row)) <= max(1, usual / 2)


def title_of(readings: Iterable[Sequence[tuple[int, Row]]], wanted: Collection[str], header: bool) -> Title | None:
    """Return the title of a file whose first row may not begin the table; None if it has none.

    Args:
        readings: The first rows with their lines, as each possible separator divides them.
        wanted: Names in lower case, of which the header has at least one.
        header: False if the table begins with an example.
    """
    candidates = []
    for numbered in filter(None, readings):
        rows = [row for _, row in numbered]
        usual = Counter(sum(map(bool, row)) for row in rows).most_common(1)[0][0]
        starts = [k for k in range(len(rows)) if not is_sparse(rows[k], usual) and _begins_table(rows[k:], header)]
        named = [k for k in starts[:CANDIDATES] if _has_name(rows[k:], wanted)]
        if starts:
            start = (named or starts)[0]
            candidates.append(((not named, numbered[start][0], -usual), numbered, start, usual))
    if not candidates:
        return None
    (is_unnamed, line, _), numbered, start, usual = min(candidates, key=lambda candidate: candidate[0])
    rows = [row for _, row in numbered]
    above, table = rows[:start], rows[start:]
    if not above:
        return None

    if not header:
        is_certain = all(_is_no_example(row, table) for row in above)
    elif not is_unnamed:
        # pandas leaves the first name empty.
        is_certain = all(sum(map(bool, row[1:])) != width_of(table[0], header) - 1 for row in above)
    elif any(cell.casefold() in wanted for row in above if not is_sparse(row, 1) for cell in row):
        return None  # these are the names, but of another number of columns, as R writes them
    else:
        is_certain = all(is_sparse(row, usual) for row in above)
        if not is_certain and any(map(NUMERIC.fullmatch, table[0])):
            return None
    return Title(numbered[0][0], line - 1, is_certain)


def _begins_table(rows: Sequence[Row], header: bool) -> bool:
    """Return True if most other rows have the width of the first."""
    width = width_of(rows[0], header)
    return sum(fits(row, width) for row in rows[1:]) > (len(rows) - 1) / 2


def _has_name(rows: Sequence[Row], wanted: Collection[str]) -> bool:
    """Return True if the first row has a wanted name, which is no value of its column."""
    names = [(k, cell) for k, cell in enumerate(rows[0]) if cell.casefold() in wanted]
    return any(cell not in _column(rows[1:], k) for k, cell in names)


def _is_no_example(row: Row, table: Sequence[Row]) -> bool:
    """Return True if a row of another width, or with many gaps, begins with a text that its column cannot have."""
    place, text = next((k, cell) for k, cell in enumerate(row) if cell)
    cells = _column(table, place)
    if NUMERIC.match(text) or text.lower() in MISSING or text in cells:
        return False
    if len(row) == 1 or all(map(NUMERIC.fullmatch, cells)):
        return True
    has_ids = len({*cells}) == len(cells)
    return not has_ids and (len(row) != len(table[0]) or is_sparse(row, 1))


def _column(rows: Sequence[Row], place: int) -> list[str]:
    """Return the cells of a column that are not missing."""
    return [row[place] for row in rows if place < len(row) and row[place].lower() not in MISSING]
