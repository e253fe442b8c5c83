"""Find the test or validation examples on which each replica is judged as its own."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from dsgd.data import DataSet, Examples, Iid, Shards
from dsgd.data.groups import groups_of
from dsgd.data.own_tests import like_shares
from dsgd.data.partition import Indices, by_owner
from dsgd.errors import KnobError
from dsgd.settings.node_names import owner_order
from dsgd.settings.spec import is_baseline
from dsgd.training.run import Run


def own_examples(
    run: Run, data: DataSet, shards: Sequence[Indices] | None, judged: Examples | None
) -> tuple[Indices, ...] | None:
    """Return the indices of each replica's own examples among the `judged`; None if they have none.

    `shards` are the training shares. Examples that have owners stay with them, unless the task names a partition.

    Raises:
        KnobError: The run asks for `own_tests`, but nothing tells what its shares are like.
    """
    partition = run.task.partition
    if judged is None or is_baseline(run):
        return None
    if judged.owners is not None and isinstance(partition, Iid):
        owned = by_owner(judged.owners, run.n)
        return tuple(owned[owner] for owner in owner_order(run, data, judged))
    if not run.own_tests:
        return None
    if shards is None:
        return (np.arange(len(judged)),) * run.n
    trained, tested = groups_of(partition, data if judged is data.test else replace(data, test=judged))
    if trained.ndim == 1:
        if not np.isin(tested, trained).any():
            wanted = "test and validation examples with the classes, or the column's values, of the training examples"
            raise KnobError("own_tests", f"got true, but no replica would have an example; expected {wanted}")
        return like_shares(trained, shards, tested, run.seed)
    if isinstance(partition, Shards):  # random shares are like the whole
        return (np.arange(len(judged)),) * run.n
    wanted = "a partition by a column, or test examples for each replica by dsgd.data.per_replica(tests=)"
    raise KnobError("own_tests", f"got true for shards whose labels are no classes; expected {wanted}")
