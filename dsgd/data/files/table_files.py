"""Read the cells of a CSV or parquet file by column, as spreadsheets and data frames save them."""

from __future__ import annotations

import gzip
import math
import re
import zlib
from array import array
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from importlib import import_module
from itertools import chain, islice
from pathlib import Path
from typing import Any, Literal

import numpy as np

from dsgd.data.files.table_advice import Need, Unreadable, listed
from dsgd.data.files.table_title import NUMERIC, Title, fits, is_sparse, title_of, width_of
from dsgd.data_arrays.columns import Array, Columns
from dsgd.data_arrays.conversion.spellings import LetterCase, Spellings, spellings_of
from dsgd.data_arrays.conversion.values import MISSING
from dsgd.errors import InputError, MissingFile
from topologies.formats.files import version
from topologies.formats.tables import SAMPLE, rows_of
from topologies.formats.texts import NUL, OTHER_ENCODING

ROW_NUMBERS = re.compile(r"|Unnamed: \d+|__index_level_\d+__")  # the names under which pandas saves its index
LIBSVM = re.compile(r"[-+]?[\d.,]+(\s+(qid|\d+):[-+\d.eE]+)+\s*(#.*)?")
SEPARATORS = {"auto": "\t;,|", "spaces": " ", "tab": "\t", "comma": ",", "semicolon": ";"}
NUMBERS_IN_A_CELL = re.compile(r"[-+.\d?][-+.\deE]*( +[-+.\d?][-+.\deE]*){2,}")
CELLS_AT_ONCE = 200_000

Header = bool | Literal["names"]
Line = tuple[int, list[str]]  # its number and its cells


@dataclass(frozen=True)
class Cells:
    """A table's cells as text.

    Args:
        file: The file's name, for messages.
        columns: Each column by name, as one text with a line for each cell. A string for each cell would take ten times
            the size of the file.
        lines: The line of each row in the file; in parquet, the row's number.
        separator: The sign between the cells; empty for parquet.
        named: False if the columns have numbers instead of names.
        vectors: The columns of a parquet file whose cells are lists or records.
        notes: The words for the data line on the lines that were skipped.
        doubts: The reasons why the user may mean other names.
        quote: The finding of a cell in quotes that may have swallowed rows; empty if there is none.
    """

    file: str
    columns: dict[str, str]
    lines: Sequence[int]
    separator: str = ""
    named: bool = True
    vectors: frozenset[str] = frozenset()
    notes: tuple[str, ...] = ()
    doubts: tuple[Need, ...] = ()
    quote: str = ""

    def __len__(self) -> int:
        return len(self.lines)

    def place(self, row: int) -> str:
        """Return the place of a row in the file, for messages."""
        return f"{'line' if self.separator else 'row'} {self.lines[row]}"

    def head(self, count: int) -> Cells:
        """Return the first rows."""
        columns = {name: "\n".join(text.split("\n")[:count]) for name, text in self.columns.items()}
        return replace(self, columns=columns, lines=self.lines[:count])

    def find(self, wanted: str) -> str | None:
        """Return the name of a column, given in any letter case, or by a number from the end; None if there is none."""
        if wanted in self.columns:
            return wanted
        if not self.named and re.fullmatch(r"-[1-9]\d{0,8}", wanted):
            wanted = str(len(self.columns) + int(wanted))
        alike = self._by_lower_case.get(wanted.strip().casefold(), [])
        return alike[0] if len(alike) == 1 else None

    def name(self, wanted: str) -> str:
        """Return what `find` does. Raise InputError if there is no such column."""
        if (name := self.find(wanted)) is None:
            raise InputError(f"{self.file}: {self.lacks(wanted)}")
        return name

    def lacks(self, wanted: str) -> str:
        """Say that a column does not exist, and which ones do."""
        if self.named:
            return f"got no column {wanted!r}; its first row names {listed([*self.columns])}"
        return f"got no column {wanted!r}; its columns have the numbers 0 to {len(self.columns) - 1}"

    @cached_property
    def _by_lower_case(self) -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for name in self.columns:
            found.setdefault(name.casefold(), []).append(name)
        return found


@dataclass(frozen=True, eq=False)
class FileColumns(Mapping[str, Array]):
    """The columns of the training table followed by the test table's, which stay text until one is asked for.

    Args:
        tables: The training table, and the test table if there is one.
        letter_case: The spellings that are one value.
        verbatim: The columns whose cells stay as they are written.
    """

    tables: tuple[Cells, ...]
    letter_case: LetterCase = "keep"
    verbatim: frozenset[str] = frozenset()

    @classmethod
    def of(cls, tables: Sequence[Cells], letter_case: LetterCase, verbatim: Collection[str]) -> FileColumns:
        """Keep the cells without the numbers of their lines."""
        return cls(tuple(replace(table, lines=range(len(table))) for table in tables), letter_case, frozenset(verbatim))

    def __getitem__(self, wanted: str) -> Array:
        cells = self._cells(wanted)
        # Numbers sort as numbers, unless that would join two cells, such as long ids or 1.1 and 1.10.
        numbers = {cell: number(cell) if cell else math.inf for cell in {*cells}}
        if len({value for value in numbers.values() if not math.isnan(value)}) == len(numbers):
            return np.array([numbers[cell] for cell in cells])
        called = self.spellings(wanted).called
        return np.array([called[cell] for cell in cells], object)

    def spellings(self, wanted: str) -> Spellings:
        """Return the values that the cells of a column stand for."""
        cells, first = self._cells(wanted), self.tables[0]
        name = first.name(wanted)
        counts = dict.fromkeys(cells, 0) | Counter(cells[: len(first)])
        return spellings_of(name, counts, "keep" if name in self.verbatim else self.letter_case)

    def _cells(self, wanted: str) -> list[str]:
        if self.tables[0].find(wanted) is None:
            raise KeyError(wanted)
        cells: list[str] = []
        for table in self.tables:
            name = table.find(wanted)
            cells += [""] * len(table) if name is None else table.columns[name].split("\n")
        return cells

    def __iter__(self) -> Iterator[str]:
        return iter(self.tables[0].columns)

    def __len__(self) -> int:
        return len(self.tables[0].columns)


def column_spellings(columns: Columns, name: str | None) -> Spellings:
    """Return the spellings in a column beside the examples; none unless a table has that column."""
    source = columns.source
    if name is None or not isinstance(source, FileColumns) or source.tables[0].find(name) is None:
        return Spellings({})
    return source.spellings(name)


def number(cell: str) -> float:
    """Return the number in a cell, NaN if there is none."""
    try:
        return float(cell.replace("−", "-")) if "_" not in cell else math.nan
    except ValueError:
        return math.nan


def read_cells(
    file: str,
    wanted: Sequence[str],
    *,
    header: Header = True,
    skip: int | None = None,
    separator: str = "auto",
    of_test: bool = False,
) -> Cells:
    """Read a table.

    Args:
        file: A parquet file, or text that may be compressed by gzip.
        wanted: The column to predict, then any others that are known. They help to find the row of names.
        header: False if the first row of a text is an example; "names" if it has names, however they look.
        skip: The lines of a text that stand above the table; None for those that can only be a title.
        separator: A key of `SEPARATORS`.
        of_test: True for the table of test examples, which has its own setting for `skip`.

    Raises:
        Unreadable: The file needs another `header`, `skip` or `separator`.
        InputError: It is no table; the message names it.
    """
    path = Path(file)
    if version(path) is not None and path.is_dir():
        raise InputError(f"{file}: got a folder; expected one CSV or parquet file: join its parts into one")
    if version(path) is None or not path.is_file():
        raise InputError(MissingFile(f"{file}: no such file; expected a table"))
    if path.suffix.lower() in (".xlsx", ".xls", ".ods", ".zip", ".bz2", ".xz"):
        raise InputError(f"{file}: got a {path.suffix} file; expected CSV or parquet: save or unpack it as CSV")
    try:
        if path.suffix.lower() in (".parquet", ".pq"):
            return _of_parquet(file, bool(header))
        return _of_text(file, wanted, header, skip, SEPARATORS[separator], of_test)
    except Unreadable:
        raise
    except UnicodeDecodeError:
        raise InputError(f"{file}: {OTHER_ENCODING}") from None
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise InputError(f"{file}: got a damaged file ({error}); expected a whole one, as gzip writes it") from None
    except (ValueError, OSError) as error:
        raise InputError(f"{file}: {error}") from None


def _lines(file: str, skip: int) -> Iterator[str]:
    """Yield the lines without their ends. Those to skip are empty, so that the others keep their numbers."""
    open_file = gzip.open if file.lower().endswith(".gz") else open
    with open_file(file, "rt", encoding="utf-8-sig") as text:
        for k, line in enumerate(text):
            if k < 2 and NUL in line:  # further down it is a stray character in a cell
                raise InputError(OTHER_ENCODING)
            yield line.removesuffix("\n") if k >= skip else ""


def _rows(
    lines: Iterable[str], separator: str, *, checked: bool = True, quotes: list[str] | None = None
) -> Iterator[Line]:
    """Yield what `rows_of` does. As the separator, a space stands for any run of spaces and tabs."""
    if separator == " ":
        lines = (line.replace("\t", " ").strip() for line in lines)
    return rows_of(lines, separator, checked=checked, quotes=quotes)


def _of_text(
    file: str, wanted: Sequence[str], header: Header, skip: int | None, separators: str, of_test: bool
) -> Cells:
    skipped = skip or 0
    top = [*islice(_lines(file, skipped), skipped + SAMPLE)]
    separator = max(separators, key=lambda each: len(next(_rows(top, each, checked=False), (0, ()))[1]))
    quotes: list[str] = []
    rows = _rows(_lines(file, skipped), separator, quotes=quotes)
    first, names = next(rows, (0, []))
    sample = [*islice(rows, min(SAMPLE, 2 + CELLS_AT_ONCE // (1 + len(names))))]
    width = width_of(names, bool(header))

    known = {name.strip().casefold() for name in wanted if header and not NUMERIC.fullmatch(name)}
    is_usable = _is_usable(names, width, sample, known)
    if not is_usable:
        _check_libsvm(top)
    title = None
    if not is_usable or (not header and is_sparse(names, width)):
        title = title_of(([*_rows(top, each, checked=False)] for each in separators), known, bool(header))
    if title and title.is_certain and skip is None:
        table = _of_text(file, wanted, header, title.skip, separators, of_test)
        text = top[title.line - 1].strip(f"{separators} ")[:40]
        note = f"title skipped above line {title.skip + 1}{' of the test file' * of_test}: {text!r}"
        return replace(table, notes=(note,))
    if title and not is_usable:
        raise Unreadable(_need_of_skip(file, title, top[title.line - 1], of_test))
    if separators == SEPARATORS["auto"] and (width < 2 or separator == "\t"):
        _check_spaces(top, width, [row for _, row in sample])
    doubts: tuple[Need, ...] = ()
    if not header:
        sample.insert(0, (first, names))
    elif width > 1 and not of_test and header != "names":
        doubts = _doubts_of_names(first, names, [row for _, row in sample], wanted[0])
    if not sample or not names:
        raise InputError("got no examples; expected a row of names, and one for each example")

    lines, texts = _by_column(chain(sample, rows), first, names, bool(header), separators)
    quote = quotes[0] if quotes else ""
    if header:
        return Cells(file, _by_name(names, texts), lines, separator, doubts=doubts, quote=quote)
    while not texts[-1].strip():  # a separator at the end of each line
        texts.pop()
    return Cells(file, {str(k): text for k, text in enumerate(texts)}, lines, separator, named=False, quote=quote)


def _is_usable(names: Sequence[str], width: int, sample: Iterable[Line], known: set[str]) -> bool:
    """Return True if a first row can begin the table: it has a `known` name, if any is, and the next rows' width."""
    if width < 2 or (known and known.isdisjoint(map(str.casefold, names))):
        return False
    return all(fits(row, width) for _, row in sample)


def _need_of_skip(file: str, title: Title, text: str, of_test: bool) -> Need:
    """Ask whether the lines that begin with `text` are a title."""
    found = f"line {title.line}: got {text[:30]!r}, which may be a title above the table"
    if of_test:
        return Need(f"{file}: {found}", {"test_skip": title.skip})
    return Need(found, {"skip": title.skip})


def _by_column(
    numbered: Iterator[Line], first: int, names: list[str], header: bool, separators: str
) -> tuple[array[int], list[str]]:
    """Return the line of each row, and each column's cells as one text. Line `first` has the `names`."""
    width = width_of(names, header)
    lines = array("q")
    pieces: list[list[str]] = [[] for _ in range(width)]
    while some := [*islice(numbered, max(1, CELLS_AT_ONCE // width))]:
        for line, row in some:
            if not fits(row, width) or width < 2:
                wanted = f"{width}, as line {first} has" if width > 1 else f"several columns in line {first}"
                between = "commas, semicolons or tabs" if len(separators) > 1 else "the signs that task.separator names"
                raise InputError(f"line {line}: got {len(row)} cells; expected {wanted}, between {between}")
            if header and row == names:
                raise InputError(f"line {line}: got the columns' names again; expected an example")
            lines.append(line)
        for piece, cells in zip(pieces, zip(*(row for _, row in some), strict=False), strict=False):
            piece.append("\n".join(cells))
    return lines, ["\n".join(pieces.pop()) for _ in range(width)][::-1]


def _by_name(names: Sequence[str], texts: Iterable[str]) -> dict[str, str]:
    columns: dict[str, str] = {}
    for name, text in zip(names, texts, strict=False):
        if name in columns:
            raise InputError(f"got two columns {name!r}; expected a first row with a name for each")
        if not ROW_NUMBERS.fullmatch(name):
            columns[name] = text
    return columns


def _check_libsvm(top: Sequence[str]) -> None:
    """Raise InputError if the first lines are in LIBSVM's format."""
    written = [line.strip() for line in top if line.strip()]
    if sum(bool(LIBSVM.fullmatch(line)) for line in written) > len(written) / 2:
        raise InputError("got lines of a label and pairs INDEX:VALUE; expected a table, or task=libsvm for this format")


def _check_spaces(top: Sequence[str], width: int, rows: Sequence[Sequence[str]]) -> None:
    """Raise Unreadable if spaces separate more columns than the `width` that other signs give the first `rows`."""
    widths = [len(row) for _, row in _rows(top, " ", checked=False)]
    usual, count = Counter(widths).most_common(1)[0] if widths else (0, 0)
    if usual <= width or count <= len(widths) / 2:
        return
    # Between tabs, spaces are mostly part of a text. But some files have a tab before their last column only.
    if width < 2 or (rows and widths[0] == usual and all(any(map(NUMBERS_IN_A_CELL.fullmatch, row)) for row in rows)):
        other = " (if not, task.separator=tab)" * (width > 1)
        raise Unreadable(Need(f"got {usual} columns between spaces{other}", {"separator": "spaces"}))


def _doubts_of_names(line: int, names: list[str], rows: list[list[str]], label: str) -> tuple[Need, ...]:
    """Doubt a first row that looks like an example. Raise Unreadable if it cannot be the names."""
    if not rows or names == [*map(str, range(len(names)))]:  # pandas calls nameless columns so
        return ()

    def is_number(cell: str) -> bool:
        return not math.isnan(number(cell.replace(",", ".")))

    recurs: dict[str, bool] = {}  # for each column of text: its first cell is also among the others
    for k, name in enumerate(names):
        cells = [row[k] for row in rows if k < len(row) and row[k].lower() not in MISSING]
        if name.lower() in MISSING or not cells:
            continue
        if not all(map(is_number, cells)):
            recurs[name] = name in cells or (is_number(name) and any(map(is_number, cells)))
        elif not is_number(name):
            return ()
    if sum(recurs.values()) < len(recurs) / 2 or not recurs.get(label, True):
        return ()
    found = f"line {line}: got {', '.join(names[:4])[:40]}, which looks like an example, not names"
    if label in names and len({*names}) == len(names):
        return (Need(f"{found} (if it has names, task.header=names)", {"header": False, "y": names.index(label)}),)
    raise Unreadable(Need(found, {"header": False}))


def _of_parquet(file: str, header: bool) -> Cells:
    try:
        table = import_module("pyarrow.parquet").read_table(file)
    except ModuleNotFoundError:
        raise InputError("got a parquet file, which needs pyarrow; pip install pyarrow, or save it as CSV") from None
    if not header:
        raise InputError("got header=false for a parquet file; expected true: its columns have names")
    if not len(table):
        raise InputError("got no examples; expected a row for each")
    vectors = frozenset(field.name for field in table.schema if field.type.num_fields)

    def text_of(name: str, column: Any) -> str:
        cells = [] if name in vectors else column.to_pylist()
        return "\n".join("" if cell is None else str(cell).strip().replace("\n", "\v") for cell in cells)

    texts = map(text_of, table.column_names, table.columns)
    return Cells(file, _by_name(table.column_names, texts), range(len(table)), vectors=vectors)
