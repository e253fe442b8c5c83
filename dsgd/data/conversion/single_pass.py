"""Warn where one pass over a user's data is less than PyTorch would see over the epochs.

dsgd reads the examples once. So it reads a few of them again, and draws a sampler's indices again, and compares.
"""

from __future__ import annotations

import warnings
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import islice
from typing import Any

import numpy as np

from dsgd.data.conversion.loaders import collated, index_batches
from dsgd.ensemble.kernels.draws import drawing
from dsgd.errors import ignoring_errors

READ_AGAIN = 16  # examples, to see if a data set draws random numbers
MOST_EPOCHS = 16  # draws for each example, after which a sampler is taken to have no end
ANOTHER_SEED = 2**31 - 19  # than a user would have set for the first pass
AUGMENT = "give them to the run's augment, which draws anew in every step"
LAZY = f"say lazy=True, which reads the examples anew in every step, or {AUGMENT}"
REPEAT = "for more draws of texts repeat their data set, as in ConcatDataset([texts] * 10)"  # lazy=True pads none


def signature(item: Any) -> int:
    """Return a hash of all numbers in an example or batch."""
    if isinstance(item, Mapping):
        return hash(frozenset((key, signature(value)) for key, value in item.items()))
    if isinstance(item, tuple | list):
        return hash(tuple(one if isinstance(one, int | float) else signature(one) for one in item))
    array = np.asarray(readable(item))
    return 0 if array.dtype == object else hash(array.tobytes())  # the bytes of objects are their addresses


def readable(value: Any) -> Any:
    """Return a tensor in a form that NumPy takes; anything else as it is."""
    if not hasattr(value, "detach"):
        return value
    return value.detach().cpu().float() if str(value.dtype) == "torch.bfloat16" else value.detach().cpu()


def check_indexed(source: Any, name: str, texts: bool) -> None:
    """Warn if an example of a data set differs when it is read twice."""
    differs = False
    with _reading_again():
        differs = any(signature(source[i]) != signature(source[i]) for i in range(min(READ_AGAIN, len(source))))
    if differs:
        _warn_of_draws(name, "a data set with random transforms", REPEAT if texts else LAZY)


def check_stream(again: Iterable[Any], seen: Collection[int], name: str) -> None:
    """Warn if a second pass begins with an example whose signature was not `seen`. Another order is no loss."""
    differs = False
    with _reading_again():
        differs = any(signature(item) not in seen for item in islice(again, READ_AGAIN))
    if differs:
        _warn_of_draws(name, "a stream with random transforms, or new examples in each pass", AUGMENT)


def check_loader(loader: Any, name: str, texts: bool) -> None:
    """Warn if the loader of an indexed data set makes other batches of the same examples, or takes other examples."""
    differs, first, second = False, set[Any](), set[Any]()
    with _reading_again():
        count = 0
        for indices in index_batches(loader):
            differs = signature(collated(loader, indices)) != signature(collated(loader, indices))
            count += np.size(indices)
            if differs or count >= READ_AGAIN:
                break
    with _reading_again():
        most = MOST_EPOCHS * len(loader.dataset)
        first, second = ({*islice(_indices(index_batches(loader, later)), most)} for later in (False, True))
    if differs:
        _warn_of_draws(name, "a loader with random transforms in its data set or collator", REPEAT if texts else LAZY)
    if first and second - first:
        lazy = "" if texts else "say lazy=True, which draws mini-batches by a WeightedRandomSampler's weights, or "
        warnings.warn(
            f"{name}: got a sampler that takes other examples in each epoch, of which dsgd keeps one pass, about "
            f"{len(first)} of the {len(loader.dataset)} examples; {lazy}give the loader's dataset, and balance "
            "classes by loss=nn.CrossEntropyLoss(weight, reduction='none')",
            stacklevel=2,
        )


def _indices(batches: Iterable[Any]) -> Iterator[Any]:
    return (index for batch in batches for index in np.ravel(batch).tolist())


@contextmanager
def _reading_again() -> Iterator[None]:
    """Keep the caller's random numbers as they are. Data that cannot be read twice are no error: one pass is enough."""
    import torch

    with drawing(ANOTHER_SEED, torch.device("cpu")), ignoring_errors():
        yield


def _warn_of_draws(name: str, got: str, remedy: str) -> None:
    warnings.warn(f"{name}: got {got}, of which dsgd keeps one draw; {remedy}", stacklevel=2)
