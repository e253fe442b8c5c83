"""Find the groups by which a partition skews the shares: classes, the values of a column, or the topics of texts."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np

from dsgd.data.partition import Partition
from dsgd.data_arrays.columns import Array
from dsgd.data_arrays.examples import DataSet, Labels
from dsgd.declarations import declared
from dsgd.ensemble.rng import generator
from dsgd.errors import KnobError, bad_value

TOPICS, ROUNDS = 10, 10
FITTED_ON = 4096  # training examples
LISTED = 12  # columns in a message

# Every check and every seed of a run asks for them.
_TOPICS: WeakKeyDictionary[DataSet, tuple[Labels, Labels]] = WeakKeyDictionary()


@dataclass(frozen=True)
class PartitionTraits:
    """The optional attributes of a partition, with their defaults.

    Args:
        takes_groups: True if `shards` wants one group for each example in place of the labels, numbered from 0.
        by: With `takes_groups`, the column whose values are the groups. By default the groups are the classes. Texts
            with a label for each position are grouped by topic: dsgd clusters them by the labels that they contain.
            Masks and multi-label examples are grouped by the class that each has most of, relative to the training set.
    """

    takes_groups: bool = False
    by: str | int | None = None


def groups_of(partition: Partition, data: DataSet) -> tuple[Array, Array]:
    """Return what the partition's `shards` takes for the training examples, and the same for the test examples.

    A group has the same number in both splits. A test example whose column is missing has the group -1.

    Raises:
        KnobError: The data lack the partition's column.
    """
    if (name := column_of(partition)) is not None:
        return _values(name, data)
    binary = data.targets == "numbers" and data.is_binary
    if not declared(PartitionTraits, partition).takes_groups or not (binary or data.targets == "positions"):
        return data.train.y, data.test.y
    if data not in _TOPICS:
        texts = not (binary or data.label_shape)
        _TOPICS[data] = topics(data.train.y, data.test.y) if texts else _typical_labels(data)
    return _TOPICS[data]


def _typical_labels(data: DataSet) -> tuple[Labels, Labels]:
    """Group masks and multi-label examples by the class that each has most of, relative to the training set."""

    def counts(y: Array) -> Array:
        if not data.label_shape:  # examples without any label form a group too
            return np.column_stack([~y.any(axis=1), y])
        classes = data.classes if data.targets == "positions" else 2
        return np.stack([np.bincount(row[row >= 0].astype(np.int64), minlength=classes) for row in y])

    train, test = counts(data.train.y), counts(data.test.y)
    total = train.sum(axis=0).clip(min=1)
    return (train / total).argmax(axis=1), (test / total).argmax(axis=1)


def column_of(partition: Partition) -> str | None:
    """Return the name of the column that a partition reads, if any."""
    traits = declared(PartitionTraits, partition)
    return str(traits.by) if traits.takes_groups and traits.by is not None else None


def column_digest(name: str, data: DataSet) -> str:
    """Hash the groups of a column. The hash of the data has no columns, which matter only to a run that names one."""
    validated = () if data.validation is None else _values(name, replace(data, test=data.validation))
    return hashlib.sha256(np.concatenate([*_values(name, data), *validated]).astype("<i8").data).hexdigest()


def _values(name: str, data: DataSet) -> tuple[Labels, Labels]:
    """Number the values of a column in sorted order."""
    train, test = (part.columns.subset(slice(None), len(part)) for part in (data.train, data.test))
    if not train:
        remedy = "give a table, from_hugging_face, or examples that are mappings with this key to from_torch"
        remedy += ", with lazy=False if they are random"
        raise KnobError("by", f"got {name!r} for data without columns; expected data with them: {remedy}")
    if (trained := train.get(name)) is None:
        names = [*train]
        raise bad_value("by", name, f"one of the columns {', '.join(names[:LISTED])}{' ...' * (len(names) > LISTED)}")
    tested = test.get(name, trained[:0])
    both = np.concatenate([trained, tested])
    if trained.dtype != tested.dtype and both.dtype == object:  # numbers in one split, and a gap in the other
        both = np.array([str(value) for value in both], object)
    numbers = np.unique(both, return_inverse=True)[1].astype(np.int64)
    return numbers[: len(trained)], numbers[len(trained) :] if len(tested) else np.full(len(data.test), -1)


def topics(train: Labels, test: Labels) -> tuple[Labels, Labels]:
    """Sort examples into up to `TOPICS` groups by the labels that they contain, the same in every run.

    It is spherical k-means on which labels occur, weighted by their inverse document frequency. An example's most
    frequent label would not do: in nearly all texts it is one of a few articles and commas.

    Args:
        train: The labels of the training examples, (N, positions), negative where none counts. They decide the topics.
        test: Those of the test examples.
    """
    stream = generator(0, "topics")
    sample = train[np.sort(stream.permutation(len(train))[:FITTED_ON])]
    words = np.unique(sample[sample >= 0])
    bags = _bags(sample, words)
    rarity = np.log((1 + len(sample)) / bags.sum(axis=0))
    bags = bags.multiply(rarity).tocsr()
    lengths = np.sqrt(bags.multiply(bags).sum(axis=1))
    bags = bags.multiply(1 / np.where(lengths > 0, lengths, 1)[:, None]).tocsr()

    # Each first centre is an example that is unlike those before, as in k-means++.
    chosen, distances = list[int](), (lengths > 0).astype(np.float64)
    while len(chosen) < TOPICS and distances.max() > 1e-9:
        chosen.append(int(stream.choice(len(sample), p=distances / distances.sum())))
        distances = np.minimum(distances, (1 - bags @ bags[chosen[-1:]].toarray()[0]).clip(0))
    centres = bags[chosen].toarray().T
    for _ in range(ROUNDS):
        nearest = (bags @ centres).argmax(axis=1)
        centres = bags.T @ np.eye(len(chosen))[nearest]
        centres /= np.sqrt(np.square(centres).sum(axis=0)).clip(1e-12)

    def nearest_of(y: Labels) -> Labels:
        parts = (y[start : start + FITTED_ON] for start in range(0, len(y) or 1, FITTED_ON))
        return np.concatenate([(_bags(part, words) @ (rarity[:, None] * centres)).argmax(axis=1) for part in parts])

    return nearest_of(train), nearest_of(test)


def _bags(y: Labels, words: Labels) -> Any:
    """Return a sparse matrix (N, words) with 1 where an example has the word. Its products use no threads."""
    from scipy.sparse import csr_array

    places = np.searchsorted(words, y).clip(max=len(words) - 1)
    known = words[places] == y
    counts = csr_array((np.ones(known.sum()), (np.nonzero(known)[0], places[known])), shape=(len(y), len(words)))
    return counts.sign()
