"""Take the examples one by one out of what torch users have: a Dataset, a DataLoader, an iterable, or a function."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from inspect import isgeneratorfunction
from itertools import islice
from typing import Any

from dsgd.data.loaders import adds_nothing, is_loader, is_stream, one_pass
from dsgd.data.single_pass import ANOTHER_SEED, check_indexed, check_loader, check_stream, readable, signature
from dsgd.errors import InputError

LABELS = ("labels", "label", "y", "target", "targets")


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


def pairs(source: Any, name: str, limit: int | None = None) -> Iterator[tuple[Any, Any]]:
    """Yield the inputs and the label of the first `limit` examples. Errors name the split, `name`.

    Afterwards it warns if further passes would give other examples.
    """
    if callable(source) and not (hasattr(source, "__iter__") or hasattr(source, "__getitem__")):
        source = _Generated(source) if isgeneratorfunction(source) else source()
    if is_loader(source) and adds_nothing(source):
        source = source.dataset
    loads = is_loader(source)
    streams = is_stream(source.dataset) if loads else not _is_indexed(source)
    seen, count = set[int](), 0
    for item in islice(one_pass(source, name) if loads else _items(source, name), limit):
        yield _pair(item, count, name)
        count += 1
        if streams:  # before the next item, for which a stream may use its arrays again
            seen.add(signature(item))
    if not streams:
        (check_loader if loads else check_indexed)(source, name)
    elif count != limit:  # who sets a limit knows that the stream has more
        check_stream(one_pass(source, name, ANOTHER_SEED) if loads else source, seen, name)


def _is_indexed(source: Any) -> bool:
    return hasattr(source, "__len__") and hasattr(source, "__getitem__") and not is_stream(source)


def _items(source: Any, name: str) -> Iterator[Any]:
    if type(source).__name__.endswith("DataLoaderIter"):
        raise InputError(f"{name}: got a loader's iterator, whose items are mini-batches; expected the loader itself")
    if not isinstance(source, str | bytes):
        if _is_indexed(source):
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


def _pair(item: Any, i: int, name: str) -> tuple[Any, Any]:
    """Split an item into inputs and label: (x, y), (x1, x2, y), or mappings with the label under a usual name."""
    if isinstance(item, Mapping) and (label := next((key for key in LABELS if key in item), None)):
        item = {key: value for key, value in item.items() if key != label}, item[label]
    if not (isinstance(item, tuple | list) and len(item) >= 2):
        wanted = f"a pair (x, y), or a mapping with one of {', '.join(LABELS)}"
        wanted += "; put two tensors into TensorDataset(x, y)" if type(item).__name__ == "Tensor" else ""
        raise InputError(f"{name}: got {type(item).__name__} as example {i}; expected {wanted}")
    *inputs, y = map(readable, item)
    if len(inputs) > 1:
        return Several(tuple(("", x) for x in inputs)), y
    (x,) = inputs
    if isinstance(x, Mapping):
        x = next(iter(x.values())) if len(x) == 1 and "input_ids" not in x else Several(tuple(x.items()))
    return x, y
