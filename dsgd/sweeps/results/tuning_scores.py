"""The validation scores of the tuning in a sweep's folder, as a table for the sweep's report."""

from __future__ import annotations

from pathlib import Path

from dsgd.analysis.outcomes import in_print, measured_columns
from dsgd.reports.pages import Table
from dsgd.result_columns import is_test_column
from dsgd.storage.run_index import TUNING
from dsgd.sweeps.results.loading import Reading
from dsgd.sweeps.results.run_store import RESULTS, holds_runs, is_tuning_run

CAPTION = "The last evaluation of the tuning runs, on the validation set."
NONE_HELD_OUT = "The last evaluation of the tuning runs, which held out no examples."


def tuning_table(folder: Path) -> Table | None:
    """Return a row for each setting and value that was tried; None if the folder has no finished tuning run."""
    if not holds_runs(folder / TUNING):
        return None
    reading = Reading([folder / TUNING])
    if not reading.used(RESULTS):
        return None
    results = reading.results(RESULTS)
    columns, caption = measured_columns(results.values()), CAPTION
    first = reading.used(RESULTS)[0]
    if not is_tuning_run(first.path, first.entry.config):
        last_rows = [rows[-1] for rows in results.values()]
        usable = [{name: row[name] for name in row if not is_test_column(name)} for row in last_rows]
        columns, caption = measured_columns([usable]), NONE_HELD_OUT
    if not columns:
        return None
    # Tuning runs have the validation set as their test set.
    labels = {name: name.replace("test ", "validation ") for name in map(in_print, columns)}
    scores = results.tabulate(*columns, percent=True, labels=labels)
    return Table("Tuning", scores.columns, scores.rows, " ".join([caption, *scores._notes("Bold")]), names=True)
