"""Read tables in plain text (.csv, .tsv) with any separator, as spreadsheets and pandas write them."""

from __future__ import annotations

import csv
import re
from itertools import islice
from typing import TYPE_CHECKING

from topologies.arguments import InputError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

SAMPLE = 100  # rows that are examined for the separator
THOUSANDS = re.compile(r"([1-9]\d{0,2})\.(\d{3})(?![\d.,eE])")
QUOTED = re.compile(r'(?<![^\s,;])(?:"[^"]*")+')
COMMENT = re.compile(r"\s*[-+.\d][^#]*#|.*?\s#(?=\s)")  # a last value up to its comment, which Ward #2 lacks
QUOTE = "expected a second one at the end of its cell, or none"


def separator_of(lines: Sequence[str]) -> str:
    """Return the character that separates at least two columns in all of the first rows; empty if there is none."""
    for separator in "\t;,":
        rows = [cells for _, cells in islice(rows_of(lines, separator, checked=False), SAMPLE)]
        if rows and min(map(len, rows)) > 1:
            return separator
    return ""


def without_comments(text: str) -> list[str]:
    """Return a table's lines without comments, which start with # at the start of a line or after its last value."""
    lines = ["" if line.lstrip().startswith("#") else line for line in text.splitlines()]
    masked = [QUOTED.sub(lambda cell: "_" * len(cell[0]), line) for line in lines]
    kept = [line.partition("#")[0] for line in masked]
    separator = separator_of(kept) or separator_of(masked)
    if separator and len({len(cells) for _, cells in rows_of(kept, separator, checked=False)}) > 1:
        # Rows have lost cells, so some # belongs to a value.
        width = min(len(cells) for _, cells in rows_of(masked, separator, checked=False))
        for number, line in enumerate(masked):
            last_value = line.split(separator, width - 1)[-1]
            comment = COMMENT.match(line, len(line) - len(last_value))
            kept[number] = line[: comment.end() - 1] if comment else line
    return [line[: len(start)] for line, start in zip(lines, kept, strict=True)]


def check_thousands(cells: Iterable[str]) -> None:
    """Raise InputError if every point in these numbers may separate thousands, as in 1.200."""
    matches = [THOUSANDS.match(cell) for cell in cells if "." in cell]
    if matches and all(matches) and (first := matches[0]):
        either = f"{first[1]}{first[2]} or {first[0]}0"
        raise InputError(f"got {first[0]!r}, whose point may separate thousands; expected {either}")


def rows_of(
    lines: Iterable[str], separator: str, *, checked: bool = True, quotes: list[str] | None = None
) -> Iterator[tuple[int, list[str]]]:
    """Yield the cells of each row that is not empty, with the number of the line where it ends.

    A stray quote takes the following rows into its cell. If `checked`, one that is never closed raises InputError, and
    the first that is closed some rows later adds a finding to the empty list `quotes`. The strict mode of csv would
    also refuse a space after a quote.
    """
    taken: list[str] = []  # the lines of the row at hand
    ended = False

    def noted() -> Iterator[str]:
        nonlocal ended
        for line in lines:
            taken.append(line)
            yield line
        ended = True

    reader = csv.reader(noted(), delimiter=separator, skipinitialspace=True)
    try:
        for row in reader:
            if checked and len(taken) > 1 and (below := [line for line in taken[1:] if line.strip()]):
                first = reader.line_num - len(taken) + 1
                if ended:
                    raise InputError(f"line {first}: got a quote that is never closed; {QUOTE}")
                look_like_rows = len(row) > 1 and all(line.count(separator) >= len(row) - 1 for line in below)
                if look_like_rows and quotes is not None and not quotes:
                    given = f"a cell in quotes up to line {reader.line_num}, whose lines look like rows"
                    quotes.append(f"line {first}: got {given}")
            taken.clear()
            cells = [*map(str.strip, row)]
            if any(cells) and not (reader.line_num == 1 and cells[0].startswith("sep=")):  # a hint for Excel
                yield reader.line_num, cells
    except csv.Error as error:
        if len(taken) > 1:
            first = reader.line_num - len(taken) + 1
            raise InputError(f"line {first}: got a quote that is open in line {reader.line_num}; {QUOTE}") from None
        raise InputError(f"line {reader.line_num}: {error}") from None
