"""Read tables in plain text (.csv, .tsv) with any separator, as spreadsheets and pandas write them."""

from __future__ import annotations

import csv
from itertools import islice
from typing import TYPE_CHECKING

from topologies.arguments import InputError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

SAMPLE = 100  # rows that are examined for the separator


def separator_of(lines: Sequence[str]) -> str:
    """Return the character that separates at least two columns in all of the first rows; empty if there is none."""
    for separator in "\t;,":
        rows = [cells for _, cells in islice(rows_of(lines, separator), SAMPLE)]
        if rows and min(map(len, rows)) > 1:
            return separator
    return ""


def rows_of(lines: Sequence[str], separator: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the cells of each row that is not empty, with the number of the line where it ends."""
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True)
    try:
        for row in reader:
            cells = [cell.strip() for cell in row]
            if any(cells) and not (reader.line_num == 1 and cells[0].startswith("sep=")):  # a hint for Excel
                yield reader.line_num, cells
    except csv.Error as error:
        raise InputError(f"line {reader.line_num}: {error}") from None
