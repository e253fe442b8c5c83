"""Read examples of a user's data sets under keys, so that their random transforms draw the same in any process.

A key seeds the generators of torch, `random` and NumPy. That takes as long as a small image's transforms, so a
replica's mini-batch has one key. An example that is measured has its own, since it stands in batches of any size.
"""

from __future__ import annotations

import os
import pickle
import random
from bdb import BdbQuit
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import InitVar, dataclass, fields
from functools import cached_property
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from dsgd.data.lazy.parts import Part, shallow_copy
from dsgd.data_arrays.conversion.items import LABELS, Several, is_words, pair, row_of, shown
from dsgd.data_arrays.conversion.labels import Array, label_array
from dsgd.data_arrays.conversion.loaders import unbatched
from dsgd.ensemble.kernels.arguments import Argument
from dsgd.ensemble.kernels.draws import own_draws
from dsgd.ensemble.rng import stream_key
from dsgd.ensemble.threads import torch_threads
from dsgd.errors import InputError
from dsgd.introspection.user_frames import mark_node

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.data.partition import Indices

# The numbers of each input in a mini-batch that are checked to be finite. A pass over large images takes 3 % of their
# reading, and the run checks the loss anyway.
CHECKED = 4096


class Request(NamedTuple):
    """The examples at `rows` of a split: a mini-batch with its `key`, or without one each as it is measured."""

    rows: Indices
    key: int | None = None
    node: tuple[int, int] | None = None  # the seed and the node of a mini-batch, for errors


Read = tuple["Tensor", Array]  # the inputs and the labels as they came, of some requests in turn


@dataclass(frozen=True, eq=False)
class Reader:
    """The data sets of a split, whose examples are numbered in turn.

    Args:
        parts: The data sets.
        arguments: The inputs that every example must have; empty while they are not known.
        copies: How often a measured example is put into its own batch: some collators need pairs.
        blended: The number of classes that a collator blends, or 0. A measured example then has the class of its own.
        has_float64: True if the first example's inputs or label are float64.
        dtype: The type of the inputs that it returns.
    """

    parts: tuple[Part, ...]
    arguments: tuple[Argument, ...] = ()
    copies: int = 1
    blended: int = 0
    # No fields: those are part of the digest of a user's object that holds the data set, which stored runs compare.
    if TYPE_CHECKING:
        has_float64: bool = False
        dtype: str = "float32"
    else:
        has_float64: InitVar[bool] = False
        dtype: InitVar[str] = "float32"

        def __post_init__(self, has_float64: bool, dtype: str) -> None:
            vars(self).update(has_float64=has_float64, dtype=dtype)

    @cached_property
    def starts(self) -> Indices:
        """Return the first row of each part, and last the number of all."""
        return np.cumsum([0, *(len(part.indices) for part in self.parts)])

    @cached_property
    def _indices(self) -> Indices:
        return np.concatenate([part.indices for part in self.parts])

    @cached_property
    def _datasets(self) -> list[Any]:
        return [shallow_copy(part.dataset) for part in self.parts]

    @property
    def arguments_of_copy(self) -> tuple[Any, ...]:
        """Return the arguments that create this reader again."""
        return *(getattr(self, one.name) for one in fields(self)), self.has_float64, self.dtype

    def __reduce__(self) -> tuple[Callable[..., Reader], tuple[Any, ...]]:
        """Leave behind the data sets that were read from. Lambdas, which transforms often have, go by value."""
        given = self.arguments_of_copy
        try:
            with open(os.devnull, "wb") as nowhere:
                pickle.dump(given, nowhere)
        except pickle.PicklingError, AttributeError, TypeError:
            return _unpickled, (_by_value(given, self.parts[0].name),)
        return Reader, given  # for the caller's pickler: Ray's takes along the classes of the user's script

    def name_of(self, row: int) -> str:
        """Return an example's name in messages, with the index that it has in the user's data set."""
        place = int(self.starts.searchsorted(row, "right")) - 1
        part = self.parts[place]
        return _name(part.name, part.dataset, int(part.indices[row - self.starts[place]]))

    def read(self, requests: Sequence[Request]) -> Read:
        """Read in this process, whose generators stay as they are."""
        import torch

        with own_draws(torch.device("cpu")), torch_threads(1):  # as in a worker, since sums round by their threads
            return self.read_in_worker(requests)

    def read_in_worker(self, requests: Sequence[Request]) -> Read:
        """Read in a process whose generators serve nothing else.

        Raises:
            InputError: The data set fails, or an example is unlike the others. The message has its index.
        """
        from torch.utils.data import default_collate

        rows = [row for request in requests for row in request.rows.tolist()]
        pairs = [one for request in requests for one in self._pairs(request)]
        # In a worker, torch's collator stacks into shared memory, which spares a copy.
        x = default_collate([self._input(given, row) for (given, _), row in zip(pairs, rows, strict=True)])
        seen = x.flatten(1)[:, : None if requests[0].key is None else CHECKED]
        if not seen.sum().isfinite() and not (finite := seen.isfinite().all(dim=1)).all():
            wrong = self.name_of(rows[int(finite.int().argmin())])
            raise InputError(f"{wrong}: got an input with numbers that are not finite; expected finite ones")
        return x, self._labels([y for _, y in pairs], rows)

    def first_pair(self) -> tuple[Any, Any]:
        """Return inputs and label of the first example, as they are measured."""
        import torch

        with own_draws(torch.device("cpu")):
            return self._pairs(Request(np.zeros(1, np.int64)))[0]

    def _pairs(self, request: Request) -> list[tuple[Any, Any]]:
        if request.key is not None:
            _seed(request.key)
            try:
                return self._batch(request.rows)
            except InputError as error:
                if request.node:
                    mark_node(error, *request.node)
                raise
        pairs = []
        for row, (place, index) in zip(request.rows.tolist(), self._located(request.rows), strict=True):
            _seed(stream_key(0, "measured", row))
            x, y = self._of_part(place, [index] * self.copies)[0]
            pairs.append((x, np.argmax(np.asarray(y)) if self.blended and np.ndim(y) else y))
        return pairs

    def _batch(self, rows: Indices) -> list[tuple[Any, Any]]:
        """Return inputs and label of each row. Neighbours of one data set pass its collator together."""
        pairs = []
        for place, members in groupby(self._located(rows), itemgetter(0)):
            pairs += self._of_part(place, [index for _, index in members])
        return pairs

    def _located(self, rows: Indices) -> Iterator[tuple[int, int]]:
        """Yield the place of each row's part, and the row's index in the data set of that part."""
        places = self.starts.searchsorted(rows, "right") - 1
        return zip(places.tolist(), self._indices[rows].tolist(), strict=True)

    def _of_part(self, place: int, indices: list[int]) -> list[tuple[Any, Any]]:
        part = self.parts[place]
        items = _items(self._datasets[place], indices, part.name)
        if part.collate:
            items = _collated(part, items, indices)
        return _split(items, indices, part.name)

    def _input(self, given: Any, row: int) -> Tensor:
        import torch

        first = self.arguments[0]
        if isinstance(given, torch.Tensor) and given.dtype == torch.float32 and given.shape == first.shape:
            given = given if self.dtype == "float32" else given.double()
            return given.as_subclass(torch.Tensor) if type(given) is not torch.Tensor else given
        try:
            x, arguments = row_of(given)
        except (ValueError, TypeError) as error:
            raise InputError(f"{self.name_of(row)}: {error}") from None
        if arguments != self.arguments and (isinstance(given, Several) or x.shape != first.shape):
            remedy = "let the transform crop, resize or pad to one size, and convert images to one mode, such as RGB"
            wanted = f"{shown(self.arguments)}, as the first: {remedy}"
            raise InputError(f"{self.name_of(row)}: got the inputs {shown(arguments)}; expected {wanted}")
        return torch.from_numpy(x.astype(self.dtype, copy=False))

    def _labels(self, labels: Sequence[Any], rows: Sequence[int]) -> Array:
        if all(type(label) is int for label in labels):
            return np.array(labels)
        arrays = [label_array(label) for label in labels]
        for array, row in zip(arrays, rows, strict=True):
            if array.dtype.kind not in "buif" or array.shape != arrays[0].shape:
                wanted = "a class by its number, or numbers, in the same shape for all examples"
                raise InputError(f"{self.name_of(row)}: got the label {array.tolist()!r}; expected {wanted}")
        return np.stack(arrays)


def _by_value(given: tuple[Any, ...], name: str) -> bytes:
    from ray import cloudpickle

    try:
        return bytes(cloudpickle.dumps(given))
    except (pickle.PicklingError, TypeError) as error:
        got = f"a data set that cannot be sent to another process ({error})"
        wanted = "one that opens its files at the first __getitem__, or lazy=False in from_torch to keep one draw"
        raise InputError(f"{name}: got {got}; expected {wanted}") from None


def _unpickled(given: bytes) -> Reader:
    return Reader(*pickle.loads(given))


def _seed(key: int) -> None:
    import torch

    torch.default_generator.manual_seed(key)
    random.seed(key)
    np.random.seed(key % 2**32)  # noqa: NPY002


def _items(dataset: Any, indices: list[int], name: str) -> list[Any]:
    """Return the items at these indices; in one call if the data set has one for that, as a DataLoader does."""
    items, failure = [], None
    if _reads_batches(type(dataset)):
        try:
            return list(dataset.__getitems__(indices))
        except BdbQuit:
            raise
        except Exception as error:  # one by one, to find the example
            failure = error
    for index in indices:
        try:
            items.append(dataset[index])
        except BdbQuit:
            raise
        except Exception as error:
            raise _failed(_name(name, dataset, index), "a data set", error) from error
    if failure:
        raise _failed(f"{name}, examples {indices}", "a data set", failure) from failure
    return items


def _name(split: str, dataset: Any, index: int) -> str:
    """Return an example's name in messages, with its file if the data set lists them as `ImageFolder` does."""
    from torch.utils.data import Subset

    name = f"{split}, example {index}"
    with suppress(Exception):  # a user's attribute can be anything
        while isinstance(dataset, Subset):
            dataset, index = dataset.dataset, dataset.indices[index]
            name += f" of a subset, {index} of its data set"  # dsgd itself may have taken the subset
        file, _ = dataset.samples[index]
        if isinstance(file, str | os.PathLike) and len(dataset.samples) == len(dataset) and os.path.lexists(file):
            return f"{name} ({file})"
    return name


def _reads_batches(kind: type) -> bool:
    """True if the class has `__getitems__`, and no subclass has put a `__getitem__` before it."""
    defining = (vars(base) for base in kind.__mro__ if "__getitem__" in vars(base) or "__getitems__" in vars(base))
    return bool(next(defining).get("__getitems__"))


def _collated(part: Part, items: list[Any], indices: list[int]) -> list[Any]:
    """Return the examples of the batch that the loader's collator makes."""
    assert part.collate
    try:
        found = list(unbatched(part.collate(items)))
    except BdbQuit:
        raise
    except Exception as error:
        raise _failed(f"{part.name}, examples {indices}", "a collator", error) from error
    if len(found) != len(items):
        got = f"a collator that makes {len(found)} examples of these {len(items)}"
        raise InputError(f"{part.name}, examples {indices}: got {got}; expected as many, with lazy=True")
    return found


def _failed(at: str, who: str, error: Exception) -> InputError:
    return InputError(f"{at}: got {who} that fails ({type(error).__name__}: {error}); expected one that can be read")


def _split(items: list[Any], indices: list[int], name: str) -> list[tuple[Any, Any]]:
    """Return inputs and label of each item. The usual ones are that already: small images feel each microsecond."""
    import torch

    pairs = []
    for item, index in zip(items, indices, strict=True):
        x, y = item if type(item) is tuple and len(item) == 2 else (None, None)
        if type(y) is np.int64 or (type(y) is torch.Tensor and y.dtype is torch.int64 and not y.ndim):
            y = int(y)
        is_ready = isinstance(x, torch.Tensor) and x.dtype is torch.float32 and x.is_cpu and not x.requires_grad
        pairs.append((x, y) if is_ready and type(y) is int else pair(_numeric(item), index, name))
    return pairs


def _numeric(item: Any) -> Any:
    """Leave out a mapping's texts, and the image that Hugging Face's transforms keep beside their `pixel_values`."""
    if not isinstance(item, Mapping):
        return item
    raw = [key for key, value in item.items() if is_words(value) and key not in LABELS]
    if "pixel_values" in item:
        raw += [key for key, value in item.items() if type(value).__module__.startswith("PIL.")]
    return {key: value for key, value in item.items() if key == "pixel_values" or key not in raw}
