"""Say before training how index lists count, where dsgd trains on only some of the user's rows."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

import numpy as np

from dsgd.data.derived.held_out import HeldOutRows
from dsgd.data.partition import IndexLists, ListedRows
from dsgd.learning_task.task import counting_rows

if TYPE_CHECKING:
    from dsgd.settings.spec import RunSpec


def listed_rows_lines(runs: Iterable[RunSpec]) -> list[str]:
    """Return one line if the index lists of any of the runs can name rows that are not trained on."""
    for run in runs:
        with suppress(OSError, ValueError):  # the run reports wrong data and lists
            listed = _listed_rows(run)
            if listed is None or listed.lists.counts == "examples" or listed.doubt(run.n):
                continue
            if unused := listed.in_file - len(np.unique(listed.rows)):
                counting = f"{listed.lists.file} counts all {listed.in_file:,} rows of your data, from 0"
                return [f"note: {counting}; the {unused:,} that are held out or dropped join no shard"]
    return []


def listed_rows_doubts(run: RunSpec) -> list[str]:
    """Return a doubt if a run's index lists seem to count the training examples."""
    if isinstance(run.task.data, HeldOutRows):  # no user knows how many examples tuning leaves
        return []
    listed = _listed_rows(run)
    if listed and (doubt := listed.doubt(run.n)):
        return [doubt]
    return []


def _listed_rows(run: RunSpec) -> ListedRows | None:
    if not isinstance(run.task.partition, IndexLists):
        return None
    partition = counting_rows(run.task.partition, run.task.data.load())
    return partition if isinstance(partition, ListedRows) else None
