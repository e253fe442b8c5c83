"""Make examples of a table's columns: inputs, labels, the owners of the rows, and the rows for the test."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import InitVar, dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Literal, Protocol

import numpy as np

from dsgd.data.files.table_advice import Need, Unreadable, listed
from dsgd.data.files.table_columns import (
    FEW_VALUES,
    Reading,
    Values,
    cell_at,
    is_id,
    is_sorted,
    is_sum,
    missing_marks,
    read_column,
)
from dsgd.data.files.table_files import ROW_NUMBERS, Cells, FileColumns
from dsgd.data.overlap import Split, last_rows, neighbours, reach_in
from dsgd.data.partition import IndexLists, ListedRows
from dsgd.data_arrays.columns import NO_COLUMNS, Columns
from dsgd.data_arrays.conversion.assembly import assembled
from dsgd.data_arrays.conversion.labels import Array, kind_of
from dsgd.data_arrays.conversion.scales import large_labels, scale_of, standardised_labels
from dsgd.data_arrays.conversion.spellings import LetterCase
from dsgd.data_arrays.described import Column
from dsgd.data_arrays.encoding import Encoding, InputColumn, Scale, TableLayout
from dsgd.data_arrays.examples import DataSet, Examples, Inputs, Labels
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError, KnobError, bad_value

MOST_VALUES = 100  # of a column of text; one with more is a name or a remark
MOST_CATEGORIES = 1000  # of a column that `categories` names


class Settings(Protocol):
    """The parameters of `Table` that decide what becomes of the cells."""

    @property
    def y(self) -> str | int: ...
    @property
    def x(self) -> tuple[str | int, ...]: ...
    @property
    def test_share(self) -> float: ...
    @property
    def labels(self) -> Literal["auto", "classes", "numbers"]: ...
    @property
    def owner(self) -> str | int | None: ...
    @property
    def standardise(self) -> bool: ...
    @property
    def without(self) -> tuple[str | int, ...]: ...
    @property
    def missing(self) -> str: ...
    @property
    def categories(self) -> tuple[str | int, ...]: ...
    @property
    def standardise_labels(self) -> bool: ...
    @property
    def decimal(self) -> str: ...
    @property
    def label_suffix(self) -> str: ...
    @property
    def separator(self) -> str: ...
    @property
    def letter_case(self) -> LetterCase: ...
    @property
    def totals(self) -> str: ...


@dataclass(frozen=True, eq=False, init=False)
class Rows(Examples):
    """The training examples of a table, which are shuffled, with their places in the file.

    Args:
        rows: The row of each example, counted from 0 below the names, (N,); None if they are not known.
        in_file: The number of rows in the file.
        before: The `x`, `y` and `rows` of the examples that `replace` made these from.
    """

    # As in `Examples`, these are no fields.
    if TYPE_CHECKING:
        rows: Labels | None = None
        in_file: int = 0
        before: tuple[object, object, object] = (None, None, None)
    else:
        columns: InitVar[Columns] = NO_COLUMNS
        rows: InitVar[Labels | None] = None
        in_file: InitVar[int] = 0
        before: InitVar[tuple[object, object, object]] = (None, None, None)

    def __init__(
        self,
        x: Inputs,
        y: Array,
        owners: Labels | None = None,
        *,
        columns: Columns = NO_COLUMNS,
        rows: Labels | None = None,
        in_file: int = 0,
        before: tuple[object, object, object] = (None, None, None),
    ) -> None:
        # New inputs for the same labels, or the reverse, are in the same order. If both are new, it may be any.
        moved = rows is before[2] and x is not before[0] and y is not before[1]
        if rows is not None and (moved or not len(rows) == len(x) == len(y)):
            rows, columns = None, NO_COLUMNS
        super().__init__(x, y, owners, columns=columns)
        vars(self).update(rows=rows, in_file=in_file, before=(x, y, rows))

    def subset(self, chosen: slice | Array) -> Rows:
        """Return some of the examples, by slice, indices or mask."""
        some = super().subset(chosen)
        rows = None if self.rows is None else self.rows[chosen]
        return replace(self, x=some.x, y=some.y, owners=some.owners, rows=rows, columns=some.columns)

    def listed_by(self, lists: IndexLists) -> IndexLists | ListedRows:
        """Return the partition in which the numbers of the lists mean the file's rows, if these are known."""
        return lists if self.rows is None else ListedRows(lists, self.rows, self.in_file)


def examples_of(spec: Settings, tables: Sequence[Cells], wide: bool = False) -> tuple[DataSet | None, list[Need]]:
    """Return the data set, and the settings that it probably needs besides.

    Without a column `spec.y` there is no data set, but the inputs are still checked. `wide` reads them in float64.

    Raises:
        Unreadable: The tables need other settings.
        InputError: No setting helps.
    """
    categories = {tables[0].name(str(name)) for name in spec.categories}
    inputs, label, owner = _columns(spec, tables, categories)
    notes = [note for table in tables for note in table.notes]
    totals = _rows_of_totals(tables, [*inputs, label]) if label and spec.totals != "keep" else {}
    if totals and spec.totals == "drop":
        # The columns are read again, since the sums may have changed their kind.
        starts = np.cumsum([0, *map(len, tables)])
        tables = [table.head(totals[k][0] - starts[k]) if k in totals else table for k, table in enumerate(tables)]
        inputs, label, owner = _columns(spec, tables, categories)
        notes.append(f"{_counted(len(totals), 'row', 'of totals')} dropped")
        totals = {}
    elif label and spec.totals == "drop":
        raise bad_value("totals", "drop", "a table whose last numbers are the sums of its columns: delete other rows")
    first = tables[0]
    used = [*filter(None, (label, owner)), *inputs]
    doubts = [*first.doubts]
    for column in used:
        doubts += column.doubts
        notes += column.notes

    required = used if spec.missing == "drop" else [*filter(None, (label, owner))]
    complete = np.ones(sum(map(len, tables)), bool)
    for column in required:
        complete &= ~np.isnan(column.cells)
    doubts += _doubts_of_totals(spec, totals.values(), used, complete)
    _check_rows_left(tables, required, complete)
    kept = np.flatnonzero(complete)
    count = int(complete[: len(first)].sum())
    owners, sites = None, list[str]()
    if owner:
        owners, sites = _numbered(owner, kept)
    split = Split(*_split(spec, tables, count, len(kept), owners))
    reach = _reach(inputs, kept[:count], owners)
    if reach and len(tables) == 1:
        split = _last_windows(inputs, label, kept, len(split.tested), reach, owners)
    trained = split.trained
    _check_inputs(inputs, kept[trained], categories)
    if spec.missing == "refuse":
        _check_complete(tables, inputs, required)
    if not spec.x:
        doubts += _doubts_of_ids(inputs, label, len(first), categories)
    if label is None:
        return None, doubts

    notes = [f"labels from column {label.name[:40]!r}", *notes, _counted(len(complete) - len(kept), "row", "dropped")]
    notes.append(_counted(sum(int(np.isnan(column.cells[kept]).sum()) for column in inputs), "cell", "filled"))
    y, names = (label.cells[kept], []) if label.texts is None else _numbered(label, kept)
    label_scale = Scale()
    if spec.standardise_labels:
        y, label_scale, note = standardised_labels(y, trained)
        notes.append(note)
    elif not names and (found := large_labels(y[trained])):
        doubts.append(Need(found, {"standardise_labels": True}, stops=False))

    dtype = np.float64 if wide else np.float32
    columns, blocks = [], []
    for values in inputs:
        columns.append(_fit_column(spec, values, kept[trained], values.name in categories))
        blocks.append(columns[-1].encode(values.cells[kept], values.texts, dtype))
    layout = TableLayout(tuple(first.columns), label.name, first.named, spec.separator, spec.decimal, spec.letter_case)
    whole = Rows(np.concatenate(blocks, axis=1, dtype=dtype), y, owners, rows=kept, in_file=len(first))
    beside = FileColumns.of(tables, spec.letter_case, categories)
    whole = replace(whole, columns=Columns(beside, kept, owner_names=tuple(sites)))
    del inputs, required, used, blocks  # each is as large as the examples, which are now copied
    data = assembled(
        whole.subset(trained),
        whole.subset(split.tested),
        "classes" if names else "numbers",
        names={name: k for k, name in enumerate(names)},
        columns=[Column(one.name, len(one.categories) if one.categories else None) for one in columns],
        encoding=Encoding("table", columns, layout, label_scale=label_scale),
        notes=[*filter(None, notes)],
    )
    return split.mark(data).with_reach(reach), doubts


def _doubts_of_totals(
    spec: Settings, totals: Iterable[tuple[int, Need]], columns: Sequence[Values], complete: Array
) -> list[Need]:
    """Return the findings of the `_rows_of_totals` that are kept. Raise Unreadable for one with a refused gap."""
    doubts = []
    for row, need in totals:
        if spec.missing == "refuse" and any(np.isnan(column.cells[row]) for column in columns):
            raise Unreadable(need)
        if complete[row]:
            doubts.append(need)
    return doubts


def _check_rows_left(tables: Sequence[Cells], required: Sequence[Values], complete: Array) -> None:
    """Raise InputError for a table of which no row is `complete`."""
    for table, is_kept in zip(tables, np.split(complete, [len(tables[0])]), strict=False):
        if not is_kept.any():
            worst = max(required, key=lambda column: np.isnan(column.cells).sum())
            given = f"no row without missing cells, most of them in column {worst.name!r}"
            raise InputError(f"{table.file}: got {given}; expected some: see task.without and task.missing")


def _doubts_of_ids(inputs: Sequence[Values], label: Values | None, rows: int, categories: set[str]) -> list[Need]:
    """Return a doubt if some inputs, but not all, are ids of the first `rows` rows."""
    by_label = label is not None and is_sorted(label, rows)
    ids = [column.name for column in inputs if column.name not in categories and is_id(column, rows, by_label)]
    if not 0 < len(ids) < len(inputs):
        return []
    given = f"{listed([*map(repr, ids)])} as input, which looks like an id and can give away the label"
    return [Need(f"got {given} (to keep it, list the inputs in task.x)", {"without": tuple(ids)})]


def _last_windows(
    inputs: Sequence[Values], label: Values | None, kept: Array, size: int, reach: int, owners: Array | None
) -> Split:
    """Return the split by `last_rows`, with the training rows shuffled as those of any table."""
    classes = label.cells[kept] if label and label.texts else np.zeros(len(kept))
    x = np.column_stack([column.cells[kept] for column in inputs if column.texts is None])
    split = last_rows(Examples(x, classes.astype(np.int64)), kept, size, reach, owners)
    return replace(split, trained=generator(0, "table").permutation(split.trained))


def _reach(inputs: Sequence[Values], rows: Array, owners: Array | None) -> int:
    """Return the number of following rows that a row's numbers overlap, in the file or among its owner's rows."""
    numbers = [column.cells for column in inputs if column.texts is None]
    if not numbers:
        return 0
    orders = [rows] if owners is None else [rows, rows[np.argsort(owners[: len(rows)], kind="stable")]]
    reach = 0
    for order in orders:
        pairs = neighbours(order)
        reach = max(reach, reach_in(np.column_stack([cells[pairs] for cells in numbers])))
    return reach


def _columns(
    spec: Settings, tables: Sequence[Cells], categories: set[str]
) -> tuple[list[Values], Values | None, Values | None]:
    """Read the inputs, the label and the owner. Raise Unreadable with the needs of all of them."""
    first = tables[0]
    label, owner = first.find(str(spec.y)), first.name(str(spec.owner)) if spec.owner else None
    without = {first.name(name) for name in map(str, spec.without) if not ROW_NUMBERS.fullmatch(name)}
    names = [first.name(str(name)) for name in spec.x] or [name for name in first.columns if name not in (label, owner)]
    names = [name for name in names if name not in without]
    if not names or label in names:
        raise bad_value("x", names, f"some columns other than {label!r}")

    needs: list[Need] = []

    def read(name: str, reading: Reading) -> Values | None:
        try:
            reading = "texts" if name in categories else reading
            refuses = spec.missing == "refuse"
            return read_column(
                tables, name, reading, spec.decimal, keeps_failures=refuses, letter_case=spec.letter_case
            )
        except Unreadable as error:
            needs.extend(error.needs)
            return None

    inputs = [column for name in names if (column := read(name, "auto"))]
    owners = read(owner, "classes") if owner else None
    try:
        labels = _labels(spec, tables, label, label in categories) if label else None
    except Unreadable as error:
        if "without" in error.needs[0].settings:
            raise InputError(f"{first.file}: {error.needs[0].found}; expected a class or number") from None
        needs.extend(error.needs)
    if needs:
        raise Unreadable(*needs)
    return inputs, labels, owners


def _labels(spec: Settings, tables: Sequence[Cells], name: str, by_text: bool) -> Values:
    """Read the labels: categories for classes, numbers for a regression."""
    if by_text and spec.labels == "numbers":
        raise bad_value("labels", spec.labels, f"classes, since categories names {name!r}")
    read = partial(read_column, tables, name, suffix=spec.label_suffix, letter_case=spec.letter_case)
    values = read("texts" if by_text else spec.labels, spec.decimal)
    present = values.cells[~np.isnan(values.cells)]
    different = np.unique(present)
    if spec.labels == "auto" and values.texts is None:
        given = f"{len(different)} different numbers in column {name!r}"
        if kind_of(present, "auto") == "numbers":
            if len(different) <= min(FEW_VALUES, len(present) / 3) and not spec.standardise_labels:
                found = f"got only {given}, which make a regression (if they are codes, task.labels=classes)"
                values = replace(values, doubts=(Need(found, {"labels": "numbers"}),))
        elif len(different) > min(MOST_VALUES, len(present) / 3) or (different % 1).any():
            found = f"got auto for {given}, which may be a regression (if not, task.labels=classes)"
            raise Unreadable(Need(found, {"labels": "numbers"}, knob="labels"))
        else:
            values = read("classes", spec.decimal)
    if values.texts is None:
        return values

    if spec.standardise_labels:
        raise KnobError("standardise_labels", "got true for classes; expected false, or labels=numbers")
    if spec.labels == "auto" and len(different) > max(MOST_VALUES, len(present) / 2):
        given = f"{len(different):,} different texts in the {len(present):,} rows of column {name!r}"
        raise KnobError("y", f"got {given}; expected a column of classes, not ids; or task.labels=classes")
    trained, tested = (
        {values.texts[int(k)] for k in np.unique(part[~np.isnan(part)])}
        for part in np.split(values.cells, [len(tables[0])])
    )
    if tested and not spec.label_suffix and not tested & trained and tested <= {f"{text}." for text in trained}:
        raise Unreadable(Need(f"got test labels with a last period, such as {min(tested)!r}", {"label_suffix": "."}))
    return values


def _numbered(column: Values, kept: Array) -> tuple[Array, list[str]]:
    """Number the categories that occur in the kept rows; return each row's number, and their names."""
    assert column.texts is not None
    found, numbers = np.unique(column.cells[kept], return_inverse=True)
    return numbers, [column.texts[int(k)] for k in found]


def _split(
    spec: Settings, tables: Sequence[Cells], count: int, total: int, owners: Array | None
) -> tuple[Array, Array]:
    """Return the training rows, shuffled since tables are often sorted, and the test rows: a share of each owner's.

    Of the `total` rows that are kept, the first `count` are of the first table.
    """
    order = generator(0, "table").permutation(count)
    if len(tables) > 1:
        if owners is not None and len(np.setdiff1d(owners[count:], owners[:count])):
            raise bad_value("test", tables[1].file, f"only values of {spec.owner!r} that {tables[0].file} has")
        return order, np.arange(count, total)
    groups = [order]
    if owners is not None:
        groups = np.split(order[np.argsort(owners[order], kind="stable")], np.cumsum(np.bincount(owners))[:-1])
    tested = np.concatenate([rows[: min(len(rows) - 1, round(spec.test_share * len(rows)))] for rows in groups])
    if not len(tested):
        raise bad_value("test_share", spec.test_share, f"a fraction that leaves some of the {count} rows for the test")
    return order[~np.isin(order, tested)], np.sort(tested)


def _check_inputs(inputs: Sequence[Values], trained: Array, categories: set[str]) -> None:
    """Raise Unreadable for the columns whose training rows have no value, or too many categories."""
    needs = []
    for column in inputs:
        cells = column.cells[trained]
        cells = cells[~np.isnan(cells)]
        if not len(cells):
            needs.append(Need(f"got no training value in column {column.name!r}", {"without": (column.name,)}))
        elif column.texts is not None:
            different = len(np.unique(cells))
            if different > (MOST_CATEGORIES if column.name in categories else MOST_VALUES):
                found = f"got {different} different texts in the training rows of column {column.name!r}"
                needs.append(Need(found, {"without": (column.name,)}))
    if needs:
        raise Unreadable(*needs)


def _check_complete(tables: Sequence[Cells], inputs: Sequence[Values], required: Sequence[Values]) -> None:
    """Raise Unreadable if a cell is missing.

    NA among texts may be a value, and loses nothing as a category, unless it also marks the gaps among numbers.
    """
    needs: list[Need] = []
    gaps: list[tuple[Values, Array]] = []
    marks = {one: missing_marks(tables, one) for one in (*inputs, *required) if np.isnan(one.cells).any()}
    among_numbers = {mark for column in marks if column.texts is None for mark in marks[column]}
    doubtful: list[str] = []
    for column, rows_of_marks in marks.items():
        words = [mark for mark in ("na", "none") if mark in rows_of_marks and column.texts and column not in required]
        if own := [mark for mark in words if mark not in among_numbers]:
            found = cell_at(tables, column.name, rows_of_marks[own[0]])[1]
            needs.append(Need(f"{found}, a category or missing", {"categories": (column.name,)}))
        else:
            gaps.append((column, np.flatnonzero(np.isnan(column.cells))))
            doubtful += [cell_at(tables, column.name, rows_of_marks[mark])[1] for mark in words if not doubtful]
    if gaps:
        column, rows = gaps[0]
        cells, found = sum(len(rows) for _, rows in gaps), cell_at(tables, column.name, rows[0])[1]
        remedy, other = ("drop", "") if column in required else ("fill", " (or task.missing=drop)")
        needs.append(Need(f"{found}, {_counted(cells, 'cell', 'missing')} in all{other}", {"missing": remedy}))
    if doubtful:
        needs.append(Need(f"{doubtful[0]}, missing as among the numbers (if it is a value, see task.categories)", {}))
    if needs:
        raise Unreadable(*needs)


def _rows_of_totals(tables: Sequence[Cells], columns: Sequence[Values]) -> dict[int, tuple[int, Need]]:
    """Find the last rows of which at least half the numbers are the sums of their columns.

    Returns:
        By the index of each such table: the row, counted through all tables, and the finding.
    """
    totals, end = {}, 0
    for k, table in enumerate(tables):
        start, end = end, end + len(table)
        numeric = [one.cells[start:end] for one in columns if one.texts is None]
        last = len(table) - 1
        while last and numeric and all(np.isnan(cells[last]) for cells in numeric):  # notes below the table
            last -= 1
        numbers = [cells[: last + 1] for cells in numeric if abs(cells[last]) > 0]
        if numbers and sum(map(is_sum, numbers)) >= len(numbers) / 2:
            found = f"{table.place(last)}: got the sums of the columns (if they are an example, task.totals=keep)"
            totals[k] = start + last, Need(f"{table.file}: {found}" if k else found, {"totals": "drop"})
    return totals


def _fit_column(spec: Settings, column: Values, trained: Array, verbatim: bool) -> InputColumn:
    """Return a column's encoding, which only the rows `trained` decide."""
    cells = column.cells[trained]
    gaps = np.isnan(cells)
    fills = spec.missing == "fill"
    if column.texts is None:
        cells[gaps] = mean = float(cells[~gaps].mean())
        scale = scale_of(cells) if spec.standardise else Scale()
        return InputColumn(column.name, scale, fill=mean if fills else None)

    counts = np.bincount(cells[~gaps].astype(np.int64))
    categories = [column.texts[k] for k in np.flatnonzero(counts)]
    fill = column.texts[counts.argmax()] if fills else None
    return InputColumn(column.name, categories=categories, fill=fill, verbatim=verbatim)


def _counted(count: int, noun: str, done: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)} {done}" if count else ""
