"""Read the cells of a CSV or parquet file by column, as spreadsheets and data frames save them."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

from dsgd.errors import InputError
from topologies.formats.files import version
from topologies.formats.tables import rows_of
from topologies.formats.texts import read_text

DECIMAL_COMMA = re.compile(r"[-+]?\d+,\d+([eE][-+]?\d+)?")
THOUSANDS = re.compile(r"[-+]?[1-9]\d{0,2},\d{3}")
ROW_NUMBERS = re.compile(r"|Unnamed: \d+|__index_level_\d+__")  # the names under which pandas saves its index


@dataclass(frozen=True)
class Cells:
    """A table's cells as text by the name of their column, and where each row stands in the file."""

    file: str
    columns: dict[str, list[str]]
    places: list[str]

    def name(self, wanted: str) -> str:
        """Return the name of a column, which may be given in another letter case."""
        alike = [name for name in self.columns if name.casefold() == wanted.strip().casefold()]
        if wanted not in alike and len(alike) != 1:
            raise InputError(f"{self.file}: got no column {wanted!r}; its first row names {', '.join(self.columns)}")
        return wanted if wanted in alike else alike[0]


def number(cell: str) -> float:
    """Return the number in a cell, NaN if there is none."""
    try:
        return float(cell.replace("−", "-")) if "_" not in cell else math.nan
    except ValueError:
        return math.nan


def read_cells(file: str) -> Cells:
    """Read a table whose first row names the columns. Raise InputError naming the file."""
    path = Path(file)
    if version(path) is None or not path.is_file():
        raise InputError(f"{file}: no such file; expected a table")
    try:
        header, rows, places = _of_parquet(path) if path.suffix.lower() in (".parquet", ".pq") else _of_text(path)
    except (ValueError, OSError) as error:
        raise InputError(f"{file}: {error}") from None
    if not rows:
        raise InputError(f"{file}: got no examples; expected a row of names, and one for each example")
    named = [(name, k) for k, name in enumerate(header) if not ROW_NUMBERS.fullmatch(name)]
    if twice := [name for name, k in named if name in header[:k]]:
        raise InputError(f"{file}: got two columns {twice[0]!r}; expected a first row with a name for each")
    return Cells(file, {name: _with_points([row[k] for row in rows]) for name, k in named}, places)


def _of_text(path: Path) -> tuple[list[str], list[list[str]], list[str]]:
    if path.suffix.lower() in (".xlsx", ".xls", ".ods", ".gz", ".zip"):
        raise InputError(f"got a {path.suffix} file; expected CSV or parquet: save or unpack it as CSV")
    lines = read_text(path).split("\n")
    separator = max("\t;,|", key=lambda each: len(next(rows_of(lines, each), (0, ()))[1]))
    (first, header), *numbered = [*rows_of(lines, separator)] or [(0, [])]
    width = max((k + 1 for k, name in enumerate(header) if name), default=0)
    for line, row in numbered:
        if len(row) < width or any(row[width:]) or width < 2:
            wanted = f"{width}, as line {first} has names" if width > 1 else f"the columns' names in line {first}"
            raise InputError(
                f"line {line}: got {len(row)} cells; expected {wanted}, between commas, semicolons or tabs"
            )
        if row == header:
            raise InputError(f"line {line}: got the columns' names again; expected an example")
    for k, name in enumerate(header[:width] if separator == ";" else ()):  # where the comma is the decimal sign
        dotted = [row[k].replace(".", ",") for _, row in numbered if "." in row[k]]
        if dotted and all(map(THOUSANDS.fullmatch, dotted)):
            wanted = "numbers without them; if they are decimal points, commas or tabs between the columns"
            raise InputError(f"got points in column {name!r} that may separate thousands; expected {wanted}")
    return header, [row for _, row in numbered], [f"line {line}" for line, _ in numbered]


def _of_parquet(path: Path) -> tuple[list[str], list[list[str]], list[str]]:
    try:
        table = import_module("pyarrow.parquet").read_table(path)
    except ModuleNotFoundError:
        raise InputError("got a parquet file, which needs pyarrow; pip install pyarrow, or save it as CSV") from None
    columns = [["" if cell is None else str(cell).strip() for cell in column.to_pylist()] for column in table.columns]
    return table.column_names, [*map(list, zip(*columns, strict=True))], [f"row {k}" for k in range(len(table))]


def _with_points(cells: list[str]) -> list[str]:
    """Replace a column's decimal commas, unless all of them might separate thousands."""
    commas = {cell for cell in cells if DECIMAL_COMMA.fullmatch(cell)}
    if all(map(THOUSANDS.fullmatch, commas)) or any("." in cell for cell in cells):
        return cells
    return [cell.replace(",", ".") if cell in commas else cell for cell in cells]
