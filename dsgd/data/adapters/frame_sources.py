"""Make a data set of the splits of a Hugging Face data set or of frames: images, numbers, or tokenised texts."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from dsgd.data.adapters import frames as tables
from dsgd.data.adapters.torch_sources import STANDARDISE, doubts_of_ids, input_remedy, of_parts
from dsgd.data.lazy.choice import doubts_of_reading_once
from dsgd.data.lazy.data_set import Wishes, lazy_data_set
from dsgd.data.lazy.parts import is_of_hugging_face
from dsgd.data.overlap import Split, without_leak
from dsgd.data_arrays.columns import NO_COLUMNS
from dsgd.data_arrays.conversion.assembly import Remedies, assembled
from dsgd.data_arrays.conversion.class_labels import declared_classes, with_compared_names
from dsgd.data_arrays.conversion.items import LABELS, Several, row_of
from dsgd.data_arrays.conversion.labels import UNLABELLED, check_kind, kind_of, unlabelled
from dsgd.data_arrays.conversion.loaders import is_stream
from dsgd.data_arrays.conversion.origins import Origin, as_selection, naming_rows
from dsgd.data_arrays.conversion.padding import NO_ID, TextSettings, padded_texts
from dsgd.data_arrays.conversion.stacking import Read, read_examples
from dsgd.data_arrays.conversion.text_labels import TextLabels, text_labels
from dsgd.data_arrays.conversion.token_labels import with_next_tokens
from dsgd.data_arrays.conversion.token_rows import TokenRows, token_rows
from dsgd.data_arrays.conversion.validation_split import validated_on
from dsgd.data_arrays.conversion.values import read_class, read_input
from dsgd.data_arrays.encoding import Encoding, InputColumn
from dsgd.data_arrays.examples import DataSet, Labels
from dsgd.ensemble.kernels.arguments import IDS, MASK
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError, bad_value

USUAL_X, USUAL_Y = "image", "label"  # the defaults of `from_hugging_face`, which tokenised texts need not have
MANY_INPUTS = 100  # more columns of inputs are pixels or the like, which no partition wants a copy of
OWN_VALIDATION = "validated on the data set's validation split"
RANDOM_TENTH = "tested on a random tenth"
TEST_SHARE = 0.1  # of data without a second split


def of_tables(
    splits: Any,
    names: tuple[str, str],
    x: str | Sequence[str],
    y: str,
    classes: int | None,
    settings: TextSettings,
    *,
    validates: bool,
    lazy: bool,
) -> DataSet:
    """Return the data set of the splits with these `names`. The other arguments are those of `from_hugging_face`.

    A validation split beside them changes neither their examples nor the hash, by which folders know the data.
    """
    read = _of_unread_splits if lazy else _of_two_splits
    data = read(splits, names, x, y, classes, settings)
    validation = tables.validated_by(splits, names[0], tables.tested_on(splits, names[1]))
    if validation is None or not validates:
        return data
    try:
        longest = (data.arguments[0] if data.arguments else data.train).shape[-1]
        other = read(splits, (names[0], validation), x, y, classes, replace(settings, longest=longest))
        return validated_on(data, other).with_notes(OWN_VALIDATION)
    except InputError as error:
        if lacks_labels(splits[validation], splits[names[0]], [y]):
            return data.with_notes(f"no labels in the split {validation!r}")
        return data.with_doubts(unfit_validation(validation, error, "validation=False, or task.validation=false"))


def lacks_labels(split: Any, train: Any, columns: Sequence[str] = LABELS) -> bool:
    """Return True for a table whose labels are kept secret: it lacks their column, or has only -1 or None in it."""
    with suppress(TypeError):  # it is no table
        for column in (*columns, "labels"):
            if tables.has(train, column):
                labels = tables.values_of(split).get(column, [0]) if tables.has(split, column) else []
                return all(label in (UNLABELLED, None) for label in labels)
    return False


def unfit_validation(name: str, error: InputError, remedy: str) -> str:
    """Return the doubt about a validation split that cannot be converted."""
    return f"task: got the split {name!r}, which dsgd cannot use ({error}); expected one like test, or else {remedy}"


def doubts_of_transform(splits: Any, train: str, x: str | Sequence[str], y: str, settings: TextSettings) -> list[str]:
    """Return the doubts about one draw of a training split whose `set_transform` is random."""
    table: Any = splits.get(train) if isinstance(splits, Mapping) else splits
    if not is_of_hugging_face(table) or is_stream(table) or table.format["type"] != "custom":
        return []
    return doubts_of_reading_once({train: table if _are_texts(table, x, settings) else _as_pairs(table, x, y, {})}, {})


def _of_unread_splits(
    splits: Any, names: tuple[str, str], x: str | Sequence[str], y: str, classes: int | None, settings: TextSettings
) -> DataSet:
    train, test = (tables.split_of(splits, name) for name in (names[0], tables.tested_on(splits, names[1])))
    if not (is_of_hugging_face(train) and is_of_hugging_face(test)) or _are_texts(train, x, settings):
        raise bad_value("lazy", True, "splits of Hugging Face with images or numbers: other data are read into memory")
    trained, tested = (tables.values_of(split).get(y, ()) for split in (train, test))
    called = text_labels(y, trained, tested, settings.letter_case)
    train, test = (_as_pairs(split, x, y, called.numbers) for split in (train, test))
    data = lazy_data_set({"train": train}, {"test": test}, Wishes(None, classes, settings.labels, None, None))
    return called.describe(replace(data, description=replace(data.description, encoding=_encoding(x))))


def _as_pairs(table: Any, x: str | Sequence[str], y: str, numbers: Mapping[str, int]) -> Any:
    """Return a split of Hugging Face whose rows have only the input and the label, after its own transform."""
    form = table.format
    columns = form["columns"] if form["type"] == "custom" else None
    transform = partial(_input_and_label, form["format_kwargs"].get("transform", dict), x, y, numbers)
    return table.with_transform(transform, columns)


def _input_and_label(
    transform: Callable[[Any], Any], x: str | Sequence[str], y: str, numbers: Mapping[str, int], rows: Any
) -> dict[str, Any]:
    rows = {**rows, **transform(rows)}
    inputs = rows[x] if isinstance(x, str) else [*zip(*(rows[column] for column in x), strict=True)]
    labels = [numbers.get(label, label) if isinstance(label, str) else label for label in rows[y]]
    return {"input": inputs, "label": labels}


def _encoding(x: str | Sequence[str]) -> Encoding:
    if isinstance(x, str):
        return Encoding("frame_column", [InputColumn(x)])
    return Encoding("frame", [InputColumn(str(column)) for column in x])


def _of_two_splits(
    splits: Any, names: tuple[str, str], x: str | Sequence[str], y: str, classes: int | None, settings: TextSettings
) -> DataSet:
    check_kind(settings.labels)
    x = x if isinstance(x, str) else list(x)
    train, test = names[0], tables.tested_on(splits, names[1])
    if tables.is_table(splits) and _are_texts(splits, x, settings):
        splits = {train: splits}
    if not _are_texts(tables.split_of(splits, train), x, settings):
        return _of_arrays(splits, names, x, y, classes, settings)
    if x != USUAL_X and settings.labels == "auto" and settings.pad_id is None:
        # Named columns of equal rows with a class each are an array like any other. A stream's have no length.
        with suppress(InputError, TypeError):
            data = _of_arrays(splits, names, x, y, classes, settings)
            return _with_names(data, [splits[train], splits[test]], x)
    alone = [*splits] == [train] and test == "test"
    return _of_texts(splits, (train,) if alone else (train, test), x, y, classes, settings)


def _of_arrays(
    splits: Any, names: tuple[str, str], x: str | Sequence[str], y: str, classes: int | None, settings: TextSettings
) -> DataSet:
    """Return the data set whose inputs are one array of numbers for each row."""
    train, test = names[0], tables.tested_on(splits, names[1])
    found = {name: tables.split_of(splits, name) for name in (train, test)}
    if by_class := _has_classes(found[train], x, y, settings):
        _check_labelled(found[train], found[test], y, test)
    called = TextLabels()
    if by_class:
        trained, tested = (found[name][y] if tables.has(found[name], y) else () for name in (train, test))
        called = text_labels(str(y), trained, tested, settings.letter_case)
    inputs = [x] if isinstance(x, str) else list(x)
    input_of = partial(read_input, columns=inputs)
    label_of = partial(read_class, names=called.numbers, column=y) if by_class else np.asarray
    parts, pixels = [], x if len(x) > MANY_INPUTS and not isinstance(x, str) else ()
    for name in (train, test):
        rows = ((inputs, label, NO_COLUMNS) for inputs, label in tables.rows(found[name], x, y, name))
        read = read_examples(rows, f"{name}, row", input_of, label_of)
        parts.append(Read(tables.with_columns(read.examples, found[name], pixels), read.arguments))
    examples, kind = [part.examples for part in parts], "classes" if by_class else settings.labels
    if by_class and settings.labels == "auto" and np.asarray(next(iter(found[train][y]))).dtype.kind == "f":
        # Whole floats may be a regression's, which `assembled` tells by the classes that they leave empty.
        examples, kind = [replace(split, y=split.y.astype(float)) for split in examples], "auto"
    data = assembled(
        examples[0],
        examples[1],
        kind,
        classes,
        names=called.names,
        encoding=_encoding(x),
        notes=[f"tested on the split {test!r}"] * (test != names[1]),
        remedies=Remedies(input_remedy(parts[0]), STANDARDISE, "say classes={classes}, or labels='numbers'"),
    )
    data = called.describe(with_next_tokens(data, kind)).with_doubts(*doubts_of_ids(parts))
    return with_compared_names(data, _declared_classes(parts, found, [y]))


def _has_classes(train: Any, x: str | Sequence[str], y: str, settings: TextSettings) -> bool:
    """Return True if each label is one class, by its name or its number."""
    if settings.labels != "auto" or not tables.has(train, y):
        return settings.labels in ("auto", "classes")
    if _are_texts(train, x, settings):  # with other labels they go to the reader of texts
        return True
    first = np.asarray(next(iter(train[y]), None), object)
    if first.size > 1:
        return False
    with suppress(TypeError, ValueError):  # the reader names the row
        if not isinstance(first.item(), str):
            return kind_of(np.array([*map(float, train[y])]), "auto") == "classes"
    return True


def _declared_classes(
    reads: Sequence[Read], splits: Mapping[str, Any], columns: Sequence[str], tested: Labels | None = None
) -> dict[str, Sequence[str]]:
    """Return the class names of the training split and of the `tested` rows of the other, unless both are one."""
    if len(splits) < 2:
        return {}
    declared = {}
    for (name, table), read, rows in zip(splits.items(), reads, (None, tested), strict=True):
        rows = np.arange(len(read.examples)) if rows is None else rows
        declared[name] = declared_classes(table, rows, read.examples.y, columns)
    return declared


def _with_names(data: DataSet, splits: Sequence[Any], x: str | Sequence[str]) -> DataSet:
    """Add to an array of tokens what a module needs that takes them by name, as Hugging Face's models do."""
    if not isinstance(x, str):
        first = Several(tuple((name, next(iter(splits[0][name]))) for name in x))
        return replace(data, stacked=row_of(first)[1])
    ids = np.concatenate([data.train.x, data.test.x])
    masks = [np.asarray(row) != 0 for table in splits if tables.has(table, MASK) for row in table[MASK]]
    if [row.shape for row in masks] != [row.shape for row in ids] or (mask := np.stack(masks)).all():
        return replace(data, pad_id=NO_ID)
    pad_id = int(ids[~mask][-1])
    if ((ids != pad_id) == mask).all():
        return replace(data, pad_id=pad_id)
    warnings.warn(
        f"x: got {IDS!r} alone, in which no id marks only padding, so no model gets the {MASK}; if yours takes it, "
        "leave x out",
        stacklevel=4,
    )
    return replace(data, pad_id=NO_ID)


def _are_texts(table: Any, x: str | Sequence[str], settings: TextSettings) -> bool:
    told = settings.labels == "next_token" or settings.pad_id is not None
    if x == USUAL_X and not tables.has(table, x):
        return told or tables.is_tokenised(table)
    return told or IDS in ([x] if isinstance(x, str) else x)


def _of_texts(
    splits: Mapping[str, Any],
    names: Sequence[str],
    x: str | Sequence[str],
    y: str,
    classes: int | None,
    settings: TextSettings,
) -> DataSet:
    """Return the data set of tokenised texts; with one name, of that split alone."""
    inputs = None if x == USUAL_X else [x] if isinstance(x, str) else list(x)
    labels = [y] if y != USUAL_Y else [y, "labels"] if inputs and settings.labels != "next_token" else ["labels", y]
    read = []
    for name in names:
        rows = tables.records(table := tables.split_of(splits, name), name)
        if y != USUAL_Y:
            tables.check_columns(table, [y], name)
        if inputs and IDS not in inputs:  # the first column has the tokens, whatever it is called
            tables.check_columns(table, inputs, name)
            rows = (row | {IDS: row[inputs[0]]} for row in rows)
        read.append(token_rows(rows, f"{name}, row", labels))
    if inputs and IDS not in inputs:
        inputs = [IDS, *inputs[1:]]

    def padded(train: TokenRows, test: TokenRows) -> DataSet:
        if all(np.ndim(row.label) == 0 and row.label == UNLABELLED for row in test.rows):
            raise unlabelled(names[-1])
        tested = _short_texts(test, settings.longest, names[-1])
        test = replace(test, rows=[test.rows[row] for row in tested])
        parts, form = padded_texts([train, test], 1, replace(settings, inputs=inputs))
        declared = _declared_classes(parts, {name: splits[name] for name in names}, labels, tested)
        return with_compared_names(of_parts(parts[0], parts[1], classes, form, tokens=True), declared)

    if len(read) == 1:
        return _with_test(read[0], padded)
    return padded(*read).with_notes(*(f"tested on the split {name!r}" for name in names[1:] if name != "test"))


def _short_texts(texts: TokenRows, longest: int | None, split: str) -> Labels:
    """Return the rows of the texts with at most `longest` tokens, and warn of the others."""
    lengths = np.array([row.numbers[IDS].shape[-1] for row in texts.rows])
    short = np.flatnonzero(lengths <= (lengths.max() if longest is None else longest))
    if not len(short):
        raise InputError(f"got only texts of more than {longest} tokens; expected none longer than in train and test")
    if len(short) < len(lengths):
        warnings.warn(
            f"{split}: dsgd leaves out {len(lengths) - len(short)} of {len(lengths):,} texts, which are longer than "
            f"any training or test text; to keep them, tokenise with truncation=True and max_length={longest}",
            stacklevel=2,
        )
    return short


def with_test_rows(count: int, convert: Callable[[Labels, Labels], DataSet]) -> DataSet:
    """Convert the training and test rows of a single split, which are the same in every run."""
    order = generator(0, "table").permutation(count)
    tested, trained = np.split(order, [max(1, round(TEST_SHARE * count))])
    random = Split(np.sort(trained), np.sort(tested), (RANDOM_TENTH,))
    data = convert(random.trained, random.tested)
    split = without_leak(data, np.arange(count), random)
    if split is not random:
        data = convert(split.trained, split.tested)
    return split.mark(as_selection(data, Origin(split.trained, count)))


def _with_test(whole: TokenRows, convert: Callable[[TokenRows, TokenRows], DataSet]) -> DataSet:
    """Set some of the texts aside for the test, the same in every run."""
    if len(whole.rows) < 2:
        raise InputError("got one text and no split for the test; expected at least two")

    def convert_rows(trained: Labels, tested: Labels) -> DataSet:
        parts = {"rows for training, number": trained, "rows for the test, number": tested}
        return convert(*(TokenRows(at, [whole.rows[i] for i in some]) for at, some in parts.items()))

    with naming_rows(lambda: convert(whole, whole)):
        return with_test_rows(len(whole.rows), convert_rows)


def _check_labelled(train: Any, test: Any, y: str, name: str) -> None:
    """Raise InputError if only the test split has -1 for every label."""
    hidden = [
        tables.has(table, y) and len(table[y]) > 1 and all(np.array_equal(label, UNLABELLED) for label in table[y])
        for table in (train, test)
    ]
    if hidden == [False, True]:
        raise unlabelled(name)
