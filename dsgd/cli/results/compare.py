"""`dsgd compare`: print the differences between runs, and write them as an HTML page."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dsgd.analysis.selections import recorded_selection
from dsgd.cli import output
from dsgd.cli.results.report import Outputs, export, finished_runs, record_of, write_page
from dsgd.errors import ConfigError
from dsgd.recording.stored.comparable import comparable_records
from dsgd.reports.network_labels import computing_notes
from dsgd.reports.selection import is_derived, reported_columns, selection_notes
from dsgd.result_columns import SUMMARY_COLUMNS
from dsgd.sweeps.results.loading import Reading, count_states, indexed_runs, network_in, results_of, run_labels
from dsgd.sweeps.results.run_store import State, holds_runs
from dsgd.sweeps.results.stored_names import versions_in
from dsgd.targets import SECONDS

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from dsgd.reports.comparison import Comparison
    from dsgd.reports.pages import Table
    from dsgd.storage.run_record import Record

MOST_COLUMNS = 5  # with more runs, each run is a row instead of a column


def compared(
    folders: Sequence[Path],
    out: Path | None,
    csv: Path | None,
    svg: Path | None,
    network: str | None = None,
    replaced: bool = False,
) -> tuple[dict[str, Any], str]:
    """Compare the runs in the folders; return the differences as values and as text, and write the files asked for.

    Raises:
        ConfigError: There are fewer than two runs, a run is given twice, a folder holds no run, or a file is refused.
    """
    from dsgd.cli.results.sweep_page import overview, table_of_means
    from dsgd.reports.comparison import comparison, render, render_sweep

    given, folders = folders, [run for folder in folders for run in _runs_in(folder, replaced)]
    _check_folders(folders)
    outputs = Outputs(out, csv, svg)
    outputs.check()
    records = comparable_records([record_of(folder, network) for folder in folders])
    networks, selections = [*map(network_in, records)], [*map(recorded_selection, records)]
    found = comparison(records, networks, selections, _swept_names(records), run_labels(folders), versions_in(folders))
    means = None
    if all(map(holds_runs, given)):
        means = table_of_means(finished := finished_runs(reading := Reading(given, replaced), network))
        if out is not None:
            sweep, headline = overview(reading, finished, finished), f"Runs: {count_states(reading.runs)}."
            write_page(render_sweep(f"{len(records)} runs compared", headline, sweep, found=found), out)
    elif out is not None:
        write_page(render(found), out)
    figures = [figure for _, figures in found.figures for figure in figures] if svg else []
    written = ({} if out is None else {"report": str(out)}) | export(figures, found.tables, outputs, out)
    return _values(found) | written, f"{means}\n\n" * bool(means) + _text(found, written)


def _swept_names(records: Sequence[Record]) -> dict[str, list[Any]]:
    """Return the settings as a sweep from Python has named them, with a value for each run; none if it has not."""
    runs = indexed_runs([record.path for record in records])
    keys = [*results_of(records, runs=[*runs.values()])]
    if not keys[0]._alias or not any(run.entry.key for run in runs.values()):
        return {}
    decided = dict(keys[0].following).keys() - {name for run in runs.values() for name in run.entry.key}
    return {name: [dict(key.shown)[name] for key in keys] for name, _ in keys[0].shown if name not in decided}


def _runs_in(folder: Path, replaced: bool) -> list[Path]:
    """Return the folder of a single run in any state, or the finished runs in a folder of many."""
    if not holds_runs(folder):
        return [folder]
    states: list[State] = ["finished", "stopped early"]
    (reading := Reading([folder], replaced)).check(states)
    return [run.path for run in reading.used(states)]


def _check_folders(folders: Sequence[Path]) -> None:
    if len(folders) < 2:
        raise ConfigError("RUN_DIR: got one run; expected the folders of two or more")
    seen: set[Path] = set()
    for folder in folders:
        if (path := folder.resolve()) in seen:
            raise ConfigError(f"RUN_DIR: got {folder} twice; expected each run once")
        seen.add(path)


def _values(found: Comparison) -> dict[str, Any]:
    return {
        "runs": [
            {"run_dir": str(r.path), "label": label, "status": r.status, "steps": r.steps}
            for r, label in zip(found.records, found.labels, strict=True)
        ],
        "settings": dict(found.settings),
        "metrics": found.metrics,
        "same_settings": found.same,
    }


def _text(found: Comparison, written: dict[str, Any]) -> str:
    """Format the differing settings and the main metrics: one column a run, or one row a run if there are many."""
    settings, metrics = found.tables
    shown = {*SUMMARY_COLUMNS, SECONDS, *(n for n in found.metrics if n.endswith(output.OF_TWINS))}
    rows = {str(row[0]): row for row in metrics.rows}
    last = [name for name in rows if name in shown and not is_derived(name)]
    names = [name for name in reported_columns(last, found.selections, found.derived) if name in rows]
    notes = [*selection_notes(names, found.selections), *computing_notes(found.networks)]
    main = output.with_notes(_lines(metrics, [rows[name] for name in names]), notes)
    parts = [_lines(settings, settings.rows), settings.caption, main]
    return "\n\n".join([*parts, *([output.pairs(written)] if written else [])])


def _lines(table: Table, rows: Sequence[Sequence[Any]]) -> str:
    cells = [[output.cell(value) for value in row] for row in (table.columns, *rows)]
    turned = len(table.columns) > MOST_COLUMNS + 1
    return output.columns(list(zip(*cells, strict=True)) if turned else cells)
