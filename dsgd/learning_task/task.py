"""The training task: a data set with its partition over the replicas, and the module that fits it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, is_dataclass, replace
from itertools import cycle
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np

from dsgd.data import DATASETS, DataSet, DataSource, Digits, Iid, Partition, Sampler, sampler
from dsgd.data.derived.held_out import HeldOutRows, SplitRule
from dsgd.data.derived.source_rows import is_renumbered, user_rows
from dsgd.data.download import DATA_KEYS, takes_download
from dsgd.data.files.table_examples import Rows
from dsgd.data.groups import groups_of
from dsgd.data.partition import (
    BalancedDirichlet,
    ByColumn,
    ByLabel,
    Dirichlet,
    GroupedDirichlet,
    IndexLists,
    Indices,
    ListedRows,
    Owned,
    Reordered,
    Shards,
)
from dsgd.data_arrays.examples import InputTraits, Labels
from dsgd.declarations import declared
from dsgd.ensemble.kernels.check import why_watched
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.simplified_batch_norm import normalise_by, normalises
from dsgd.introspection.fixed_attributes import FixedAttributes, is_frozen
from dsgd.models import Model
from topologies.arguments import about

if TYPE_CHECKING:
    from torch import nn
    from torch.utils.data import DataLoader, Dataset

    class Array(Protocol):
        """An array, a tensor, a sparse matrix or a table, of any library."""

        @property
        def shape(self) -> Any: ...

    Split = Dataset[Any] | DataLoader[Any] | Array | tuple[Any, ...]
    Data = DataSource | DataSet | Split | Sequence[Split] | Mapping[Any, Any] | Callable[..., Any]

TASKS = DATASETS


@dataclass(frozen=True)
class Task:
    """A dataset, and the partition that gives each replica its shard of the training examples.

    `Run` converts its setting `task` to a `Task`, so you can pass a mapping, as below.

    Args:
        data: The dataset, such as `(train, test)` or the result of `dsgd.data.from_torch`; by default `Digits`.
            A dataset's name works only in the mapping.
        partition: The partition, as a name, a mapping or an object. By default all replicas sample from the whole
            training set, unless the data come as one dataset per client.

    >>> import dsgd
    >>> run = dsgd.Run(task={"name": "digits", "partition": {"name": "dirichlet", "alpha": 0.1}}, n=8)
    >>> run.task.partition.alpha
    0.1
    >>> len(run.task.data.load().train)
    1437
    """

    data: DataSource = field(default_factory=Digits)
    partition: Partition = field(default_factory=Iid)

    if TYPE_CHECKING:  # `Run` converts the arguments to the fields' types

        def __init__(self, data: Data = ..., partition: Partition | str | Mapping[str, Any] = ...) -> None: ...


def brings_examples(value: object) -> bool:
    """Return True for a task of `--data`, whose pickle holds its examples."""
    return type(value).__qualname__.startswith("data:")


def without_downloads(settings: Any, key: str = "") -> Any:
    """Return a configuration without the permission to download. A custom task keeps its own parameter of that name."""
    if isinstance(settings, list):
        return [without_downloads(item, key) for item in settings]
    if not isinstance(settings, Mapping):
        return settings
    kept = {name: without_downloads(value, name) for name, value in settings.items()}
    kind = TASKS.get(str(kept.get("name")))
    if key in DATA_KEYS and kind and takes_download(kind):
        kept.pop("download", None)
    return kept


def split_rule(task: Task) -> SplitRule:
    """Return the rule for the validation splits in a task's data."""
    if isinstance(task.partition, ByColumn):
        return SplitRule(sites=str(task.partition.by))
    if isinstance(task.partition, IndexLists):
        return SplitRule(lists=task.partition)
    return SplitRule()


def mini_batches(
    task: Task,
    data: DataSet,
    n: int,
    batch_size: int | None,
    seed: int,
    order: Sequence[int] = (),
    forgers: Sequence[int] = (),
) -> Sampler:
    """Create the sampler of n replicas. Examples that have owners stay with them, unless the task names a partition.

    With an `order`, replica j gets the shard `order[j]`. Of a partition that `divides_data`, the `forgers` get copies.
    """
    partition, owners = task.partition, data.train.owners
    if owners is not None and isinstance(partition, Iid):
        partition = Owned(owners)
    if isinstance(partition, IndexLists):
        partition = counting_rows(partition, data)
    if isinstance(task.data, HeldOutRows) and isinstance(partition, ListedRows):
        partition = _before_tuning(partition, data)
    with about("task.partition"):
        groups, _ = groups_of(partition, data)
    if order:
        partition = Reordered(partition, order)
    if forgers and divides_data(task, n):
        partition = _AmongHonest(partition, forgers)
    attributes = None if is_frozen(task.partition) else FixedAttributes("task.partition", task.partition)
    drawing = sampler(partition, groups, n, batch_size, seed, declared(InputTraits, data.train.x).weights)
    if attributes:  # it has changed before any hook of the run could look
        attributes.check()
    return drawing


def divides_data(task: Task, n: int) -> bool:
    """Return True if dsgd decides which node has which examples, and False if the user has assigned them."""
    if type(task.partition) is ByColumn:  # as many values as nodes are clients
        with about("task"):
            data = task.data.load()
        with about("task.partition"):
            return len(np.unique(groups_of(task.partition, data)[0])) > n
    return type(task.partition) in (Shards, Dirichlet, BalancedDirichlet, GroupedDirichlet, ByLabel)


@dataclass(frozen=True)
class _AmongHonest:
    """A partition among the honest nodes. Each of the `forgers` trains on a copy of one of their shards."""

    partition: Partition
    forgers: Sequence[int]

    def shards(self, y: Labels, n: int, seed: int) -> tuple[Indices, ...]:
        honest = [node for node in range(n) if node not in self.forgers]
        divided = self.partition.shards(y, len(honest), seed)
        assert divided is not None
        by_node = dict(zip([*honest, *self.forgers], cycle(divided)))
        return tuple(by_node[node] for node in range(n))


def _before_tuning(listed: ListedRows, data: DataSet) -> ListedRows:
    """Let lists that count the training examples keep their meaning, although tuning has held out some of these."""
    if listed.lists.counts != "examples":
        return listed
    assert isinstance(data.train, Rows)
    assert data.train.rows is not None
    return ListedRows(replace(listed.lists, counts="rows"), data.train.rows, data.train.in_file)


def counting_rows(lists: IndexLists, data: DataSet) -> IndexLists | ListedRows:
    """Return the partition in which the numbers of the lists mean the rows of the user's data."""
    rows, size = user_rows(data)
    lacks_last_rows = size > len(rows) and not isinstance(data.train, Rows)
    if is_renumbered(data) or lacks_last_rows:
        return ListedRows(lists, rows, size)
    return data.train.listed_by(lists) if isinstance(data.train, Rows) else lists


def module_for(model: Model, data: DataSet) -> nn.Module:
    """Build the model for a data set. Set the training inputs if the model normalises by them."""
    import torch
    from torch.nn.parameter import is_lazy

    module = model.build(data.train.shape, data.outputs)
    if normalises(module):
        normalise_by(module, torch.from_numpy(data.train.x[:]))
    if any(map(is_lazy, module.parameters())):
        if torch.get_default_device().type == "meta" and why_watched(module):  # hooks and prints need numbers
            with torch.device("cpu") as cpu, drawing(0, cpu):
                return module_for(model, data)
        with torch.no_grad():
            x = torch.from_numpy(data.train.x[:2]).to(next(module.parameters()).device, copy=True)
            data.call(module).returned(module, x)  # lazy layers draw their weights at the first pass
    return module


def data_sources(run: object) -> list[Any]:
    """List every data set in the run: for training, for pre-training, and for metrics."""
    return [part for part in data_parts(run) if hasattr(part, "load")]


def data_parts(value: Any) -> Iterator[Any]:
    """Yield the tasks and the data sets in a value."""
    if isinstance(value, Task) or hasattr(value, "load"):
        yield value
    if hasattr(value, "load"):
        return
    if isinstance(value, tuple):
        for item in value:
            yield from data_parts(item)
    elif is_dataclass(value):
        for f in fields(value):
            yield from data_parts(getattr(value, f.name))
