"""Upgrade the folders of dsgd 0.6 and before, whose index lists counted the examples that dsgd had selected."""

from __future__ import annotations

from dataclasses import replace

from dsgd.data.partition import IndexLists
from dsgd.recording.stored.upgrades.from_0_4 import Rule
from dsgd.training.provenance.corrections import USER_ROWS, has_renumbered_lists
from dsgd.training.run import Run
from dsgd.training.task import counts_examples, marked


def _with_counting(run: Run, old: bool) -> Run:
    changes = has_renumbered_lists(run) if old else counts_examples(run.task)
    return replace(run, task=marked(run.task, _counts_examples=old)) if changes else run


COUNTING = Rule(
    concerns=lambda run: isinstance(run.task.partition, IndexLists),
    apply=_with_counting,
    is_new=lambda identity: USER_ROWS in identity.corrections,
    subject=None,
    warning="keeps the shards of dsgd 0.6 and earlier, whose index lists counted the examples that dsgd had selected, "
    "and not the rows of your data. For shards of the listed rows, train in a new folder",
)
