"""Find out if one pass over a user's data is less than PyTorch would see over the epochs.

A few examples are read twice, and a sampler's indices are drawn twice. Each comparison returns what is random.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import islice
from typing import Any

import numpy as np

from dsgd.data_arrays.conversion.loaders import collated, index_batches
from dsgd.data_arrays.representatives import seeded_sample
from dsgd.ensemble.kernels.draws import drawing
from dsgd.errors import ignoring_errors

READ_AGAIN = 16  # examples, to see if a data set draws random numbers
MOST_EPOCHS = 16  # draws for each example, after which a sampler is taken to have no end
ANOTHER_SEED = 2**31 - 19  # than a user would have set for the first pass
SAMPLER = "a sampler that takes other examples in each epoch"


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


def draws_of_indexed(source: Any) -> list[str]:
    """Compare two reads of some examples of a data set."""
    differs = False
    with _reading_again():
        spread = seeded_sample(len(source), READ_AGAIN).tolist()  # only a part or a class may be augmented
        differs = any(signature(source[i]) != signature(source[i]) for i in spread)
    return ["a data set with random transforms"] if differs else []


def draws_of_stream(again: Iterable[Any], seen: Collection[int]) -> list[str]:
    """Compare the first examples of a second pass with the signatures that were `seen`. Another order is no loss."""
    differs = False
    with _reading_again():
        differs = any(signature(item) not in seen for item in islice(again, READ_AGAIN))
    return ["a stream with random transforms, or new examples in each pass"] if differs else []


def draws_of_loader(loader: Any) -> list[str]:
    """Compare two batches of the same examples, and the examples of two epochs, for a loader of an indexed data set."""
    draws = []
    with _reading_again():
        count = 0
        for indices in index_batches(loader):
            if signature(collated(loader, indices)) != signature(collated(loader, indices)):
                draws.append("a loader with random transforms in its data set or collator")
            count += np.size(indices)
            if draws or count >= READ_AGAIN:
                break
    with _reading_again():
        most = MOST_EPOCHS * len(loader.dataset)
        first, second = ({*islice(_indices(index_batches(loader, later)), most)} for later in (False, True))
        if first and second - first:
            draws.append(SAMPLER)
    return draws


def one_draw_doubts(name: str, draws: Iterable[str], *, trains: bool) -> list[str]:
    """Return the doubts about one pass over a source. Evaluation takes one draw of each example, lazy or not."""
    doubts = []
    for got in draws:
        if got == SAMPLER:
            wanted = "a WeightedRandomSampler, or lazy=False in from_torch to keep only the examples of one epoch"
            doubts.append(f"{name}: got {got}; expected {wanted}")
        elif trains:
            wanted = "data that dsgd can draw anew in every step, or lazy=False in from_torch to keep one draw"
            doubts.append(f"{name}: got {got}; expected {wanted}")
    return doubts


def _indices(batches: Iterable[Any]) -> Iterator[Any]:
    return (index for batch in batches for index in np.ravel(batch).tolist())


@contextmanager
def _reading_again() -> Iterator[None]:
    """Keep the caller's random numbers as they are. Data that cannot be read twice are no error: one pass is enough."""
    import torch

    with drawing(ANOTHER_SEED, torch.device("cpu")), ignoring_errors():
        yield
