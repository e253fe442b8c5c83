"""Refuse to train on data that may not be what the user meant. Opening a stored run never comes here."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.data.files.table_advice import refusal, spelling_need
from dsgd.data.files.table_examples import Rows
from dsgd.data.files.table_files import column_spellings
from dsgd.data.groups import column_of
from dsgd.data.partition import IndexLists
from dsgd.errors import InputError
from dsgd.learning_task.task import counting_rows, data_sources

if TYPE_CHECKING:
    from dsgd.settings.spec import RunSpec


def refuse_doubts(run: RunSpec) -> None:
    """Raise InputError if the reader of one of a run's data sets has doubts."""
    for source in data_sources(run):
        if doubts := source.load().description.doubts:
            raise InputError("; ".join(dict.fromkeys(doubts)))
    # A reader cannot know that the partition reads a column that is no input.
    if column := column_of(run.task.partition):
        doubt = column_spellings(run.task.data.load().train.columns, column).doubt
        if doubt:
            raise refusal("task.partition.by", [spelling_need(doubt)], {})
    lists = run.task.partition
    if isinstance(lists, IndexLists) and lists.counts != "examples":
        data = run.task.data.load()
        if isinstance(data.train, Rows) and counting_rows(lists, data) is lists:
            raise InputError(
                f"{lists.file}: got lists for a table whose rows are unknown, since inputs and labels were both "
                "replaced; expected examples that subset() has chosen, or task.partition.counts=examples"
            )
