"""A CSV or parquet table as a task: its settings, and the refusal that names all those that a file needs."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Literal, get_args, get_type_hints

from dsgd.data.files.table_advice import (
    Need,
    Unreadable,
    as_overrides,
    held_warnings,
    refusal,
    settings_for,
    warn_at_caller,
)
from dsgd.data.files.table_columns import FEW_VALUES, text_above_numbers
from dsgd.data.files.table_examples import examples_of
from dsgd.data.files.table_files import Cells, Header, read_cells
from dsgd.data_arrays.conversion.assembly import with_float64_inputs
from dsgd.data_arrays.conversion.spellings import LetterCase
from dsgd.data_arrays.examples import DataSet
from dsgd.data_arrays.representatives import Order
from dsgd.declarations import FIRST_VALUE
from dsgd.errors import InputError, bad_value, check_least, check_most
from topologies.formats.files import version

MOST_SKIPPED = 10**6
UNKNOWN = "COLUMN"  # in the settings of a refusal, for the name that only the user knows
CANDIDATES = 4  # for the label, beside the first and the last column


@dataclass(frozen=True)
class Table:
    """A CSV or parquet file with a row for each example.

    A column of text becomes one input for each of its values. Classes and owners are numbered in sorted order.

    - `file`: the table; a CSV file may be compressed as .gz
    - `y`: the column to predict
    - `x`: the columns of the inputs; by default all others
    - `test`: a table of test examples; without one, a random `test_share` of the rows, the same in every run; of
      overlapping windows the last
    - `test_share`: the fraction of the rows that is the test set, if there is no `test`
    - `labels`: classes, or numbers for a regression; auto takes fractions for numbers
    - `owner`: a column such as hospital, each of whose values is a replica that trains on its own rows
    - `standardise`: give each numeric input mean 0 and deviation 1 over the training rows
    - `without`: columns that are no inputs, such as an id
    - `missing`: drop the rows with a missing cell, or fill it with the training rows' mean or most frequent value
    - `header`: false if the first row is an example; columns then have numbers from 0, and -1 is the last;
      names if that row has names that look like an example, such as years
    - `categories`: columns whose cells are categories as they are written, also numbers, NA and ?
    - `standardise_labels`: give a regression's labels mean 0 and deviation 1; losses are then shares of their variance
    - `decimal`: the decimal sign, comma or point; the other one may separate thousands
    - `skip`: the lines above the table; 0 skips only lines that must be a title
    - `test_skip`: those of the `test` table, if they are not as many
    - `label_suffix`: a text to remove from the end of labels, such as a period
    - `separator`: the sign between the cells; spaces means any run of spaces and tabs outside quotes
    - `letter_case`: auto takes yes and Yes for one value, and asks about a and A; ignore joins these too; keep none
    - `totals`: drop a last row that has the sums of the columns, or keep it as an example
    - `line_breaks`: true if a cell in quotes has several lines that look like rows of the table
    """

    file: str
    y: str | int = "label"
    x: tuple[str | int, ...] = ()
    test: str | None = None
    test_share: float = 0.2
    labels: Literal["auto", "classes", "numbers"] = "auto"
    owner: str | int | None = None
    standardise: bool = True
    without: tuple[str | int, ...] = ()
    missing: Literal["refuse", "drop", "fill"] = "refuse"
    header: Header = True
    categories: tuple[str | int, ...] = ()
    standardise_labels: bool = False
    decimal: Literal["auto", "comma", "point"] = "auto"
    skip: int = 0
    test_skip: int | None = None
    label_suffix: str = ""
    separator: Literal["auto", "spaces", "tab", "comma", "semicolon"] = "auto"
    letter_case: LetterCase = field(default="auto", kw_only=True, metadata={FIRST_VALUE: "auto"})
    totals: Literal["refuse", "drop", "keep"] = field(default="refuse", kw_only=True, metadata={FIRST_VALUE: "refuse"})
    line_breaks: bool = field(default=False, kw_only=True, metadata={FIRST_VALUE: False})

    _order = Order(train_shuffled=True)

    def __post_init__(self) -> None:
        if not 0 < self.test_share < 1:
            raise bad_value("test_share", self.test_share, "a number between 0 and 1")
        for key in ("labels", "missing", "decimal", "separator", "letter_case", "totals"):
            if vars(self)[key] not in (allowed := get_args(get_type_hints(Table)[key])):
                raise bad_value(key, vars(self)[key], f"one of {', '.join(allowed)}")
        if self.header not in (True, False, "names"):
            raise bad_value("header", self.header, "true, false or names")
        for key in ("skip", "test_skip") if self.test_skip is not None else ("skip",):
            check_least(self, **{key: 0})
            check_most(self, **{key: MOST_SKIPPED})
        for key in ("x", "without", "categories"):
            given = vars(self)[key]
            object.__setattr__(self, key, tuple(map(str, [given] if isinstance(given, str | int) else given)))
        for key in ("file", "y", "test", "owner"):
            object.__setattr__(self, key, None if vars(self)[key] is None else str(vars(self)[key]))

    def load(self) -> DataSet:
        """Read the table. Raise ValueError naming what does not fit, and all the settings that the file needs.

        A doubtful table, such as one with a row of totals, is returned with its doubts, which refuse a training.
        """
        paths = [Path(file).absolute() for file in (self.file, self.test) if file]
        return _load(self, tuple((path, version(path)) for path in paths))


@lru_cache(maxsize=4)
def _load(spec: Table, versions: object, wide: bool = False) -> DataSet:
    """Read the tables; `versions` keeps a changed file from being taken out of the cache."""
    try:
        with held_warnings() as held:
            data = _read(spec, wide)
    except MemoryError:
        remedy = "fewer rows or columns, or the numbers in .npy files for task=arrays, which reads them step by step"
        raise InputError(f"{spec.file}: got a table that does not fit into memory; expected {remedy}") from None
    warn_at_caller(held)
    return data if wide else with_float64_inputs(data, partial(_load, spec, versions, wide=True))


def _read(spec: Table, wide: bool) -> DataSet:
    """Return the examples. If they need other settings, go on with these, to find all that the refusal must name."""
    given, tried = asdict(spec), spec
    needs: list[Need] = []
    tables: list[Cells] = []
    failed: set[Table] = set()
    while True:
        try:
            tables = tables or _tables(tried)
            if tables[0].find(str(tried.y)) is None and not (needs and tried.y == UNKNOWN):
                raise Unreadable(_label_needed(tables[0], str(tried.y)))
            data, doubts = examples_of(tried, tables, wide)
            break
        except Unreadable as error:
            needs += error.needs
            if "y" not in error.needs[0].settings:  # the user may have pasted UNKNOWN as it is
                failed.add(tried)
            before, tried = tried, replace(spec, **settings_for(needs, given))
            if tried in failed:
                # Two findings that ask for opposite settings are both named.
                opposed = [
                    need for need in needs[: -len(error.needs)] if tried != before and "decimal" in need.settings
                ]
                found = "; ".join(need.found for need in (*opposed[-1:], error.needs[0]))
                raise InputError(f"{spec.file}: {found}; expected a corrected file") from None
        except InputError as error:
            if not needs:
                raise
            raise refusal(spec.file, [*needs, Need(f"with these settings, {error}", {})], given) from None
    if not spec.line_breaks:
        doubts += _doubts_of_quotes(tables)
    if needs or data is None:
        raise refusal(spec.file, [*needs, *doubts], given)
    return _with_doubts(spec, data, doubts)


def _doubts_of_quotes(tables: Sequence[Cells]) -> list[Need]:
    """Return a doubt for each table in which a cell in quotes may have swallowed rows."""
    doubts = []
    for table in tables:
        if table.quote:
            found = f"{table.quote} (if they are, remove the quotes)"
            doubts.append(Need(found if table is tables[0] else f"{table.file}: {found}", {"line_breaks": True}))
    return doubts


def _with_doubts(spec: Table, data: DataSet, doubts: Sequence[Need]) -> DataSet:
    """Return the data with the doubts that stop a training, and warn of the others."""
    given = asdict(spec)
    for advice in doubts:
        if not advice.stops:
            remedy = as_overrides(settings_for([advice], given))
            warnings.warn(f"{spec.file}: {advice.found}; say {remedy}", stacklevel=2)
    if stopping := [doubt for doubt in doubts if doubt.stops]:
        return data.with_doubts(str(refusal(spec.file, stopping, given)))
    return data


def _tables(spec: Table) -> list[Cells]:
    read = partial(read_cells, wanted=[str(spec.y)], header=spec.header, separator=spec.separator)
    skip = spec.skip or None
    tables = [read(spec.file, skip=skip)]
    if spec.test:
        skip = skip if spec.test_skip is None else spec.test_skip
        tables.append(read(spec.test, skip=skip, of_test=True))
        if not spec.header and len(tables[1].columns) != (width := len(tables[0].columns)):
            raise InputError(f"{spec.test}: got {len(tables[1].columns)} columns; expected {width}, as in {spec.file}")
    for table, key in zip(tables, ("skip", "test_skip"), strict=False) if not spec.header else ():
        used = {table.find(str(name)) for name in (*spec.x, spec.y)} if spec.x else {*table.columns}
        used -= {table.find(str(name)) for name in (*spec.without, *spec.categories)}
        if found := text_above_numbers(table, used):
            found += ", above nothing but numbers (if the line has names, task.header=true)"
            raise Unreadable(Need(found if key == "skip" else f"{table.file}: {found}", {key: table.lines[0]}))
    return tables


def _label_needed(table: Cells, wanted: str) -> Need:
    """Ask for the label's column. A wrong guess would train without an error, so the candidates are only listed."""
    if table.named:
        return Need(table.lacks(wanted), {"y": UNKNOWN})
    counts = [len({*text.split("\n")}) for text in table.columns.values()]
    last = len(counts) - 1
    few = sorted((k for k in range(1, last) if 1 < counts[k] <= FEW_VALUES), key=counts.__getitem__)
    candidates = ", ".join(f"{k} ({counts[k]:,} values)" for k in sorted({0, last, *few[:CANDIDATES]}))
    return Need(f"got no column {wanted!r} among 0 to {last}; the label may be {candidates} or another", {"y": UNKNOWN})
