"""A finished run node by node: each node's accuracy and loss, training examples and class counts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd._imports import import_pandas
from dsgd.checks.fit import sampler_of
from dsgd.data.derived.source_rows import source_rows
from dsgd.glossary import attribute_hint
from dsgd.result_columns import REPLICA_ACCURACIES
from dsgd.settings.spec import is_baseline
from dsgd.stepping import modifiers
from dsgd.storage.node_file import NodeData
from topologies.node_names import indices as index_names
from topologies.node_names import listed

if TYPE_CHECKING:
    import pandas as pd  # type: ignore[import-untyped]  # its types are another package
    from torch import Tensor

    from dsgd.data import DataSet
    from dsgd.metrics import Values
    from dsgd.training.run import Run

SCORES = {  # the fields of `Nodes`, with their columns in the history
    "accuracy": REPLICA_ACCURACIES,
    "loss": "replica_test_losses",
    "own_accuracy": "replica_own_test_accuracies",
    "own_loss": "replica_own_test_losses",
}
MOST_COUNTS = 2**24  # shards times classes; a vocabulary on thousands of nodes would take gigabytes


@dataclass(frozen=True, eq=False, repr=False)
class Nodes:
    """Each node's final accuracy, loss and shard, which `Result.nodes` returns.

    The numbers are NumPy arrays. Entry i belongs to node i and to `result.model(replica=i)`.

    Attributes:
        accuracy: The accuracy on the test set, (n,). NaN for a node that is not counted, and in a regression.
        loss: The loss on the test set, (n,). NaN for a node that is not counted.
        own_accuracy: The accuracy on the node's own test examples, (n,). NaN if it has none.
        own_loss: The loss on those examples, (n,).
        indices: For each node, the ascending indices of its examples in your training data; for a table, its rows.
        class_counts: The number of training labels per node and class, (n, classes); None for a task without classes.
        counted: False for Byzantine nodes, nodes in quarantine and nodes that have left permanently, (n,).
        names: Each node's name, from the graph, the clients or the network's files; without any, its index as text.

    >>> import dsgd
    >>> nodes = dsgd.train(task={"name": "digits", "partition": "dirichlet"}, n=4, steps=5).nodes
    >>> nodes.accuracy.shape, nodes.class_counts.shape
    ((4,), (4, 10))
    >>> worst_shard = nodes.indices[nodes.accuracy.argmin()]
    >>> frame = nodes.to_dataframe()  # doctest: +SKIP
    """

    accuracy: np.ndarray
    loss: np.ndarray
    own_accuracy: np.ndarray
    own_loss: np.ndarray
    indices: tuple[np.ndarray, ...]
    class_counts: np.ndarray | Any  # with None in place of Any, every use would need a check
    counted: np.ndarray
    names: tuple[str, ...] = field(default=(), kw_only=True)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(f"'Nodes' object has no attribute {name!r}{attribute_hint('nodes', name)}")

    def __len__(self) -> int:
        return len(self.counted)

    def _has_names(self) -> bool:
        return self.names != index_names(len(self.names))

    def to_dataframe(self) -> pd.DataFrame:
        """Return a pandas DataFrame with one row per node.

        The columns are `node`, `counted`, `accuracy`, `loss`, `examples`, `class_0`, `class_1`, ... and `indices`.
        Named nodes add `name`, and per-node test sets add `own_accuracy` and `own_loss`.
        """
        columns: dict[str, Any] = {"node": range(len(self))}
        if self._has_names():
            columns["name"] = self.names
        columns |= {"counted": self.counted, "accuracy": self.accuracy, "loss": self.loss}
        if not np.isnan(self.own_loss).all():
            columns |= {"own_accuracy": self.own_accuracy, "own_loss": self.own_loss}
        columns["examples"] = [len(shard) for shard in self.indices]
        if self.class_counts is not None:
            columns |= {f"class_{label}": counts for label, counts in enumerate(self.class_counts.T)}
        columns["indices"] = list(self.indices)
        return import_pandas().DataFrame(columns)

    def __repr__(self) -> str:
        sizes = [len(shard) for shard in self.indices]
        ranges = [f"examples {min(sizes)} to {max(sizes)}"]
        for name in SCORES:
            values = getattr(self, name)
            if not np.isnan(values).all():
                ranges.append(f"{name} {np.nanmin(values):.4g} to {np.nanmax(values):.4g}")
        names = f"; named {listed(self.names)}" if self._has_names() else ""
        return f"Nodes({len(self)}: {', '.join(ranges)}{names})"


def nodes_of(data: NodeData, row: Values, names: tuple[str, ...]) -> Nodes:
    """Join the nodes' data with the last evaluation, whose lists have only the counted nodes."""
    n = len(data.counted)
    scores = {}
    for name, column in SCORES.items():
        scores[name] = np.full(n, np.nan)
        if row.get(column) is not None:
            scores[name][data.counted] = np.array(row[column], dtype=float)

    indices = data.shards
    if len(indices) < n:
        indices[0].flags.writeable = False  # all nodes share this array
        indices *= n
    class_counts = None
    if classes := data.class_counts.shape[1]:
        class_counts = np.broadcast_to(data.class_counts, (n, classes))
    if len(names) != n:  # `spectral_sam` has one replica for all nodes
        names = index_names(n)
    return Nodes(**scores, indices=indices, class_counts=class_counts, counted=data.counted, names=names)


def has_scores(row: Values) -> bool:
    """True if an evaluation lists the replicas' losses, and their accuracies unless the task has none."""
    if row.get("test_accuracy_replicas_mean") is None:
        return SCORES["loss"] in row
    return SCORES["accuracy"] in row


def node_data_of(run: Run, data: DataSet, params: Mapping[str, Tensor], step: int) -> NodeData:
    """Return the data of a run's nodes, whose replicas are `params` (n, ...) after `step` steps."""
    counted = modifiers.counted(run, step)
    if counted is None:
        counted = np.ones(run.n, dtype=bool)
    if run.not_finite == "quarantine":
        counted = counted & _finite_replicas(run, params)

    shards = sampler_of(run, data).shards
    if shards is None or is_baseline(run):
        shards = (np.arange(len(data.train)),)
    rows = source_rows(run.task.data)
    return NodeData(counted, tuple(np.sort(rows[shard]) for shard in shards), _class_counts(data, shards))


def _finite_replicas(run: Run, params: Mapping[str, Tensor]) -> np.ndarray:
    """Return which replicas (n,) are not in quarantine. Running statistics may overflow earlier, and do not count."""
    leaves = [leaf for name, leaf in params.items() if not name.endswith(("running_mean", "running_var"))]
    return np.array([all(leaf[node].isfinite().all() for leaf in leaves) for node in range(run.n)])


def _class_counts(data: DataSet, shards: tuple[np.ndarray, ...]) -> np.ndarray:
    """Count each shard's labels, (shards, classes). Labels that are no classes, or stay in a file, give 0 columns."""
    if not data.train.labels_in_memory:
        return np.zeros((len(shards), 0), dtype=np.int64)
    labels = data.train.y
    if data.targets == "numbers" and data.is_binary and not data.label_shape:
        labels = labels.reshape(len(labels), -1).astype(np.int64)
        if labels.shape[1] == 1:  # one output stands for two classes
            labels = np.hstack([1 - labels, labels])
        return np.stack([labels[shard].sum(axis=0) for shard in shards])
    if data.targets == "soft":
        labels = labels.argmax(axis=1)

    has_classes = data.targets != "numbers" and data.criterion != "output" and labels.dtype.kind == "i"
    if not has_classes or labels.max() >= data.classes or len(shards) * data.classes > MOST_COUNTS:
        return np.zeros((len(shards), 0), dtype=np.int64)
    counts = []
    for shard in shards:
        own = labels[shard]
        counts.append(np.bincount(own[own >= 0], minlength=data.classes))  # negative labels mark padding
    return np.stack(counts)
