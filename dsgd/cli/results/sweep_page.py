"""The page of a sweep: choose its table of means and its figures, which the code of `table` and `plot` then makes."""

from __future__ import annotations

import csv
import io
import math
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from dsgd.cli import output
from dsgd.cli.results.next_commands import argument
from dsgd.diagnosis import count_symptoms, diagnose
from dsgd.quantities import BESIDE_METRICS, FULL_EPSILON, MAIN_COLUMNS, SWEEP_COLUMNS, UNITS, main_columns, number_in
from dsgd.reports.column_blocks import split_columns
from dsgd.reports.comparison import Overview
from dsgd.reports.geometry import geometry_figures
from dsgd.reports.measurements import AUTO, axis_of, means_caption
from dsgd.reports.pages import Table
from dsgd.reports.paper import draw_for_page
from dsgd.reports.plots import MOST_NAMED
from dsgd.reports.seconds import BYTES, end_far_apart
from dsgd.reports.selection import selection_notes
from dsgd.statistics import FEW_SEEDS
from dsgd.study.analysis.arms import arms_of, value_text
from dsgd.study.analysis.first_seeds import lowest_seeds
from dsgd.study.analysis.loading import run_label
from dsgd.study.analysis.networks import without_networks
from dsgd.study.analysis.outcomes import diverged, in_print, outcome
from dsgd.study.analysis.panels import MOST_BANDS, Look, few_points, panels, swept_settings
from dsgd.study.analysis.results import Results
from dsgd.study.analysis.tuning_scores import tuning_table
from dsgd.targets import SECONDS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dsgd.reports.figures import Figure
    from dsgd.reports.paper_table import PaperTable
    from dsgd.study.analysis.loading import Reading

MOST_PANELS = 12  # of one metric
MOST_EVALUATIONS = 10  # of a single run, after the first
LONGEST_LINE = 120  # characters of a single run's evaluations that fit beside each other


def metrics_of(results: Results) -> list[str]:
    """Return the columns to show, the main one first.

    The averaged model is often equally good on all topologies. The worst replica and the consensus distance differ.
    """
    measured = {name: 0 for rows in results.values() for row in rows for name in row if number_in(row[name])}
    main = [name for name in ("perplexity_mean_model", *MAIN_COLUMNS) if name in measured][:1]
    worst = [name for kind in ("accuracy", "loss") if (name := f"test_{kind}_replicas_worst") in measured][:1]
    known = [*main, "own_test_accuracy_replicas_mean", *worst, "consensus_distance", *SWEEP_COLUMNS]
    metrics = [name for name in measured if name not in (*BESIDE_METRICS, *UNITS, "lr", BYTES, SECONDS)]
    shown = main_columns(known, metrics) or metrics[:3]
    return shown + [name for name in (BYTES, SECONDS) if name in measured]


def table_of_means(finished: Results, last: bool = False) -> PaperTable | None:
    """Return the final values, with the curves of one panel in adjacent rows; None if no run has any.

    They are those of the kept models if all runs have one, unless `last` asks for the last evaluations.
    """
    if not (metrics := metrics_of(finished)):
        return None
    swept = swept_settings(arms_of(finished))
    rows = [name for names in reversed(swept) for name in names]
    ranked = swept and outcome(finished.values(), metrics[0]).quantity.better
    if not last:
        metrics = finished._reported(metrics)
    elif FULL_EPSILON in finished._reported(metrics):
        metrics.append(FULL_EPSILON)
    return finished.tabulate(*metrics, rows=rows, percent=True, bold=swept[0][-1] if ranked else False, flag=True)


def overview(reading: Reading, finished: Results, started: Results) -> Overview:
    """Return the contents of the page. The table has the `finished` runs; the figures have all `started` ones."""
    metrics = metrics_of(started)
    found = _single_runs(reading, started, metrics, finished._reported(metrics))
    if means := table_of_means(finished):
        caption = " ".join(means._notes("Bold")).replace("95 % interval", "95 % confidence interval")
        caption = f"{len(means.rows)} rows. " * (len(means.rows) > 10) + caption  # a long table scrolls
        found.means = Table("Final values", means.columns, means.rows, caption, names=True)
        found.best = {(i, j) for i, row in enumerate(means.entries) for j, cell in enumerate(row) if cell.best}
        found.exported = [_exported("Final values", means)]
        found.warnings = [*found.warnings, *means.far_seeds]
        if finished._reported(metrics) != metrics and (last := table_of_means(finished, last=True)):
            found.exported = [_exported("Final values", last), _exported("Selected models", means)]
    if len(reading.folders) == 1:
        found.tuning = tuning_table(reading.folders[0][0])
    records = {key: reading.records[path] for key, (path, _) in finished._recorded.items()}
    found.geometry = geometry_figures(lowest_seeds({key: one for key, one in records.items() if one.status == "ok"}))
    curves = [name for name in metrics if name not in (BYTES, SECONDS)][:3]
    if not curves or all(map(diverged, started.values())):
        return found
    # Runs that differ only in their network have the same curves, except over seconds.
    untimed = Results({short: started[key] for key, short in without_networks(started).items()})
    untimed = untimed if len(untimed) < len(started) else started
    layout = _choose_look(untimed, curves[0])[0]
    shown = arms_of(untimed, **layout.settings).histories
    stopped = bool(reading.used(["stopped early"]))

    def figure(title: str, columns: Sequence[str], x: str) -> Figure:
        runs = started if x == SECONDS else untimed
        look, caption = _choose_look(runs, curves[0])
        caption += "Unfinished runs are drawn so far, apart from finished ones. " * (len(started) > len(finished))
        parts = panels(runs, columns, x, look, runs.networks)
        series = [curve for part in parts for curve in part.series]
        if x == BYTES and end_far_apart(series):
            parts = panels(runs, columns, x, replace(look, log="x" + parts[0].logarithmic))
        bands = means_caption(*(part.series for part in parts))
        caption += "A mean ends with its shortest run. " * stopped
        if any(c.x and {*c.y} == {None} for part in parts if part.logarithmic for c in part.series):
            caption += "A logarithmic axis cannot show the curves that stay at 0. "
        hint = "" if found.figures else few_points(parts)
        hint += "for simulated time, add --network wan" * (x == BYTES and SECONDS not in metrics)
        return draw_for_page(parts, title, f"{bands} {caption}" + f"{hint.capitalize()}." * bool(hint))

    x = axis_of(reading.records[path].config for path, _ in started._recorded.values())
    # A run by epochs evaluates some metrics only at its end.
    curves[1:] = [name for name in curves[1:] if any(sum(name in row for row in h) > 1 for h in shown)]
    for some in [[name] for name in curves] if layout.row else [curves]:
        found.figures.append(figure(in_print(some[0]).capitalize() if layout.row else "Training curves", some, x))
    for word, cost in (("bytes", BYTES), ("seconds", SECONDS)):
        if any(row.get(cost) for history in shown for row in history):
            found.costs.append(figure(f"{in_print(curves[0]).capitalize()} over {word}", curves[:1], cost))
    return found


def _exported(title: str, means: PaperTable) -> Table:
    heads, *rows = csv.reader(io.StringIO(means.csv()))
    return Table(title, heads, rows)


def _choose_look(results: Results, metric: str) -> tuple[Look, str]:
    """Give the swept settings to colours, columns and rows. Also return a sentence on the values that do not fit."""
    arms, final = arms_of(results), outcome(results.values(), metric)
    scores = [-math.inf if (y := final.of(rows)) is None else y * final.quantity.better for rows in arms.histories]
    runs = sorted(range(len(scores)), key=lambda run: -scores[run])
    options: list[dict[str, Any]] = [{}, {}, {}]
    room, colours, limited = MOST_PANELS, 1, []
    for place, names in enumerate(swept_settings(arms)):
        # The last name decides the others. If it has too many values, those of the best runs stay.
        name, option = names[-1], options[min(place, 2)]
        values = [*dict.fromkeys(arms.settings[run].get(name) for run in runs)]
        kept = [value for value in arms.orders[name] if value in values[: room if place else MOST_NAMED]]
        runs = [run for run in runs if arms.settings[run].get(name) in kept]
        option |= dict.fromkeys(names)
        if len(kept) < len(values):
            option[name] = kept
            limited.append(f"{name} = {', '.join(map(value_text, kept))}")
        room, colours = (room // len(kept), colours) if place else (room, len(kept))
    caption = f"Only {'; '.join(limited)}, as in the best runs; dsgd plot draws the others. " * bool(limited)
    seeds = max(map(len, arms.groups([name for option in options for name in option]).values()))
    band = AUTO if colours <= MOST_BANDS or 1 < seeds < FEW_SEEDS else None
    return Look(options[0], band=band, percent=True, col=options[1], row=options[2]), caption


def _evaluations(lines: Sequence[Sequence[str]]) -> str:
    """Align a run's evaluations. Columns that do not fit continue below, with the step."""
    widths = [2 + max(map(len, column)) for column in zip(*lines, strict=True)]
    blocks = split_columns(widths, 1, LONGEST_LINE)
    return "\n\n".join(output.columns([[line[place] for place in block] for line in lines]) for block in blocks)


def _single_runs(reading: Reading, started: Results, metrics: Sequence[str], reported: Sequence[str]) -> Overview:
    """Return a row and a text for each run in any state, and the warnings about the runs."""
    keys = {path: key for key, (path, _) in started._recorded.items()}
    derived = started._deriving(*reported)
    added = [name for name in reported if name not in metrics]
    finals = [outcome(derived.values(), name) for name in (*metrics, *added)]
    rows, details, symptoms = [], [], []
    for run in reading.runs:
        key, reason = keys.get(run.path), run.replaced or run.contents.reason
        # The seconds of a run that does not count may be those of another network.
        history = [row | {SECONDS: None} for row in run.contents.rows] if key is None else derived[key]
        own = [] if key is None else diagnose(history, reading.records[run.path].config)
        symptoms += [own] * (key is not None)
        label = run_label(run, key) if key else run.entry.label
        rows.append([label, run.state, *(one.of(history) for one in finals), ", ".join(one.name for one in own)])
        every = max(1, math.ceil((len(history) - 1) / MOST_EVALUATIONS))
        lines = [[output.cell(row.get(k)) for k in ("step", *metrics)] for row in (*history[:-1:every], *history[-1:])]
        text = [_evaluations([["step", *map(in_print, metrics)], *lines]), f"dsgd report {argument(run.path)}"]
        details.append((". ".join(filter(None, [run.state, reason, *map(str, own)])), text * bool(history)))
    caption = "Click a run for its evaluations, and for the command that writes its full report."
    caption = " ".join([caption, *selection_notes([*metrics, *added], started._selections().values())])
    table = Table("Runs", ["run", "state", *(one.name for one in finals), "warning"], rows, caption, names=True)
    lost = [run for run in reading.runs if run.state in ("diverged", "failed", "damaged", "unsupported")]
    first = {run.state: f"{run.state}, such as {run.entry.label}: {run.contents.reason}" for run in reversed(lost)}
    ended = [f"{sum(run.state == state for run in lost)} of {len(rows)} runs {text}" for state, text in first.items()]
    return Overview(table, details, [*reading.warnings, *ended, *count_symptoms(symptoms)])
