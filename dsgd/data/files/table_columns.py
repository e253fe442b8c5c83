"""Make numbers or categories of the cells of a table's column, and find what speaks against either."""

from __future__ import annotations

import math
import re
import unicodedata
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Literal

import numpy as np

from dsgd.data.files.table_advice import Need, Unreadable, spelling_need
from dsgd.data.files.table_files import Cells, number
from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.conversion.spellings import LetterCase, spellings_of
from dsgd.data_arrays.conversion.values import LARGEST, MISSING
from dsgd.errors import InputError

# auto: numbers if most cells look so. classes: categories, in the order of their numbers if all are numbers.
Reading = Literal["auto", "numbers", "classes", "texts"]

FEW_VALUES = 10
NEARLY_A_NUMBER = re.compile(r"[-+−(']?[$€£]?\s?[\d.,][\d.,\s']*([eE][-+]?\d+)?[%$€£)]?")
AMOUNT = re.compile(r"[<>≤≥~]?=? ?([A-Z]{3} |[$€£¥])?[-+−]?\d")  # the start of <0.5, -3 C, EUR 5 and dates
RANGE = re.compile(r"(?!\d{4}-\d\d$)\d+ ?[-–] ?\d+")  # such as the ages 20-29, but no month
DECIMAL_COMMA = re.compile(r"^[-+]?\d+,\d+(?:[eE][-+]?\d+)?$", re.MULTILINE)
THOUSANDS = re.compile(r"[-+]?[1-9]\d{0,2}[,.]\d{3}")
WRITTEN = {  # a number by its decimal sign; the other sign may separate thousands
    "comma": re.compile(r"^[-+−]?(?=,?\d)(?:\d*|[1-9]\d{0,2}(?:\.\d{3})+)(?:,\d+)?(?:[eE][-+]?\d+)?$", re.MULTILINE),
    "point": re.compile(r"^[-+−]?[1-9]\d{0,2}(?:,\d{3})+(?:\.\d+)?$", re.MULTILINE),
}
OTHER_SIGN = {  # by the decimal sign: a number that has the other one, last
    "comma": re.compile(r"^[-+−]?(?=\.?\d)[\d,]*\.\d*(?:[eE][-+]?\d+)?$", re.MULTILINE),
    "point": re.compile(r"^[-+−]?[\d.]*,\d+(?:[eE][-+]?\d+)?$", re.MULTILINE),
}
UNIT = re.compile(r"[%$€£]")
FAILED_FORMULAS = {  # as Excel saves them in English, German, French, Spanish and Italian
    *("#n/a", "#div/0!", "#value!", "#ref!", "#name?", "#num!", "#null!"),
    *("#nv", "#wert!", "#bezug!", "#zahl!"),
    *("#valeur!", "#nom?", "#nombre!", "#nul!"),
    *("#n/d", "#¡div/0!", "#¡valor!", "#¡ref!", "#¿nombre?", "#¡num!", "#¡nulo!"),
    *("#valore!", "#rif!", "#nome?", "#nullo!"),
}
ABSENT = MISSING | FAILED_FORMULAS
INDEX_NAME = re.compile(r"index|idx|row", re.IGNORECASE)  # also of a price index, or the row of a seat
ID_NAME = re.compile(
    r"(?i:(.*[\W_])?(id|uid|uuid)([\W_].*)?|row.?(names?|id|num(ber)?)|(serial|sample code).?(no\.?|number))"
    r"|.*[a-z](Id|ID)|\.\.\.\d+|Unnamed: [\d.]+"
)
LEAST_ROWS = 5  # fewer may count up by chance


@dataclass(frozen=True, eq=False)
class Values:
    """A column of the training table, followed by that of the test table.

    Args:
        name: The column's name.
        cells: Each row's number, or the place of its category in `texts`; NaN if it is missing. (N,) in float64.
        texts: The categories in sorted order; None for a column of numbers.
        notes: The words for the data line on how the cells were read.
        doubts: The reasons why the user may mean other values.
    """

    name: str
    cells: Array
    texts: tuple[str, ...] | None = None
    notes: tuple[str, ...] = ()
    doubts: tuple[Need, ...] = ()


def read_column(
    tables: Sequence[Cells],
    name: str,
    reading: Reading,
    decimal: str,
    *,
    suffix: str = "",
    keeps_failures: bool = False,
    letter_case: LetterCase = "keep",
) -> Values:
    """Read one column of all tables.

    Args:
        tables: The training table, and the test table if there is one.
        name: The column.
        reading: The kind of its values. As "texts", only an empty cell is missing.
        decimal: The decimal sign: auto, comma or point.
        suffix: A text to remove from the end of each cell.
        keeps_failures: Among texts, take a spreadsheet's #N/A for a category, with a doubt.
        letter_case: The spellings that are one category, unless the reading is "texts".

    Raises:
        Unreadable: A setting must say how to read a cell.
    """
    if any(table.name(name) in table.vectors for table in tables):
        found = f"got vectors in column {name!r}, which task=arrays reads from a .npy file"
        raise Unreadable(Need(found, {"without": (name,)}))
    parts = [table.columns[table.name(name)] for table in tables]
    text = "\n".join(parts if reading == "texts" else [with_points(part, decimal) for part in parts])
    cells = [cell.removesuffix(suffix) for cell in text.split("\n")] if suffix else text.split("\n")
    if reading == "texts":
        return _categories(name, cells, {cell: _composed(cell) for cell in {*cells} - {""}})
    if reading != "classes" and "_" not in text:
        with suppress(ValueError):  # most columns hold nothing but numbers, and need no look at each cell
            numbers = np.fromiter(map(float, cells), np.float64, len(cells))
            if np.abs(numbers).max() <= LARGEST:
                _check_decimal_sign(tables, name, decimal, suffix)
                return _checked_for_thousands(tables, Values(name, numbers), decimal)

    counts = Counter(cells)
    numeric = {cell for cell in counts if NEARLY_A_NUMBER.fullmatch(cell)}
    # "None" may be a value of a column of text, but not of one whose other cells are numbers.
    absent = ABSENT if numeric or reading == "numbers" else ABSENT - {"none"}
    present = {cell: number(cell) for cell in counts if cell.lower() not in absent}
    wrong = [cell for cell, value in present.items() if not abs(value) <= LARGEST]
    if reading == "classes" and not wrong:
        _check_decimal_sign(tables, name, decimal, suffix)
        return _classes_of_numbers(name, cells, present, {*cells[: len(tables[0])]}, letter_case)
    mostly_numbers = sum(counts[cell] for cell in numeric) > sum(counts[cell] for cell in present) / 2
    if reading == "numbers" or (reading == "auto" and mostly_numbers):
        _check_decimal_sign(tables, name, decimal, suffix)
        if wrong:
            raise _no_number(tables, name, cells.index(wrong[0]), wrong, len(present), reading, decimal)
        numbers = np.array([present.get(cell, math.nan) for cell in cells])
        return _checked_for_thousands(tables, Values(name, numbers), decimal)

    failures = [cell for cell in counts if keeps_failures and cell.lower() in FAILED_FORMULAS]
    composed = {cell: _composed(cell) for cell in (*present, *failures)}
    values = _categories_of_texts(name, cells, composed, len(tables[0]), letter_case)
    doubts = [*values.doubts]
    if failures:
        _, cell = cell_at(tables, name, cells.index(failures[0]))
        found = f"{cell}, which may be missing (if it is a category, see task.categories)"
        doubts.append(Need(found, {"missing": "fill"}))
    if reading == "auto":
        doubts += _doubts_of_amounts(name, present)
    return replace(values, doubts=tuple(doubts))


def cell_at(tables: Sequence[Cells], name: str, row: int) -> tuple[str, str]:
    """Return a cell as it is written, and the finding that names it with its place; `row` counts through all tables."""
    table, row = (tables[0], row) if row < len(tables[0]) else (tables[1], row - len(tables[0]))
    cell = table.columns[table.name(name)].split("\n", row + 1)[row]
    found = f"{table.place(row)}: got {cell[:40]!r} in column {name!r}"
    return cell, found if table is tables[0] else f"{table.file}: {found}"


def missing_marks(tables: Sequence[Cells], values: Values) -> dict[str, int]:
    """Return the spellings of a column's missing cells in lower case, each with its first row."""
    cells = "\n".join(table.columns[table.name(values.name)] for table in tables).split("\n")
    return {cells[row].lower(): int(row) for row in np.flatnonzero(np.isnan(values.cells))[::-1]}


def text_above_numbers(table: Cells, names: Collection[str | None]) -> str:
    """Return the finding of a text in the first row, if the rest of its column are numbers; else an empty text."""
    for name, text in table.columns.items():
        first, _, rest = text.partition("\n")
        if name in names and math.isnan(number(first)) and not NEARLY_A_NUMBER.fullmatch(first):
            below = [cell for cell in rest.split("\n") if cell.lower() not in ABSENT]
            if first.lower() not in ABSENT and len(below) >= LEAST_ROWS and all(map(NEARLY_A_NUMBER.fullmatch, below)):
                return cell_at([table], name, 0)[1]
    return ""


def is_sum(cells: Array) -> bool:
    """True if the last number is the sum of the others, up to the rounding of what a spreadsheet shows."""
    others = cells[:-1][np.abs(cells[:-1]) > 0]
    if len(others) < LEAST_ROWS - 1 or abs(cells[-1]) <= np.abs(others).max():
        return False
    return math.isclose(cells[-1], others.sum(), rel_tol=1e-3)


def is_id(values: Values, rows: int, by_label: bool) -> bool:
    """True if a column tells the first `rows` rows apart, and its name says so or the rows are sorted `by_label`."""
    cells = values.cells[:rows]
    if rows < LEAST_ROWS or (cells % 1 > 0).any():
        return False
    different = len(np.unique(cells))
    if ID_NAME.fullmatch(values.name) and different > max(FEW_VALUES, rows / 2):
        return True
    if different < rows:
        return False
    if ID_NAME.fullmatch(values.name) or INDEX_NAME.fullmatch(values.name):
        return True
    if not by_label:
        return False
    if values.texts is not None:
        return rows > FEW_VALUES
    steps = np.diff(cells)
    # Deleted rows leave gaps. R calls saved row numbers X.
    largest = math.inf if rows > FEW_VALUES or values.name == "X" else 1
    return any(((some > 0) & (some <= largest)).all() for some in (steps, -steps))


def is_sorted(label: Values, rows: int) -> bool:
    """True if the labels of the first `rows` rows rise or fall, or if each class has one block of rows."""
    cells = label.cells[:rows]
    cells = cells[~np.isnan(cells)]
    steps = np.diff(cells)
    if not steps.any():
        return False
    if label.texts is None:
        return bool((steps >= 0).all() or (steps <= 0).all())
    return int(np.count_nonzero(steps)) == len(np.unique(cells)) - 1


def with_points(text: str, decimal: str) -> str:
    """Write a column's numbers with decimal points. With auto, keep commas that may all separate thousands."""
    if decimal != "auto":
        signs = str.maketrans({",": ".", ".": None} if decimal == "comma" else {",": None})
        return WRITTEN[decimal].sub(lambda found: found[0].translate(signs), text)
    if "," not in text or "." in text:
        return text
    commas = DECIMAL_COMMA.findall(text)
    if all(map(THOUSANDS.fullmatch, commas)):
        return text
    if len(commas) == text.count(","):
        return text.replace(",", ".")
    return DECIMAL_COMMA.sub(lambda found: found[0].replace(",", "."), text)


def _check_decimal_sign(tables: Sequence[Cells], name: str, decimal: str, suffix: str) -> None:
    """Refuse 1.5 where the decimal sign is the comma, since 1.125 beside it would become 1125; likewise 1,5."""
    if decimal == "auto":
        return
    text = "\n".join(table.columns[table.name(name)] for table in tables)
    for cell in OTHER_SIGN[decimal].finditer(text):
        if not WRITTEN[decimal].fullmatch(cell[0].removesuffix(suffix)):
            other = "point" if decimal == "comma" else "comma"
            found = cell_at(tables, name, text.count("\n", 0, cell.start()))[1]
            raise Unreadable(Need(f"{found}, whose {other} cannot separate thousands", {"decimal": other}))


def _checked_for_thousands(tables: Sequence[Cells], values: Values, decimal: str) -> Values:
    """Refuse 1.200 between semicolons, where the comma is the usual decimal sign."""
    for k, table in enumerate(tables):
        if decimal == "auto" and table.separator == ";":
            cells = table.columns[table.name(values.name)].split("\n")
            dotted = [row for row, cell in enumerate(cells) if "." in cell]
            if dotted and all(THOUSANDS.fullmatch(cells[row]) for row in dotted):
                found = cell_at(tables, values.name, k * len(tables[0]) + dotted[0])[1]
                doubt = "whose point may separate thousands (if not, task.decimal=point)"
                raise Unreadable(Need(f"{found}, {doubt}", {"decimal": "comma"}))
    return values


def _no_number(
    tables: Sequence[Cells], name: str, row: int, wrong: Sequence[str], different: int, reading: Reading, decimal: str
) -> InputError:
    """Return the error for the `wrong` cells among numbers, the first of which is in `row`."""
    found = cell_at(tables, name, row)[1]
    signs = [sign for sign, form in WRITTEN.items() if decimal == "auto" and all(map(form.fullmatch, wrong))]
    if len(signs) == 2:
        sign, other = signs if tables[0].separator == ";" else signs[::-1]
        doubt = f"whose comma may be a decimal sign or separate thousands (or task.decimal={other})"
        return Unreadable(Need(f"{found}, {doubt}", {"decimal": sign}))
    if signs:
        return Unreadable(Need(found, {"decimal": signs[0]}))
    if unit := NEARLY_A_NUMBER.fullmatch(wrong[0]) and UNIT.search(wrong[0]):
        found += f", which is no number until you remove the unit {unit[0]} from the file"
    elif reading != "numbers":
        found += ", among numbers" if len(wrong) < different else ", which has no plain number"
    if reading == "numbers":
        return InputError(f"{tables[0].file}: {found}; expected a finite number, written as 1234.5")
    setting = "categories" if different <= 2 * FEW_VALUES else "without"
    return Unreadable(Need(found, {setting: (name,)}))


def _composed(cell: str) -> str:
    return unicodedata.normalize("NFC", cell)


def _categories(name: str, cells: Sequence[str], called: Mapping[str, str], order: Sequence[str] = ()) -> Values:
    """Number the cells by the category that they are `called`; the others are missing."""
    texts = tuple(order or sorted({*called.values()}))
    places = {text: k for k, text in enumerate(texts)}
    codes = {cell: places[text] for cell, text in called.items()}
    return Values(name, np.array([codes.get(cell, math.nan) for cell in cells], np.float64), texts)


def _categories_of_texts(
    name: str, cells: Sequence[str], texts: Mapping[str, str], trained: int, letter_case: LetterCase
) -> Values:
    """Make one category of all spellings of a text. The first `trained` cells decide its name."""
    counts = dict.fromkeys(texts.values(), 0)
    for cell, count in Counter(cells[:trained]).items():
        if cell in texts:
            counts[texts[cell]] += count
    spellings = spellings_of(name, counts, letter_case)
    values = _categories(name, cells, {cell: spellings.called[text] for cell, text in texts.items()})
    if spellings.doubt:
        values = replace(values, doubts=(spelling_need(spellings.doubt),))
    return replace(values, notes=(spellings.note,))


def _classes_of_numbers(
    name: str, cells: Sequence[str], numbers: Mapping[str, float], trained: set[str], letter_case: LetterCase
) -> Values:
    """Make categories of numbers, in their order.

    1 and 1.0 are one. The codes 250.1 and 250.10 are two if both are among the cells of the training file, `trained`:
    another program may have written the test file.
    """
    # A float holds 15 digits, and ids have more.
    exact = {cell: Decimal(cell.replace("−", "-") if value else 0) for cell, value in numbers.items()}
    spellings: dict[Decimal, list[str]] = {}
    for cell in sorted(exact, key=lambda cell: (exact[cell], len(cell), cell)):
        spellings.setdefault(exact[cell], []).append(cell)
    apart = {value for value, some in spellings.items() if numbers[some[0]] % 1 and len(trained.intersection(some)) > 1}
    called = {cell: cell if value in apart else some[0] for value, some in spellings.items() for cell in some}
    values = _categories(name, cells, called, [*dict.fromkeys(called.values())])
    if apart and letter_case != "keep":
        one, other = spellings[min(apart)][:2]
        found = (
            f"got {one!r} and {other!r} in column {name!r}, which are counted apart (write them alike if they are one)"
        )
        values = replace(values, doubts=(Need(found, {"categories": (name,)}),))
    if other_form := next((cell for cell, text in called.items() if cell != text), None):
        values = replace(values, notes=(f"{other_form[:40]!r} is {called[other_form][:40]!r} in column {name[:40]!r}",))
    return values


def _doubts_of_amounts(name: str, cells: Mapping[str, float]) -> list[Need]:
    """Return a doubt if the different cells of a column of text, given with their numbers, seem to be amounts."""
    numbers = [cell for cell, value in cells.items() if math.isfinite(value)]
    texts = cells.keys() - {*numbers}
    are_characters = len(texts) > 1 and all(len(cell) == 1 and cell.isalnum() for cell in cells)
    are_bins = sum(bool(RANGE.fullmatch(cell)) for cell in cells) > len(cells) / 2
    if numbers and not are_characters:
        given = f"numbers such as {numbers[0]!r} among texts such as {min(texts, default='')[:40]!r}"
    elif len(cells) > FEW_VALUES and all(map(AMOUNT.match, cells)) and not are_bins:
        given = f"{len(cells)} different texts such as {next(iter(cells))[:40]!r}"
    else:
        return []
    found = f"got {given} in column {name!r}, each of which becomes a category (write amounts as plain numbers)"
    return [Need(found, {"categories": (name,)})]
