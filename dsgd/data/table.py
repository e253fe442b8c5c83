"""A CSV or parquet table as a task: its columns become inputs, labels, and the owners of the rows."""

from __future__ import annotations

import re
import unicodedata
import warnings
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Literal

import numpy as np

from dsgd.data.assembly import assembled, warn_of_spellings
from dsgd.data.examples import DataSet, Examples
from dsgd.data.labels import Array, kind_of
from dsgd.data.reading import FILL, LARGEST, MISSING
from dsgd.data.table_files import Cells, number, read_cells
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError, KnobError, bad_value
from topologies.formats.files import version

MOST_VALUES = 100  # of a column of text; one with more is a name or a remark
FEW_VALUES = 10
NEARLY_A_NUMBER = re.compile(r"[-+−(']?[$€£]?\s?[\d.,][\d.,\s']*([eE][-+]?\d+)?[%$€£)]?")


@dataclass(frozen=True)
class Table:
    """A CSV or parquet file with a row for each example, below a row of names.

    A column of text becomes one input for each of its values. Classes and owners are numbered in sorted order.

    - `file`: the table
    - `y`: the column to predict
    - `x`: the columns of the inputs; by default all others
    - `test`: a table of test examples; without one, a random `test_share` of the rows, the same in every run
    - `labels`: classes, or numbers for a regression; auto takes fractions for numbers
    - `owner`: a column such as hospital, each of whose values is a replica that trains on its own rows
    - `standardise`: give each numeric input mean 0 and deviation 1 over the training rows
    """

    file: str
    y: str = "label"
    x: tuple[str, ...] = ()
    test: str | None = None
    test_share: float = 0.2
    labels: Literal["auto", "classes", "numbers"] = "auto"
    owner: str | None = None
    standardise: bool = True

    def __post_init__(self) -> None:
        if not 0 < self.test_share < 1:
            raise bad_value("test_share", self.test_share, "a number between 0 and 1")
        if self.labels not in ("auto", "classes", "numbers"):
            raise bad_value("labels", self.labels, "one of auto, classes, numbers")
        object.__setattr__(self, "x", (self.x,) if isinstance(self.x, str) else tuple(self.x))
        object.__setattr__(self, "file", str(self.file))
        object.__setattr__(self, "test", self.test and str(self.test))

    def load(self) -> DataSet:
        """Read the table. Raise ValueError naming file, line and column of what does not fit."""
        paths = [Path(file).absolute() for file in (self.file, self.test) if file]
        return _load(self, tuple((path, version(path)) for path in paths))


@lru_cache(maxsize=4)
def _load(spec: Table, versions: object) -> DataSet:
    """Read the tables; `versions` keeps a changed file from being taken out of the cache."""
    first = read_cells(spec.file)
    tables = [first, *([read_cells(spec.test)] if spec.test else [])]
    label, owner = first.name(spec.y), spec.owner and first.name(spec.owner)
    columns = [*map(first.name, spec.x)] or [name for name in first.columns if name not in (label, owner)]
    if not columns or label in columns:
        raise bad_value("x", columns, f"some columns other than {label!r}")
    owners = None
    if owner:
        sites, owners = np.unique(_values(tables, owner), return_inverse=True)
        warn_of_spellings(f"{owner}: got owners", [*map(str, sites.tolist())])
    trained, tested = _split(spec, tables, owners)
    x = np.concatenate([_inputs(tables, name, trained, spec.standardise) for name in columns], axis=1)
    y, names = _labels(spec, _values(tables, label, numbers=spec.labels == "numbers"))
    whole = Examples(x.astype(np.float32), y, owners)
    return assembled(whole.subset(trained), whole.subset(tested), "classes" if names else "numbers", names=names)


def _split(spec: Table, tables: list[Cells], owners: Array | None) -> tuple[Array, Array]:
    """Return the training rows, shuffled since tables are often sorted, and the test rows: a share of each owner's."""
    count = len(tables[0].places)
    order = generator(0, "table").permutation(count)
    if spec.test:
        if owners is not None and len(np.setdiff1d(owners[count:], owners[:count])):
            raise bad_value("test", spec.test, f"only values of {spec.owner!r} that {spec.file} has")
        return order, count + np.arange(len(tables[1].places))
    groups = [order] if owners is None else [order[owners[order] == k] for k in range(owners.max() + 1)]
    tested = np.concatenate([rows[: min(len(rows) - 1, round(spec.test_share * len(rows)))] for rows in groups])
    if not len(tested):
        raise bad_value("test_share", spec.test_share, f"a share that leaves some of the {count} rows for the test")
    return order[~np.isin(order, tested)], np.sort(tested)


def _values(tables: list[Cells], column: str, numbers: bool = False) -> Array:
    """Return a column of all tables: as numbers if most cells look so, else as text. Refuse what is missing."""
    cells = [cell for table in tables for cell in table.columns[table.name(column)]]
    numbers = numbers or sum(bool(NEARLY_A_NUMBER.fullmatch(cell)) for cell in cells) > len(cells) / 2
    values = np.array([number(cell) if numbers else unicodedata.normalize("NFC", cell) for cell in cells])
    # "None" may be a value of a column of text, but not of one whose other cells are numbers.
    absent = MISSING if any(map(NEARLY_A_NUMBER.fullmatch, cells)) else MISSING - {"none"}
    wrong = ~(np.abs(values) <= LARGEST) if numbers else np.array([cell.lower() in absent for cell in cells])
    if wrong.any():
        k = int(wrong.argmax())
        place = [f"{table.file}, {place}" for table in tables for place in table.places][k]
        wanted = f"a value: {FILL}" if cells[k].lower() in MISSING else "a finite number, written as 1234.5"
        raise InputError(f"{place}: got {cells[k]!r} in column {column!r}; expected {wanted}")
    if not numbers and len(kinds := {*cells}) > FEW_VALUES and all(cell[0].isdigit() for cell in kinds):
        given = f"{len(kinds)} different texts such as {cells[0]!r}, each of which becomes a category"
        warnings.warn(f"{column}: got {given}; write amounts and dates as plain numbers", stacklevel=2)
    return values


def _inputs(tables: list[Cells], column: str, trained: Array, standardise: bool) -> Array:
    """Return the inputs (N, k) that a column makes."""
    values = _values(tables, column)
    if values.dtype.kind == "f":
        mean, deviation = (values[trained].mean(), values[trained].std()) if standardise else (0, 1)
        return ((values - mean) / (deviation if np.ptp(values[trained]) else 1))[:, None]
    known = np.unique(values[trained])
    if len(known) > MOST_VALUES:
        wanted = f"at most {MOST_VALUES}: name the columns of the inputs without it"
        raise KnobError("x", f"got {len(known)} different texts in column {column!r}; expected {wanted}")
    warn_of_spellings(f"{column}: got values", np.unique(values).tolist())
    return values[:, None] == known


def _labels(spec: Table, values: Array) -> tuple[Array, dict[str, int]]:
    """Return the labels, and the classes by name; a regression has none."""
    numeric = values.dtype.kind == "f"
    if numeric and kind_of(values, spec.labels) == "numbers":
        return values, {}
    names, y = np.unique(values, return_inverse=True)
    if numeric and spec.labels == "auto" and (len(names) > min(MOST_VALUES, len(y) / 3) or (names % 1).any()):
        given = f"{len(names)} different numbers in column {spec.y!r}"
        raise KnobError("labels", f"got auto for {given}; expected numbers for a regression, or classes")
    return y, {str(name): k for k, name in enumerate(names.tolist())}
