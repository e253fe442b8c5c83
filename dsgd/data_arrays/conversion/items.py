"""Take the examples one by one out of what torch users have: a Dataset, a DataLoader, an iterable, or a function."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from inspect import isgeneratorfunction
from itertools import islice
from typing import Any, Literal

import numpy as np

from dsgd.data_arrays.columns import is_value, plain_value
from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.conversion.loaders import is_indexed, is_loader, is_stream, one_pass, without_idle_loader
from dsgd.data_arrays.conversion.origins import Origin
from dsgd.data_arrays.conversion.single_pass import (
    ANOTHER_SEED,
    draws_of_indexed,
    draws_of_loader,
    draws_of_stream,
    readable,
    signature,
)
from dsgd.data_arrays.conversion.values import EXACT, RENUMBER, read_input
from dsgd.data_arrays.examples import Inputs
from dsgd.ensemble.kernels.arguments import IDS, Argument
from dsgd.errors import InputError, bad_value

LABELS = ("labels", "label", "y", "target", "targets")
TOKENISE = "tokenise it first, as in dataset.map(lambda rows: tokenizer(rows['text'], truncation=True), batched=True)"


@dataclass(frozen=True)
class Several:
    """The inputs of one example, each behind the name by which a module gets it; by position if that is empty."""

    inputs: tuple[tuple[str, Any], ...]


@dataclass(frozen=True)
class _Generated:
    """A function that returns a generator, as a stream that can be read again."""

    function: Callable[[], Iterator[Any]]

    def __iter__(self) -> Iterator[Any]:
        return self.function()


def returned_by(source: Any) -> Any:
    """Return the data that a function returns; any other source as it is."""
    if not callable(source) or hasattr(source, "__iter__") or hasattr(source, "__getitem__"):
        return source
    return _Generated(source) if isgeneratorfunction(source) else source()


def items_of(source: Any, name: str, limit: int | None = None, origin: Origin | None = None) -> Iterator[Any]:
    """Yield the first `limit` examples as they are, and then fill in `origin`. Errors name the split, `name`."""
    origin = origin or Origin()
    source = without_idle_loader(returned_by(source))
    if isinstance(source, Mapping) and IDS in source:  # what a tokenizer returns for several texts
        source = _rows(source, name)
    loads = is_loader(source)
    streams = is_stream(source.dataset) if loads else not is_indexed(source)
    seen, count = set[int](), 0
    sampled = list[int]()
    items = one_pass(source, name, sampled=sampled, draws=origin.draws) if loads else _items(source, name)
    for item in islice(items, limit):
        yield item
        count += 1
        if streams:  # before the next item, for which a stream may use its arrays again
            seen.add(signature(item))
    _fill_origin(origin, source.dataset if loads else source, sampled[:limit], count)
    if not streams:
        origin.draws += draws_of_loader(source) if loads else draws_of_indexed(source)
    elif count != limit:  # who sets a limit knows that the stream has more
        origin.draws += draws_of_stream(one_pass(source, name, ANOTHER_SEED) if loads else source, seen)


def _fill_origin(origin: Origin, dataset: Any, sampled: list[int], count: int) -> None:
    """Take a sampler's indices for the rows. Without one for each example, the rows are the order of reading."""
    origin.rows = np.array(sampled if len(sampled) == count else range(count), np.int64)
    origin.size = max(len(dataset) if is_indexed(dataset) else 0, int(origin.rows.max(initial=-1)) + 1)
    origin.rows[origin.rows < 0] += origin.size


def examples_in(
    items: Iterable[Any], name: str, inputs: Sequence[str] | None = None
) -> Iterator[tuple[Any, Any, dict[str, Any]]]:
    """Yield the inputs, the label and the values by column of each item.

    Of a mapping the model gets the keys `inputs`; by default all but the label and those that are text in the first.
    """
    aside: set[str] | None = None
    for i, item in enumerate(items):
        if not isinstance(item, Mapping):
            if inputs is not None:
                raise bad_value(
                    "inputs", inputs, f"examples that are mappings with it; {name} has {type(item).__name__}"
                )
            yield *pair(item, i, name), {}
            continue
        label = next((key for key in LABELS if key in item), None)
        if missing := [key for key in inputs or () if key not in item]:
            raise bad_value("inputs", missing[0], f"keys of {name}, example {i}: {', '.join(map(str, item))}")
        if aside is None:
            aside = {key for key, cell in item.items() if key != label and is_words(cell)}
            if aside and inputs is None and aside | {label} >= {*item}:
                raise InputError(f"{name}: got text in {min(aside)!r} and no other input; expected numbers: {TOKENISE}")
        keys = [key for key in item if key not in aside] if inputs is None else [*inputs, *filter(None, [label])]
        values = {str(key): plain_value(cell) for key, cell in item.items() if is_value(cell)}
        yield *pair({key: item[key] for key in keys}, i, name), values


def is_words(cell: Any) -> bool:
    """True for a text or a date, or a list that begins with one."""
    first = cell[0] if isinstance(cell, list | tuple) and cell else cell
    return isinstance(first, str) or hasattr(first, "isoformat")


def _rows(columns: Mapping[str, Any], name: str) -> list[dict[str, Any]]:
    if len(lengths := {len(column) for column in columns.values()}) > 1:
        raise InputError(f"{name}: got columns of {min(lengths)} to {max(lengths)} rows; expected as many in each")
    return [dict(zip(columns, cells, strict=True)) for cells in zip(*columns.values(), strict=True)]


def _items(source: Any, name: str) -> Iterator[Any]:
    if type(source).__name__.endswith("DataLoaderIter"):
        raise InputError(f"{name}: got a loader's iterator, whose items are mini-batches; expected the loader itself")
    if not isinstance(source, str | bytes):
        if is_indexed(source):
            return _by_index(source, name)
        if isinstance(source, Iterable):
            return iter(source)
    raise _unfit(source, name)


def _unfit(source: Any, name: str) -> InputError:
    return InputError(
        f"{name}: got {type(source).__name__}; expected a Dataset, a DataLoader, or an iterable of examples (x, y): "
        "give tables to from_hugging_face, and their files to Table"
    )


def _by_index(source: Any, name: str) -> Iterator[Any]:
    for i in range(len(source)):
        try:
            yield source[i]
        except KeyError as error:  # the items of a frame or a mapping are its columns
            raise _unfit(source, name) from error


def pair(item: Any, i: int, name: str) -> tuple[Any, Any]:
    """Split an item into inputs and label: (x, y), (x1, x2, y), or mappings with the label under a usual name."""
    if isinstance(item, Mapping) and (label := next((key for key in LABELS if key in item), None)):
        item = {key: value for key, value in item.items() if key != label}, item[label]
    if not (isinstance(item, tuple | list) and len(item) >= 2):
        wanted = f"a pair (x, y), or a mapping with one of {', '.join(LABELS)}"
        wanted += "; put two tensors into TensorDataset(x, y)" if type(item).__name__ == "Tensor" else ""
        wanted += "; or labels='next_token' for tokens" if getattr(item, "ndim", 0) == 1 else ""
        raise InputError(f"{name}: got {type(item).__name__} as example {i}; expected {wanted}")
    *inputs, y = map(readable, item)
    if len(inputs) > 1:
        return Several(tuple(("", x) for x in inputs)), y
    (x,) = inputs
    if isinstance(x, Mapping):
        x = next(iter(x.values())) if len(x) == 1 and IDS not in x else Several(tuple(x.items()))
    return x, y


def row_of(x: Any, input_of: Callable[[Any], Inputs] = read_input) -> tuple[Inputs, tuple[Argument, ...]]:
    """Return an example's inputs as one array, several of them side by side, and the form of each."""
    if not isinstance(x, Several):
        row = input_of(x)
        return row, (Argument("", row.shape, _kind(np.asarray(x))),)
    parts, arguments = [], []
    for name, value in x.inputs:
        try:
            parts.append(read_input(value))
        except InputError as error:
            raise InputError(f"input {name or len(parts)}: {error}") from None
        given = np.asarray(value)
        arguments.append(Argument(name, parts[-1].shape if given.ndim else (), _kind(given)))
        if arguments[-1].kind == "long" and np.abs(given).max() > EXACT:
            wanted = f"whole numbers up to {EXACT}, which float32 holds: {RENUMBER}"
            raise InputError(
                f"input {name or len(parts) - 1}: got {given.flat[np.abs(given).argmax()]}; expected {wanted}"
            )
    return np.concatenate([part.ravel() for part in parts]), tuple(arguments)


def _kind(given: Array) -> Literal["float", "long", "bool"]:
    """Return the type in which a module gets an input; bytes are pixels."""
    return (
        "bool" if given.dtype == bool else "long" if given.dtype.kind in "iu" and given.dtype != np.uint8 else "float"
    )


def shown(arguments: Sequence[Argument]) -> str:
    """Return the names, types and shapes of inputs, for messages."""
    return ", ".join(f"{argument.name} {argument.kind} {argument.shape}".strip() for argument in arguments)
