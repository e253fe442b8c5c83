"""Choose for each replica the test examples that are composed like its share of the training examples."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from dsgd.data.partition import Indices
from dsgd.data_arrays.examples import Labels
from dsgd.ensemble.rng import generator


def like_shares(trained: Labels, shards: Sequence[Indices], tested: Labels, seed: int) -> tuple[Indices, ...]:
    """Return for each share the most test examples whose groups have its proportions, up to rounding.

    Replicas may have test examples in common. Disjoint sets would be n times smaller, and would have the right
    proportions only if the test set has those of the training set. Groups without a test example do not count.

    Args:
        trained: The group of each training example, such as its class, (N,).
        shards: The indices of each replica's training examples.
        tested: The group of each test example, (M,).
        seed: The run's seed.

    >>> trained, tested = np.array([0, 0, 1, 2]), np.array([0, 1, 1, 0, 2])
    >>> [sorted(tested[own].tolist()) for own in like_shares(trained, [np.arange(3), np.array([3])], tested, 0)]
    [[0, 0, 1], [2]]
    """
    kinds, groups = np.unique(np.concatenate([trained, tested]), return_inverse=True)
    trained, tested = groups[: len(trained)], groups[len(trained) :]
    available = np.bincount(tested, minlength=len(kinds))
    stream = generator(seed, "own tests")
    order = np.lexsort((stream.random(len(tested)), tested))
    place = np.empty(len(tested), np.int64)  # of each test example within its group, at random
    place[order] = np.arange(len(tested)) - (np.cumsum(available) - available)[tested[order]]
    found = []
    for shard in shards:
        counts = np.bincount(trained[shard], minlength=len(kinds)) * (available > 0)
        scale = min(available[counts > 0] / counts[counts > 0], default=0.0)
        # Each replica begins elsewhere, so that their errors do not all come from the same few examples.
        turned = (place + stream.integers(2**31)) % available[tested]
        found.append(np.flatnonzero(turned < np.rint(scale * counts)[tested]))
    return tuple(found)
