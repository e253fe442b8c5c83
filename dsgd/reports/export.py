"""Export a report's tables as CSV and its figures as SVG files."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.reports.csv_cells import csv_text as csv_text
from dsgd.reports.figures import file_names, standalone
from dsgd.storage.files import write_atomically

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from dsgd.reports.figures import Figure
    from dsgd.reports.pages import Table


def write_csv(tables: Sequence[Table], folder: Path) -> None:
    """Write each table as TITLE.csv: a line of column names, then its rows; missing values are empty."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, table in zip(file_names(tables, ".csv"), tables, strict=True):
        write_atomically(folder / name, as_csv(table))


def write_svg(figures: Sequence[Figure], folder: Path) -> None:
    """Write each figure as TITLE.svg."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, figure in zip(file_names(figures), figures, strict=True):
        write_atomically(folder / name, standalone(figure))


def as_csv(table: Table) -> str:
    return csv_text([table.columns, *table.rows])
