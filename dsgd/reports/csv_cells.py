"""Write cells as CSV that a spreadsheet does not compute."""

import csv
import re
from collections.abc import Iterable
from types import SimpleNamespace

from dsgd.storage.safe_yaml import NUMBER

FORMULA = re.compile(r"[=+\-@\t\r\n]")  # the start of a cell that a spreadsheet computes; page.js has the same rule


def csv_text(lines: Iterable[Iterable[object]]) -> str:
    """Format lines of cells as CSV, without formulas."""
    # The writer quotes cells with a character of its line end; readers accept both "\r" and "\n".
    writer = csv.writer(SimpleNamespace(write=str), lineterminator="\r\n")
    return "".join(writer.writerow(map(_inert, line)).removesuffix("\r\n") + "\n" for line in lines)


def _inert(cell: object) -> object:
    """Add an apostrophe before text that a spreadsheet would compute, since names may come from untrusted files."""
    formula = isinstance(cell, str) and FORMULA.match(cell) and not NUMBER.fullmatch(cell)
    return f"'{cell}" if formula else cell
