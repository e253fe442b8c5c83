"""Make a data set of torch data that are read when needed. A few examples tell their form, and what is random."""

from __future__ import annotations

import hashlib
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, cast

import numpy as np

from dsgd.data.lazy.digest import check_files_unchanged, read_data
from dsgd.data.lazy.parts import DEEPEST, Part, is_of_hugging_face, part_of
from dsgd.data.lazy.reader import Reader, Request
from dsgd.data.lazy.rows import LazyRows, Source, measured
from dsgd.data.lazy.workers import Workers
from dsgd.data_arrays.columns import Columns, columns_of
from dsgd.data_arrays.conversion.assembly import Remedies, assembled
from dsgd.data_arrays.conversion.class_labels import declared_classes, with_compared_names
from dsgd.data_arrays.conversion.class_numbers import common_numbers, with_class_names
from dsgd.data_arrays.conversion.items import LABELS, row_of, shown
from dsgd.data_arrays.conversion.labels import Array, Kind, check_kind, kind_of
from dsgd.data_arrays.conversion.loaders import is_dataset
from dsgd.data_arrays.conversion.origins import Origin, with_origins
from dsgd.data_arrays.conversion.token_labels import shifted_left, with_next_tokens
from dsgd.data_arrays.conversion.values import check_ids
from dsgd.data_arrays.examples import DataSet, Examples, Inputs
from dsgd.ensemble.kernels.criteria import BINARY
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError, bad_value, ignoring_errors

COLUMNS = ("targets", "labels", "_labels", "y", "ys")  # the first three are torchvision's
PAIRS = ("samples", "_samples", "imgs")  # lists of (file, label)
WRAPPED = ("dataset", "subset", "base", "data", "ds")  # the usual names in a class that only adds a transform

TRIED = 16  # examples of a split
REMEDIES = Remedies(
    "let the transforms standardise them, unless the model does",
    "standardise those of train and test by the mean and deviation of train",
    "say classes={classes}, or labels='numbers' for a regression",
)


def offered_labels(dataset: Any, depth: int = 0) -> Iterator[Array]:
    """Yield each array (N,) that may be the labels of the data set, the likeliest first. The caller checks them."""
    for candidate in _candidates(dataset, depth):
        with ignoring_errors():  # a user's attribute can be anything, and one pass finds the labels anyway
            labels = np.asarray(candidate)
            if labels.shape != (len(dataset),):
                continue
            if (transform := getattr(dataset, "target_transform", None)) is not None:
                values, places = np.unique(labels, return_inverse=True)
                labels = np.stack([np.asarray(transform(value)).squeeze() for value in values.tolist()])[places]
            if labels.ndim == 1 and labels.dtype.kind in "iu":
                yield labels


def _candidates(dataset: Any, depth: int) -> Iterator[Any]:
    from torch.utils import data

    with ignoring_errors():
        if is_of_hugging_face(dataset):
            plain = dataset.with_format("numpy")  # without the transform
            yield from (plain[name][:] for name in LABELS if name in plain.column_names)
        elif isinstance(dataset, data.Subset):
            yield from (labels[np.asarray(dataset.indices)] for labels in offered_labels(dataset.dataset, depth + 1))
        elif isinstance(dataset, data.ConcatDataset):
            yield np.concatenate([next(offered_labels(part, depth + 1), []) for part in dataset.datasets])
        elif isinstance(dataset, data.TensorDataset):
            yield dataset.tensors[-1]
        else:
            held = vars(dataset)
            # Pairs come first: ImageFolder reads from them, and users who filter them leave `targets` as they are.
            for name in PAIRS:
                with ignoring_errors():
                    yield [label for _, label in held[name]]
            yield from (held[name] for name in COLUMNS if name in held)
            for inner in (held.get(name) for name in WRAPPED if depth < DEEPEST):
                if is_dataset(inner):
                    yield from offered_labels(inner, depth + 1)


@dataclass(frozen=True, eq=False)
class OfferedColumns(Mapping[str, Array]):
    """The columns of single values that all parts have, if these are of Hugging Face. One is read on demand."""

    reader: Reader  # which, unlike its parts, can always be pickled

    @property
    def parts(self) -> tuple[Part, ...]:
        return self.reader.parts

    def __iter__(self) -> Iterator[str]:
        first, *others = (_single_values(part.dataset) for part in self.parts)
        return (name for name in first if all(name in names for names in others))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __getitem__(self, name: str) -> Array:
        if name not in iter(self):
            raise KeyError(name)
        each = (columns_of({name: part.dataset.with_format(None)[name][:]})[name] for part in self.parts)
        return np.concatenate([column[part.indices] for column, part in zip(each, self.parts, strict=True)])


def _single_values(dataset: Any) -> list[str]:
    features = dataset.features if is_of_hugging_face(dataset) else {}
    return [name for name, feature in features.items() if type(feature).__name__ in ("Value", "ClassLabel")]


@dataclass(frozen=True)
class Wishes:
    """The arguments of `from_torch` beside the data."""

    workers: int | None
    classes: int | None
    labels: Kind
    tokens: bool | None
    limit: int | None

    def __post_init__(self) -> None:
        if self.workers is not None and (type(self.workers) is not int or self.workers < 0):
            raise bad_value("workers", self.workers, "a number of processes, from 0 on")
        check_kind(self.labels)
        if self.labels == "tokens":
            raise bad_value("labels", self.labels, "other labels with lazy=True: texts are padded in memory")


@dataclass(frozen=True)
class _Split:
    """What a look at a split has found: its `labels` as they came, and a `sample` of inputs from all over it."""

    reader: Reader
    sample: Inputs
    labels: Array
    offered: bool
    draws_labels: bool
    repeats: bool
    workers: int


def lazy_data_set(trains: Mapping[str, Any], tests: Mapping[str, Any], wishes: Wishes) -> DataSet:
    """Return the data set whose training inputs stay unread, and the test inputs too unless they are few.

    Args:
        trains: A Dataset or a DataLoader by the name "train", or one for each replica by other names.
        tests: The same, with the name "test".
        wishes: The user's other arguments.

    Raises:
        ValueError: The data have no indices, a sampler's meaning cannot be kept, or an example does not fit.
    """
    splits, named = list[_Split](), list[tuple[str, Any, Array]]()
    owned = "train" not in trains, "test" not in tests
    for sources, of_replica in zip((trains, tests), owned, strict=True):
        parts = (
            part_of(one, at, wishes.limit, trains=not splits, of_replica=of_replica) for at, one in sources.items()
        )
        splits.append(split := _look_at(Reader(tuple(parts)), wishes))
        named += zip(sources, sources.values(), np.split(split.labels, split.reader.starts[1:-1]), strict=True)
    data = _assembled(splits[0], splits[1], wishes)
    names, doubts = common_numbers(named)
    data = with_class_names(data, names).with_doubts(*doubts)
    declared = {}
    for part, (name, source, labels) in zip((*splits[0].reader.parts, *splits[1].reader.parts), named, strict=True):
        declared[name] = declared_classes(source, part.indices, labels)
    data = with_compared_names(data, declared, len(trains))
    trained, tested = (
        _examples(split, part, data, own)
        for split, part, own in zip(splits, (data.train, data.test), owned, strict=True)
    )
    rows = cast("LazyRows", tested.x)
    if not rows.large and splits[1].repeats:
        with rows.working() as working:
            tested = replace(tested, x=working[:])
        if (unrounded := rows.unrounded) is not None:
            tested = tested.with_original("x", partial(unrounded.__getitem__, slice(None)))
    kind = BINARY if data.criterion == BINARY else data.targets
    digest = hashlib.sha256(f"lazy {data.classes} {kind} {data.tokens} {owned}".encode())
    for piece in (piece for split in splits for piece in _described(split)):
        digest.update(len(piece).to_bytes(8, "big") + piece)
    origins = [Origin(part.indices, len(part.dataset)) for part in splits[0].reader.parts]
    data = with_next_tokens(replace(data, train=trained, test=tested, sha256=digest.hexdigest()), wishes.labels)
    if data.shifted:
        data = replace(data, train=_shifting(data.train))
    return with_origins(data, origins)


def _shifting(split: Examples) -> Examples:
    """Return training examples whose mini-batches shift the labels that they read."""
    rows = cast("LazyRows", split.x)
    source = replace(rows.source, labels=shifted_left(rows.source.labels), shifts=True)
    return replace(split, x=cast("Inputs", replace(rows, source=source)))


def _look_at(reader: Reader, wishes: Wishes) -> _Split:
    """Read a few examples several times, and find the labels of all."""
    reader, name = _with_form(reader, wishes.labels), reader.parts[0].name
    workers = max(part.workers for part in reader.parts) if wishes.workers is None else wishes.workers
    # Drawn ones, since a stride may meet one class only. Each data set has its say.
    count = int(reader.starts[-1])
    rows = np.union1d(generator(0, "tried").permutation(count)[:TRIED], reader.starts[:-1])
    (x, y), (again, _) = (reader.read([Request(rows)]) for _ in range(2))
    batches = [Request(np.resize(own, 2 * len(own))) for own in np.split(rows, rows.searchsorted(reader.starts[1:-1]))]
    first, second = (reader.read([Request(one.rows[-TRIED:], key) for one in batches]) for key in (1, 2))
    if not (repeats := x.equal(again)):
        warnings.warn(
            f"{name}: got a transform with a generator of its own, which dsgd cannot seed: runs do not repeat or "
            "resume to the same numbers, and workers may draw alike; let it draw from torch, random or numpy.random, "
            "or seed it in __getitem__ by random.getrandbits(32)",
            stacklevel=4,
        )
    draws_labels = not np.array_equal(first[1], second[1])
    offered = None if draws_labels and not reader.blended else _offered(reader, rows, y)
    labels = _one_pass(reader, workers) if offered is None else offered
    return _Split(
        reader, x.numpy(), labels, offered is not None, draws_labels or bool(reader.blended), repeats, workers
    )


def _one_pass(reader: Reader, count: int) -> Array:
    """Read every example for its label, with `count` workers."""
    with closing(Workers(reader, count)) as workers:
        found = [labels for _, labels in measured(reader, np.arange(reader.starts[-1]), workers)]
    if len(shapes := {labels.shape[1:] for labels in found}) > 1:
        raise InputError(f"{reader.parts[0].name}: got labels of the shapes {sorted(shapes)}; expected one shape")
    return np.concatenate(found)


def _with_form(reader: Reader, kind: Kind) -> Reader:
    """Return the reader with what the first example shows: its inputs, and what the collator needs and does."""
    try:
        x, y = reader.first_pair()
    except InputError:
        if not reader.parts[0].collate:
            raise
        reader = replace(reader, copies=2)
        x, y = reader.first_pair()
    try:
        row, arguments = row_of(x)
    except (ValueError, TypeError) as error:
        raise InputError(f"{reader.name_of(0)}: {error}") from None
    y = np.asarray(y)
    reader = replace(reader, arguments=arguments, has_float64=np.float64 in (row.dtype, y.dtype))
    if reader.parts[0].collate and kind in ("auto", "classes") and y.ndim == 1 and y.size > 1:
        with suppress(InputError):  # only the collator may understand the items
            own = np.asarray(Reader((replace(reader.parts[0], collate=None),)).first_pair()[1])
            if own.size == 1 and own.dtype.kind in "iu" and y.argmax() == own:
                return replace(reader, blended=y.size)
    return reader


def _offered(reader: Reader, rows: Array, read: Array) -> Array | None:
    """Return the labels of all examples if each data set offers some that agree with those `read` at `rows`."""
    import torch

    if read.ndim != 1:
        return None
    found = []
    with drawing(0, torch.device("cpu")):  # a target_transform is called
        for part, start in zip(reader.parts, reader.starts, strict=False):
            own = (rows >= start) & (rows < start + len(part.indices))
            candidates = (labels[part.indices] for labels in offered_labels(part.dataset))
            found.append(next((one for one in candidates if np.array_equal(one[rows[own] - start], read[own])), None))
    return None if any(one is None for one in found) else np.concatenate(cast("list[Array]", found)).astype(np.int64)


def _assembled(train: _Split, test: _Split, wishes: Wishes) -> DataSet:
    """Check and convert all labels as those of data in memory are. The inputs of the result are only samples."""
    first, *others = train.reader.arguments
    several = train.reader.arguments if others or first.name else ()
    if several and several != test.reader.arguments:
        raise InputError(f"test: got the inputs {shown(test.reader.arguments)}; expected {shown(several)}, as in train")
    positions = kind_of(train.labels, wishes.labels) == "positions"
    tokens = not several and (first.kind == "long" and positions if wishes.tokens is None else wishes.tokens)
    if tokens:
        check_ids(train.sample, "train")
    # The labels of positions are compared with the inputs of the same examples.
    x = train.reader.read([Request(np.arange(len(train.sample)))])[0].numpy() if positions else train.sample
    # Test images may have another size. Whether the model takes both is checked with the model.
    alike = np.resize(test.sample, (len(test.sample), *x.shape[1:]))
    return assembled(
        Examples(x, train.labels),
        Examples(alike, test.labels),
        wishes.labels,
        train.reader.blended or wishes.classes,
        tokens=tokens,
        arguments=several,
        sha256="to come",
        name_of=(train.reader.name_of, test.reader.name_of),
        remedies=REMEDIES if first.kind == "float" else replace(REMEDIES, inputs=""),
    )


def _examples(split: _Split, converted: Examples, data: DataSet, owned: bool) -> Examples:
    """Return a split's examples. Those with owners are shuffled, so that the first or last ones stand for all."""
    parts, y = split.reader.parts, converted.y
    weights = [np.ones(len(part.indices)) if part.weights is None else part.weights for part in parts]
    source = Source(
        split.reader,
        split.sample.shape[1:],
        y,
        data.targets,
        data.classes,
        split.offered and data.targets == "classes",
        split.draws_labels,
        np.concatenate(weights) if any(part.weights is not None for part in parts) else None,
        split.workers,
    )
    x = cast("Inputs", LazyRows(source, np.arange(len(y))))
    columns = Columns(OfferedColumns(split.reader), np.arange(len(y)), converted.columns.originals)
    if not owned:
        return Examples(x, y, columns=columns)
    owners = np.repeat(np.arange(len(parts)), np.diff(split.reader.starts))
    return Examples(x, y, owners, columns=columns).subset(generator(0, "owners").permutation(len(y)))


def _described(split: _Split) -> Iterator[bytes]:
    """Yield what identifies a split: its labels, what its data sets hold, and the examples that were tried."""
    arrays: Sequence[Array] = [split.labels, split.sample] if split.repeats else []
    yield from (array.tobytes() for array in arrays)
    yield f"{split.labels.shape} {shown(split.reader.arguments)}".encode()
    for part in split.reader.parts:
        yield part.indices.tobytes() + (b"" if part.weights is None else part.weights.tobytes())
    reading = read_data(split.reader)
    check_files_unchanged(split.reader, reading)  # the first check notes their versions
    yield reading.sha256.encode()
