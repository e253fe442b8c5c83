"""Encode new rows of a table as its training rows were encoded."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from dsgd.data.files.table_advice import Need, Unreadable, listed
from dsgd.data.files.table_columns import ABSENT, NEARLY_A_NUMBER, WRITTEN, Values, cell_at, read_column, with_points
from dsgd.data.files.table_files import SEPARATORS, Cells, number, read_cells
from dsgd.data_arrays.columns import Array, is_value, plain_value
from dsgd.data_arrays.conversion.spellings import LetterCase, plain_spelling
from dsgd.data_arrays.conversion.values import MISSING
from dsgd.data_arrays.encoding import Encoding, InputColumn, TableLayout
from dsgd.errors import InputError, bad_value
from topologies.formats.named_edges import LETTER_CASES

OPTIONS: dict[str, Sequence[object]] = {
    "skip": range(10**6),
    "header": (True, False),
    "separator": (*SEPARATORS,),
    "decimal": ("auto", *WRITTEN),
    "letter_case": LETTER_CASES,
}


def table_inputs(encoding: Encoding, rows: Path | Mapping[str, Sequence[Any]], dtype: type, **options: Any) -> Array:
    """Return the inputs (N, features) of a file, or of Python values by column. `options` are settings of `Table`."""
    for key, value in options.items():
        if key not in OPTIONS:
            raise bad_value("options", key, f"one of {', '.join(OPTIONS)}")
        if value not in OPTIONS[key]:
            raise bad_value(key, value, f"a value that task.{key} accepts")
    skip = int(options.pop("skip")) if "skip" in options else None
    layout = replace(encoding.layout, **options)
    if isinstance(rows, Path) and rows.suffix.lower() in (".parquet", ".pq"):
        layout = replace(layout, decimal=options.get("decimal", "auto"))  # its numbers have no decimal comma

    try:
        table = _file_cells(rows, layout, skip) if isinstance(rows, Path) else _python_cells(rows, encoding, layout)
        blocks = []
        for column in encoding.columns:
            values = _read_values(table, column, layout)
            blocks.append(column.encode(values.cells, values.texts, dtype))
    except Unreadable as error:
        need = error.needs[0]
        remedy = "corrected rows"
        for setting, value in need.settings.items():
            if (option := setting.removeprefix("test_")) in OPTIONS:
                remedy += f", or inputs(rows, {option}={value!r})"
        raise InputError(f"rows: {need.found.replace('not, task.', 'not, ')}; expected {remedy}") from None
    return np.concatenate(blocks, axis=1, dtype=dtype)


def _file_cells(path: Path, layout: TableLayout, skip: int | None) -> Cells:
    file, wanted = str(path), (layout.label, *layout.names)
    table = read_cells(file, wanted, header=layout.header, skip=skip, separator=layout.separator, of_test=True)
    if table.quote:
        warnings.warn(f"{file}: {table.quote}; if they are, remove the quotes", stacklevel=5)
    if table.named:
        return table
    names = names_by_position(layout, len(table.columns))
    return replace(table, columns=dict(zip(names, table.columns.values(), strict=True)))


def names_by_position(layout: TableLayout, width: int) -> Sequence[str]:
    """Name the cells of a row that has all columns of the training table, or all but the label."""
    if width == len(layout.names):
        return layout.names
    if width == len(layout.names) - 1:
        return [name for name in layout.names if name != layout.label]
    wanted = f"the {len(layout.names)} of the training table, or all but the label"
    raise InputError(f"rows: got {width} columns without names; expected {wanted}")


def _python_cells(rows: Mapping[str, Sequence[Any]], encoding: Encoding, layout: TableLayout) -> Cells:
    """Write Python values as the training table would spell them."""
    if not layout.header and [*rows] == [*map(str, range(len(rows)))] and len(rows) == len(layout.names) - 1:
        rows = dict(zip(names_by_position(layout, len(rows)), rows.values(), strict=True))
    table = Cells("rows", dict.fromkeys(rows, ""), range(len(next(iter(rows.values())))))
    for column in encoding.columns:
        name = table.name(column.name)
        cells = [_spelling(value, column, layout.decimal) for value in rows[name]]
        table.columns[name] = "\n".join(cells)

        words = [text for text in column.categories or () if text.lower() in MISSING]
        if words and "" in cells:
            remedy = f"if pandas has made them of the category {words[0]!r}, read with keep_default_na=False"
            warnings.warn(f"{name}: got missing cells; {remedy}", stacklevel=5)
    return table


def _spelling(value: Any, column: InputColumn, decimal: str) -> str:
    if isinstance(value, str):
        return value.strip().replace("\n", "\v")
    if str(value).lower() in MISSING:
        return ""
    text = str(plain_value(value) if is_value(value) else value).replace("\n", "\v")
    if column.categories is None:
        return text.replace(".", ",") if decimal == "comma" else text

    # A data frame has 7.0 for the code 007, and True for TRUE.
    alike = [name for name in column.categories if name.lower() == text.lower() or number(name) == number(text)]
    return alike[0] if len(alike) == 1 else text


def _read_values(table: Cells, column: InputColumn, layout: TableLayout) -> Values:
    """Read a column as the kind that it had in training. Refuse gaps that the training has not filled."""
    if column.categories is None:
        values = read_column([table], column.name, "numbers", layout.decimal)
    else:
        values = _read_categories(table, column, column.categories, layout)
    gaps = np.flatnonzero(np.isnan(values.cells))
    if len(gaps) and column.fill is None:
        found = f"{table.file}: {cell_at([table], column.name, gaps[0])[1]}"
        raise InputError(f"{found}; expected a value, since the model was trained without task.missing=fill")
    return values


def _read_categories(table: Cells, column: InputColumn, categories: Sequence[str], layout: TableLayout) -> Values:
    decimal = layout.decimal
    values = read_column([table], column.name, "texts", decimal)
    absent = ABSENT if any(map(NEARLY_A_NUMBER.fullmatch, categories)) else ABSENT - {"none"}
    texts = list(values.texts or ())
    unknown = []
    for k, text in enumerate(texts):
        if text in categories:
            continue
        if not column.verbatim and text.lower() in absent:
            values.cells[values.cells == k] = np.nan
        elif not column.verbatim and with_points(text, decimal) in categories:
            texts[k] = with_points(text, decimal)
        elif not column.verbatim and (category := _category_of(text, column.name, categories, layout.letter_case)):
            texts[k] = category
        else:
            unknown.append(repr(text))
    if unknown:
        got = f"{listed(unknown)}, which no training row has"
        warnings.warn(f"{column.name}: got {got}; the inputs for {listed(categories)} are all 0", stacklevel=6)
    return replace(values, texts=tuple(texts))


def _category_of(text: str, name: str, categories: Sequence[str], letter_case: LetterCase) -> str | None:
    """Return the category of which a text is another spelling, if any. Raise Unreadable if only the user knows."""

    def alike(case: LetterCase) -> str | None:
        plain = plain_spelling(text, case)
        return next((category for category in categories if plain_spelling(category, case) == plain), None)

    category = alike(letter_case)
    if category is None and letter_case == "auto" and (doubtful := alike("ignore")):
        found = f"got {text[:40]!r} in column {name!r}, which may mean {doubtful[:40]!r}"
        raise Unreadable(Need(f"{found} (if not, letter_case='keep')", {"letter_case": "ignore"}))
    return category
