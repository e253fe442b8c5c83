"""Partition the training examples over the replicas: IID, random shards, or skewed by labels or a column."""

from __future__ import annotations

import math
from bisect import bisect
from collections.abc import Sequence
from dataclasses import dataclass, field
from inspect import get_annotations
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Protocol

import numpy as np
import numpy.typing as npt

from dsgd.declarations import FIRST_VALUE
from dsgd.ensemble.rng import generator
from dsgd.errors import InputError, KnobError, bad_value, check_least
from topologies.formats.files import named
from topologies.formats.texts import read_json

if TYPE_CHECKING:
    from dsgd.data_arrays.examples import Labels

Indices = npt.NDArray[np.int64]

ATTEMPTS, ATTEMPTS_OF_A_GROUP = 100, 2000


class Partition(Protocol):
    """A rule that shares the training examples among the replicas: a frozen dataclass.

    `dsgd.data.groups.PartitionTraits` lists what it may declare besides.
    """

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...] | None:
        """Return the sorted indices of each replica's own examples; None if all replicas draw from the whole set.

        Args:
            y: The training labels (N,), or the groups of a partition that declares `takes_groups`.
            n: The number of replicas.
            seed: The run's seed.
        """


@dataclass(frozen=True)
class Iid:
    """IID: all replicas draw from the whole training set, through one shared stream of reshuffled epochs."""

    def shards(self, y: Labels, n: int, seed: int) -> None:
        """Return None: there are no shards."""
        return


@dataclass(frozen=True)
class Shards:
    """IID: equal, disjoint, random shards; the remaining len(y) mod n examples are not used."""

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return n index arrays of len(y) // n examples."""
        order = generator(seed, "partition").permutation(len(y))
        return tuple(np.sort(order[: len(y) // n * n].reshape(n, -1)))


def _takes_groups(partition: Dirichlet | BalancedDirichlet | GroupedDirichlet | ByLabel) -> bool:
    """False for a user's subclass whose `by` is its own, or whose own `shards` expects labels and has no column."""
    subclasses = (kind for kind in type(partition).__mro__[:-1] if kind.__module__ != __name__)
    own = {name for kind in subclasses for name in (*vars(kind), *get_annotations(kind))}
    return "by" not in own and ("shards" not in own or partition.by is not None)


@dataclass(frozen=True)
class Dirichlet:
    """Non-IID label skew: the examples of each class are split in proportions from a Dirichlet distribution.

    Source: Yurochkin et al. 2019, arXiv:1905.12022, section 4, with the names of flwr-datasets. As in their code, a
    replica that already has its average share, len(y) / n, gets nothing of the following classes. Examples with a
    label for each position, as texts have, are split by ten topics that dsgd finds in their labels.

    - `alpha`: the concentration: a small one gives each replica few classes, a large one equal shares
    - `min_partition_size`: repeat the draw, up to 100 times, until every replica has this many examples
    - `by`: a column, such as domain, whose values take the place of the classes
    """

    alpha: float = 0.5
    min_partition_size: int = 10
    by: str | int | None = field(default=None, kw_only=True)

    takes_groups = property(_takes_groups)

    def __post_init__(self) -> None:
        if not (math.isfinite(self.alpha) and self.alpha > 0):
            raise bad_value("alpha", self.alpha, "a positive number (small is non-IID, large is IID)")
        if self.min_partition_size < 1:
            raise bad_value("min_partition_size", self.min_partition_size, "at least 1")

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return n index arrays that cover all examples. Raise ValueError if no draw gives every replica enough."""
        _check_recurring(self, y := _classes(y))
        for attempt in range(ATTEMPTS):
            shards = _by_dirichlet(self.alpha, y, n, generator(seed, "partition", attempt))
            if min(map(len, shards)) >= self.min_partition_size:
                return shards
        raise bad_value(
            "alpha",
            self.alpha,
            f"shards of at least min_partition_size={self.min_partition_size} for each of {n} replicas, which "
            f"{ATTEMPTS} draws from {len(y)} training examples did not give: raise alpha, lower min_partition_size, "
            "use fewer replicas, or use balanced_dirichlet, whose shards have equal sizes",
        )


def _by_dirichlet(alpha: float, y: Labels, n: int, stream: np.random.Generator) -> tuple[Indices, ...]:
    owner = np.empty(len(y), np.int64)
    for label in np.unique(y):
        members = stream.permutation(np.flatnonzero(y == label))
        # Leaving replicas out and drawing for the others equals renormalising the draw, but avoids 0 / 0.
        open_to_more = np.flatnonzero(np.bincount(owner[y < label], minlength=n) * n < len(y))
        shares = stream.dirichlet(np.full(len(open_to_more), alpha))
        cuts = (np.cumsum(shares)[:-1] * len(members)).astype(np.int64)
        owner[members] = open_to_more[np.searchsorted(cuts, np.arange(len(members)), side="right")]
    return by_owner(owner, n)


@dataclass(frozen=True)
class BalancedDirichlet:
    """Non-IID label skew with equal shard sizes: each replica draws class proportions from a Dirichlet distribution.

    Source: the code of Acar et al. 2021 (FedDyn), arXiv 2111.04263. The replicas take one example at a time, in random
    turns, and skip the classes that have run out. The remaining len(y) mod n examples are not used.

    - `alpha`: the concentration of each class: a small one gives each replica few classes
    - `by`: a column, such as domain, whose values take the place of the classes
    """

    alpha: float = 0.5
    by: str | int | None = field(default=None, kw_only=True)

    takes_groups = property(_takes_groups)

    def __post_init__(self) -> None:
        Dirichlet(self.alpha)

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return n index arrays of len(y) // n examples."""
        _check_recurring(self, _classes(y))
        stream = generator(seed, "partition")
        labels, classes = np.unique(y, return_inverse=True)
        unused = [stream.permutation(members).tolist() for members in by_owner(classes, len(labels))]
        available = np.ones(len(labels), bool)
        logits = _dirichlet_logits(self.alpha, (n, len(labels)), stream)
        cdfs = [_cdf(row, available) for row in logits]

        # With exponential waiting times, all replicas that are not yet full are equally likely to be next.
        size = len(y) // n
        turns = np.argsort(stream.exponential(size=(n, size)).cumsum(axis=1), axis=None, kind="stable") // size
        shards: list[list[int]] = [[] for _ in range(n)]
        for replica in turns.tolist():
            label = bisect(cdfs[replica], stream.random())
            if not available[label]:
                cdfs[replica] = _cdf(logits[replica], available)
                label = bisect(cdfs[replica], stream.random())
            shards[replica].append(unused[label].pop())
            available[label] = bool(unused[label])
        return tuple(np.sort(np.array(shards, np.int64)))


def _dirichlet_logits(alpha: float, shape: tuple[int, int], stream: np.random.Generator) -> npt.NDArray[np.float64]:
    """Draw rows whose softmax has the distribution Dir(alpha), by Gamma(alpha) = Gamma(alpha + 1) U^(1 / alpha).

    At a small alpha the proportions themselves underflow, and those of the available classes could all be zero.
    """
    return np.log(stream.gamma(alpha + 1, size=shape)) - stream.exponential(size=shape) / max(alpha, 1e-300)


def _cdf(logits: npt.NDArray[np.float64], available: npt.NDArray[np.bool_]) -> npt.NDArray[np.float64]:
    """Return the cumulative softmax over the available classes. It ends with exactly 1."""
    logits = np.where(available, logits, -np.inf)
    sums = np.exp(logits - logits.max()).cumsum()
    return np.asarray(sums / sums[-1])


@dataclass(frozen=True)
class GroupedDirichlet:
    """Non-IID label skew: Dirichlet shards within groups of replicas.

    Each group gets a random part of the examples. Its draw is repeated until every replica has half the average share.
    With `equal_sizes` it is the partition in the code of Lin et al. 2021, arXiv 2102.04761.

    - `alpha`: the concentration: a small one gives each replica few classes
    - `group`: the replicas of a group; the last one has the rest
    - `by`: a column, such as domain, whose values take the place of the classes
    - `equal_sizes`: concatenate the shards, each ordered by class, and cut them into n pieces of len(y) // n examples
    """

    alpha: float = 0.5
    group: int = 10
    by: str | int | None = field(default=None, kw_only=True)
    equal_sizes: bool = field(default=False, kw_only=True, metadata={FIRST_VALUE: False})

    takes_groups = property(_takes_groups)

    def __post_init__(self) -> None:
        Dirichlet(self.alpha)
        check_least(self, group=1)

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return n index arrays. Raise ValueError if no draw gives every replica enough."""
        _check_recurring(self, _classes(y))
        order, shards = generator(seed, "partition").permutation(len(y)), list[Indices]()
        for first in range(0, n, self.group):
            count = min(self.group, n - first)
            part = np.sort(order[len(y) * first // n : len(y) * (first + count) // n])
            streams = (generator(seed, "partition", first, attempt) for attempt in range(ATTEMPTS_OF_A_GROUP))
            draws = (_by_dirichlet(self.alpha, y[part], count, stream) for stream in streams)
            found = next((drawn for drawn in draws if min(map(len, drawn)) >= len(part) // (2 * count)), None)
            if found is None:
                raise bad_value(
                    "alpha", self.alpha, "a larger one: no draw gave each replica half the average shard size"
                )
            shards += [part[shard] for shard in found]
        if self.equal_sizes:
            return _cut_equally(shards, y, generator(seed, "partition", "cut"))
        return tuple(shards)


def _cut_equally(shards: Sequence[Indices], y: Labels, stream: np.random.Generator) -> tuple[Indices, ...]:
    """Concatenate the shards, each ordered by class and at random within a class, and cut them into equal pieces."""
    n = len(shards)
    order = np.concatenate([shard[np.lexsort((stream.random(len(shard)), y[shard]))] for shard in shards])
    return tuple(np.sort(order[: len(y) // n * n].reshape(n, -1)))


@dataclass(frozen=True)
class ByLabel:
    """Non-IID label skew: each replica gets `labels_per_replica` slices of the examples, sorted by label.

    Source: McMahan et al. 2017, arXiv:1602.05629 (two slices each). Slices differ by at most one example;
    one that straddles two labels brings both.

    - `labels_per_replica`: the number of slices of a replica
    - `by`: a column, such as year, to sort by in place of the labels
    """

    labels_per_replica: int = 2
    by: str | int | None = field(default=None, kw_only=True)

    takes_groups = property(_takes_groups)

    def __post_init__(self) -> None:
        if self.labels_per_replica < 1:
            raise bad_value("labels_per_replica", self.labels_per_replica, "at least 1")

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return n index arrays that cover all examples."""
        slices = np.array_split(np.argsort(_classes(y), kind="stable"), n * self.labels_per_replica)
        hands = generator(seed, "partition").permutation(len(slices)).reshape(n, -1)
        return tuple(np.sort(np.concatenate([slices[k] for k in hand])) for hand in hands)


@dataclass(frozen=True)
class ByColumn:
    """Natural non-IID shards: all examples with one value of a column, such as an author's, go to one replica.

    With as many values as replicas, each goes to the node of its name, or else in sorted order. More values are dealt
    out in a random order, each to the replica with the fewest examples so far.

    - `by`: the column
    """

    by: str | int

    takes_groups: ClassVar[bool] = True

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return n index arrays that cover all examples. Raise ValueError if there are fewer values than replicas."""
        _, values, sizes = np.unique(_classes(y), return_inverse=True, return_counts=True)
        if len(sizes) < n:
            remedy = f"use n={len(sizes)}, or the partition by_label with this column and labels_per_replica=1"
            given = f"{self.by!r}, which has {len(sizes)} values in the training examples"
            raise KnobError("by", f"got {given}; expected at least one for each of {n} replicas: {remedy}")
        owner, held = np.arange(len(sizes)), np.zeros(n, np.int64)
        for value in generator(seed, "partition").permutation(len(sizes)) if len(sizes) > n else ():
            owner[value] = held.argmin()
            held[owner[value]] += sizes[value]
        return by_owner(owner[values], n)


@dataclass(frozen=True)
class IndexLists:
    """Custom shards: each replica's training examples by their indices, from 0 on. Shards may overlap.

    The numbers are rows of your data, before any split that dsgd makes. A table's rows begin below the names.

    - `file`: a JSON file with a list of lists, or with a list for each client's name
    - `counts`: the numbers count the `rows` of your data, or the training `examples` that remain after dsgd's splits;
      `auto` is `rows`, but refuses lists that end at the number of training examples
    """

    file: str
    counts: Literal["auto", "rows", "examples"] = field(default="auto", kw_only=True, metadata={FIRST_VALUE: "auto"})

    def __post_init__(self) -> None:
        if self.counts not in ("auto", "rows", "examples"):
            raise bad_value("counts", self.counts, "auto, rows or examples")

    def files(self) -> tuple[Path, ...]:
        """Return the file, which a run's folder keeps."""
        return (Path(self.file),)

    def _named_lists(self) -> tuple[tuple[str, ...], Any]:
        """Return the names in the file, if it has any, and its unchecked lists."""
        if not Path(self.file).is_file():
            raise bad_value("file", self.file, "a JSON file that exists")
        with named(Path(self.file)):
            lists = read_json(Path(self.file))
        if not isinstance(lists, dict):
            return (), lists
        numbered = all(name.isdecimal() for name in lists)  # a writer that sorts names puts "10" before "2"
        names = tuple(sorted(lists, key=int) if numbered else lists)
        return names, [lists[name] for name in names]

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return the file's n lists. Raise ValueError for another number, or for an entry that is no example."""
        _, lists = self._named_lists()
        if not (isinstance(lists, list) and all(isinstance(one, list) for one in lists)):
            raise bad_value("file", self.file, "a list of indices for each replica, such as [[0, 2], [1, 3]]")
        if len(lists) != n:
            raise KnobError("file", f"got {len(lists)} lists in {self.file}; expected {n}, or topology.n={len(lists)}")
        for replica, one in enumerate(lists):
            if wrong := [index for index in one if not _is_index(index, len(y))]:
                raise KnobError("file", f"got {wrong[0]!r} in list {replica}; expected indices from 0 to {len(y) - 1}")
        return tuple(np.sort(np.array(one, np.int64)) for one in lists)


def _is_index(number: Any, size: int) -> bool:
    """Return True for a whole number below `size`, also for 3.0, as an array of floats is written."""
    return type(number) in (int, float) and 0 <= number < size and number == int(number)


@dataclass(frozen=True, eq=False)
class ListedRows:
    """Index lists whose numbers mean rows of the user's data, of which the training examples are some, in any order.

    Args:
        lists: The lists.
        rows: The row of each training example, (N,).
        in_file: The number of rows in the data.
    """

    lists: IndexLists
    rows: Indices
    in_file: int

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return the examples of each list's rows. A row that is tested on, or dropped, is in no share."""
        if self.lists.counts == "examples":
            return self.lists.shards(y, n, seed)
        example = np.full(self.in_file, -1)
        example[self.rows] = np.arange(len(self.rows))
        listed = self.lists.shards(example, n, seed)
        return tuple(np.sort(example[some][example[some] >= 0]) for some in listed)

    def doubt(self, n: int) -> str:
        """Return a doubt if the n lists seem to count the training examples, and lose rows by that; else empty."""
        if self.lists.counts != "auto":
            return ""
        rows = np.concatenate(self.lists.shards(np.arange(self.in_file), n, 0))
        lost = np.count_nonzero(~np.isin(rows, self.rows))
        ends_with_examples = len(self.rows) - n <= rows.max() < len(self.rows)  # equal shards may leave a remainder
        if not (lost and ends_with_examples):
            return ""
        return (
            f"{self.lists.file}: got numbers that may count the {len(self.rows):,} training examples, or the data's "
            f"{self.in_file:,} rows, of which {lost} listed ones are tested on or dropped; expected "
            "task.partition.counts=examples or task.partition.counts=rows"
        )


@dataclass(frozen=True, eq=False)
class Owned:
    """The shares of data that say which replica each example belongs to."""

    owners: Labels

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        """Return each owner's examples. Raise ValueError unless there are n owners."""
        if (count := int(self.owners.max()) + 1) != n:
            raise InputError(
                f"got data of {count} replicas for a graph of {n}; expected topology.n={count}, in Python n={count}"
            )
        return by_owner(self.owners, n)


@dataclass(frozen=True, eq=False)
class Reordered:
    """The shards of another partition, of which replica j gets the one at `order[j]`."""

    partition: Partition
    order: Sequence[int]

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...] | None:
        """Return the other partition's shards in this order."""
        shards = self.partition.shards(y, n, seed)
        return shards and tuple(shards[place] for place in self.order)


def by_owner(owners: Labels, n: int) -> tuple[Indices, ...]:
    """Return the indices of the examples that each of n replicas owns."""
    return tuple(np.split(np.argsort(owners, kind="stable"), np.cumsum(np.bincount(owners, minlength=n))[:-1]))


def _classes(y: Labels) -> Labels:
    """Return the labels. Raise InputError unless each is one class."""
    if y.ndim > 1:
        wanted = "iid, shards or index_lists, or a column as `by`"
        raise InputError(f"got a partition by class for labels that are no classes; expected {wanted}")
    return y


def _check_recurring(partition: Dirichlet | BalancedDirichlet | GroupedDirichlet, groups: Labels) -> None:
    """Raise KnobError for a column such as an id or a text, whose values have too few examples to be divided."""
    by = partition.by if partition.takes_groups else None
    if by is not None and (count := len(np.unique(groups))) > len(groups) / 2:
        given = f"{by!r}, which has {count:,} values in {len(groups):,} training examples"
        raise KnobError("by", f"got {given}; expected a column whose values recur, or by_column or by_label")


PARTITIONS: dict[str, type[Partition]] = {
    "iid": Iid,
    "shards": Shards,
    "dirichlet": Dirichlet,
    "grouped_dirichlet": GroupedDirichlet,
    "by_label": ByLabel,
    "index_lists": IndexLists,
    "by_column": ByColumn,
    "balanced_dirichlet": BalancedDirichlet,
}
