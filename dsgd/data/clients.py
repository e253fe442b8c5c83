"""Find the names that data give to their clients: keys of a mapping, a table's owners, a column, or index lists."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from numbers import Integral
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np

from dsgd.data.groups import groups_of
from dsgd.data.partition import ByColumn, Iid, IndexLists, Partition
from dsgd.data_arrays.examples import DataSet, Examples

# Every check of a run asks for them.
_COLUMN_NAMES: WeakKeyDictionary[DataSet, dict[ByColumn, tuple[str, ...]]] = WeakKeyDictionary()


def by_client(given: Mapping[Any, Any] | Sequence[Any]) -> dict[Any, Any]:
    """Return each client's entry by its key, or by its position in a list. Keys that are all numbers are sorted."""
    if not isinstance(given, Mapping):
        return dict(enumerate(given))
    numbered = all(isinstance(key, Integral) for key in given)
    return {key: given[key] for key in (sorted(given) if numbered else given)}


def with_owner_names(examples: Examples, names: Sequence[Any]) -> Examples:
    """Return the examples with the name of each owner."""
    return replace(examples, columns=replace(examples.columns, owner_names=tuple(map(str, names))))


def shard_names(partition: Partition, data: DataSet) -> tuple[str, ...]:
    """Return the clients' names in the order of the partition's shards; empty if they have none."""
    if isinstance(partition, Iid):
        return () if data.train.owners is None else data.train.columns.owner_names
    # A subclass may order its shards in another way.
    if type(partition) is IndexLists:
        return partition._named_lists()[0]
    if type(partition) is ByColumn:
        return _column_names(partition, data)
    return ()


def shard_count(partition: Partition, data: DataSet) -> int:
    """Return the number of clients, also of those without names; 0 if any number of shards is possible."""
    if isinstance(partition, Iid) and data.train.owners is not None:
        return int(data.train.owners.max()) + 1
    if type(partition) is IndexLists:
        lists = partition._named_lists()[1]
        return len(lists) if isinstance(lists, list) and all(isinstance(one, list) for one in lists) else 0
    return len(shard_names(partition, data))


def _column_names(partition: ByColumn, data: DataSet) -> tuple[str, ...]:
    known = _COLUMN_NAMES.setdefault(data, {})
    if partition not in known:
        groups, _ = groups_of(partition, data)
        first_examples = np.unique(groups, return_index=True)[1]
        known[partition] = tuple(map(_spelled, data.train.columns[str(partition.by)][first_examples].tolist()))
    return known[partition]


def _spelled(value: object) -> str:
    is_whole = isinstance(value, float) and value.is_integer()  # as in a table's numeric column
    return f"{value:.0f}" if is_whole else str(value)
