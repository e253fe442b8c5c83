"""Take from a user's Dataset or DataLoader what decides the examples: indices, weights and collator."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.data_arrays.conversion.loaders import index_batches, is_dataset, is_indexed, is_loader
from dsgd.data_arrays.conversion.single_pass import MOST_EPOCHS
from dsgd.data_arrays.conversion.whole_arrays import Pairs
from dsgd.ensemble.kernels.draws import drawing
from dsgd.errors import InputError

if TYPE_CHECKING:
    from dsgd.data.partition import Indices
    from dsgd.data.sampling import Weights

DEEPEST = 8  # wrappers around a data set; they may refer to each other in a circle


@dataclass(frozen=True, eq=False)
class Part:
    """One data set of a split; with `per_replica` a split has several.

    Args:
        name: Its name in messages, such as "train" or "trains[2]".
        dataset: A copy of the data set from which nothing is read, so that it never holds an open file.
        indices: The data set's examples that count, (N,).
        weights: Their weights (N,), whose mean is 1; None if each is taken once in an epoch.
        collate: The loader's collator; None if it only stacks.
        workers: The loader's number of workers.
        start_method: The way in which the loader starts them; None leaves it open.
    """

    name: str
    dataset: Any
    indices: Indices
    weights: Weights | None = None
    collate: Callable[[list[Any]], Any] | None = None
    workers: int = 0
    start_method: str | None = None


def part_of(source: Any, name: str, limit: int | None, *, trains: bool, of_replica: bool) -> Part:
    """Return the first `limit` examples of a Dataset or DataLoader. Raise InputError if they have no indices."""
    from torch.utils import data

    dataset = source.dataset if is_loader(source) else source
    if not is_indexed(dataset) or isinstance(dataset, str | bytes | dict):
        wanted = "a Dataset with __len__ and __getitem__, or a DataLoader of one, with lazy=True"
        raise InputError(f"{name}: got {type(dataset).__name__}; expected {wanted}: leave lazy out to read a stream")
    if not is_loader(source):
        part = Part(name, shallow_copy(dataset), np.arange(len(dataset))[:limit])
    elif source.batch_sampler is None:
        raise InputError(f"{name}: got a loader with batch_size=None; expected one whose data set has single examples")
    else:
        indices, weights = _sampled(source, name, of_replica)
        if weights is not None and not trains:
            warnings.warn(f"{name}: got a weighted sampler; dsgd tests on each example once", stacklevel=2)
        weights = weights[:limit] if weights is not None and trains else None
        if weights is not None and not (np.isfinite(weights).all() and weights.min() >= 0 < weights.max()):
            raise InputError(f"{name}: got a sampler with other weights; expected finite ones from 0 on, not all 0")
        context = source.multiprocessing_context
        part = Part(
            name,
            shallow_copy(dataset),
            indices[:limit],
            None if weights is None else weights / weights.mean(),
            None if source.collate_fn is data.default_collate else source.collate_fn,
            source.num_workers,
            context and context.get_start_method(),
        )
    if not len(part.indices):
        raise InputError(f"{name}: got no examples; expected at least one")
    return part


def loader_of(part: Part, rows: list[int], *, weighted: bool) -> Any:
    """Return a DataLoader of some rows of a part, with its collator and workers, and its weights if `weighted`."""
    from torch.utils import data

    sampler = None
    if weighted and part.weights is not None:
        sampler = data.WeightedRandomSampler(part.weights[rows].tolist(), len(rows))
    return data.DataLoader(
        data.Subset(part.dataset, part.indices[rows].tolist()),
        sampler=sampler,
        num_workers=part.workers,
        collate_fn=part.collate,
        multiprocessing_context=part.start_method,
    )


def _sampled(loader: Any, name: str, of_replica: bool) -> tuple[Indices, Weights | None]:
    """Return the examples that a loader takes over the epochs, and their weights if it takes some more often."""
    from torch.utils import data

    batches, count = loader.batch_sampler, len(loader.dataset)
    order: Any = batches.sampler if type(batches) is data.BatchSampler else None
    if getattr(type(order), "__iter__", None) is data.WeightedRandomSampler.__iter__:
        weights = order.weights.double().cpu().numpy()
        if len(weights) > count:
            raise InputError(f"{name}: got a sampler with {len(weights)} weights; expected {count}, one an example")
        return np.arange(len(weights)), weights if order.replacement else _inclusions(weights, order.num_samples)
    if type(order) in (data.SequentialSampler, data.RandomSampler):
        return np.arange(len(order.data_source)), None
    # Its ranks together take all examples, and dsgd's replicas stand for them. If it shuffles, each rank does.
    if type(order) is data.DistributedSampler and (order.shuffle or not of_replica):
        return np.arange(count), None
    first, second = (_epoch(loader, later) for later in (False, True))
    if len(first) >= MOST_EPOCHS * count or not np.array_equal(first, second):
        kind = type(batches if order is None else order).__name__
        wanted = "one that takes the same in each, or a WeightedRandomSampler, whose weights dsgd can read"
        raise InputError(f"{name}: got the sampler {kind}, which takes other examples in each epoch; expected {wanted}")
    return first, None


def _epoch(loader: Any, later: bool) -> Indices:
    """Return the sorted indices of an epoch."""
    import torch

    with drawing(int(later), torch.device("cpu")):
        indices = (int(index) for batch in index_batches(loader, later) for index in batch)
        return np.sort(np.fromiter(islice(indices, MOST_EPOCHS * len(loader.dataset)), np.int64))


def _inclusions(weights: Weights, draws: int) -> Weights | None:
    """Return how likely each example is among so many draws without replacement; None if all are sure to be.

    It is about 1 - exp(-t weight), with the t for which these add up to `draws`: a weighted draw without replacement
    takes the examples whose exponential clocks, which run at the rates of their weights, ring first.
    """
    from scipy.optimize import brentq

    if draws >= np.count_nonzero(weights):
        return None if weights.all() else (weights > 0).astype(np.float64)
    rates = weights / weights.max()
    log_time = brentq(lambda log: -np.expm1(-np.exp(log) * rates).sum() - draws, -100, 700)
    found: Weights = -np.expm1(-np.exp(log_time) * rates)
    return found


def shallow_copy(dataset: Any, depth: int = 0) -> Any:
    """Copy a data set and those that it wraps, but none of their examples or transforms.

    A data set may open a file when it is first read. Workers that inherited it would share one position in that file.
    """
    kind = type(dataset)
    if kind is Pairs:
        return dataset.listed
    if kind in (list, tuple) and dataset and is_dataset(dataset[0]):
        return kind(shallow_copy(one, depth + 1) for one in dataset)
    if is_of_hugging_face(dataset):
        return copy(dataset)  # set_transform changes it in place
    has_slots = any(vars(base).get("__slots__") for base in kind.__mro__)
    plain = hasattr(dataset, "__dict__") and not has_slots and not hasattr(kind, "__del__")  # which would close files
    is_data = is_dataset(dataset) and not callable(dataset)  # a sequence of transforms is indexed too
    if not plain or depth > DEEPEST or (depth and not is_data):
        return dataset
    try:
        twin = object.__new__(kind)
    except TypeError:  # it inherits from a class of C
        return dataset
    vars(twin).update({name: shallow_copy(inner, depth + 1) for name, inner in vars(dataset).items()})
    return twin


def is_of_hugging_face(dataset: Any) -> bool:
    """True for a `datasets.Dataset`."""
    return any(kind.__module__ == "datasets.arrow_dataset" for kind in type(dataset).__mro__)
