"""The validation scores of the tuning in a sweep's folder, as a table for the sweep's report."""

from __future__ import annotations

from pathlib import Path

from dsgd.reports.pages import Table
from dsgd.storage.run_index import TUNING
from dsgd.study.analysis.loading import Reading
from dsgd.study.analysis.outcomes import in_print, measured_columns
from dsgd.study.run_store import RESULTS, holds_runs

CAPTION = "The last evaluation of the tuning runs, on the validation set."


def tuning_table(folder: Path) -> Table | None:
    """Return a row for each setting and value that was tried; None if the folder has no finished tuning run."""
    if not holds_runs(folder / TUNING):
        return None
    reading = Reading([folder / TUNING])
    if not reading.used(RESULTS):
        return None
    results = reading.results(RESULTS)
    if not (columns := measured_columns(results.values())):
        return None
    # Tuning runs have the validation set as their test set.
    labels = {name: name.replace("test ", "validation ") for name in map(in_print, columns)}
    scores = results.tabulate(*columns, percent=True, labels=labels, flag=True)
    return Table("Tuning", scores.columns, scores.rows, " ".join([CAPTION, *scores._notes("Bold")]), names=True)
