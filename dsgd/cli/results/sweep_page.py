"""The page of a sweep: choose its table of means and its figures, which the code of `table` and `plot` then makes."""

from __future__ import annotations

import csv
import io
import math
from collections import defaultdict
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING, Any

from dsgd.analysis.arms import SEED, Arms, arms_of, value_text
from dsgd.analysis.outcomes import diverged, in_print, outcome
from dsgd.analysis.panels import MOST_BANDS, Look, few_points, panels, swept_settings
from dsgd.analysis.untimed import without_networks
from dsgd.cli import output
from dsgd.cli.results.next_commands import argument
from dsgd.diagnosis import count_symptoms
from dsgd.recording.stored.comparable import comparable_records
from dsgd.reports.column_blocks import split_columns
from dsgd.reports.comparison import Overview
from dsgd.reports.geometry import geometry_figures
from dsgd.reports.measurements import AUTO, axis_of, means_caption
from dsgd.reports.pages import Table
from dsgd.reports.paper import draw_for_page
from dsgd.reports.part_names import is_opaque, named_in
from dsgd.reports.plots import MOST_NAMED
from dsgd.reports.seconds import BYTES, end_far_apart
from dsgd.reports.selection import selection_notes
from dsgd.reports.settings import differences, of_the_run
from dsgd.result_columns import (
    BESIDE_METRICS,
    FULL_EPSILON,
    MAIN_COLUMNS,
    SWEEP_COLUMNS,
    UNITS,
    main_columns,
    number_in,
)
from dsgd.statistics import FEW_SEEDS
from dsgd.storage.host import project_in
from dsgd.storage.later_settings import LENGTHS
from dsgd.storage.run_record import Record, flat
from dsgd.sweeps.results.first_seeds import lowest_seeds
from dsgd.sweeps.results.loading import run_label
from dsgd.sweeps.results.results import Results
from dsgd.sweeps.results.tuning_scores import tuning_table
from dsgd.targets import SECONDS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dsgd.reports.figures import Figure
    from dsgd.reports.paper import Panel
    from dsgd.reports.paper_table import PaperTable
    from dsgd.sweeps.results.loading import Reading

MOST_PANELS = 12  # of one metric
MOST_EVALUATIONS = 10  # of a single run, after the first
SETUP = ("model", "task", "topology", "optimizer", "learning_rate", "algorithm", "gradient", "loss", "pretraining")
LONGEST_LINE = 120  # characters of a single run's evaluations that fit beside each other


def metrics_of(results: Results) -> list[str]:
    """Return the columns to show, the main one first.

    The averaged model is often equally good on all topologies. The worst replica and the consensus distance differ.
    """
    measured = {name: 0 for rows in results.values() for row in rows for name in row if number_in(row[name])}
    main = [name for name in ("perplexity_mean_model", *MAIN_COLUMNS) if name in measured][:1]
    if "perplexity_mean_model" in main:
        main.append("test_loss_mean_model")
    worst = [name for kind in ("accuracy", "loss") if (name := f"test_{kind}_replicas_worst") in measured][:1]
    known = [*main, "own_test_accuracy_replicas_mean", *worst, "consensus_distance", *SWEEP_COLUMNS]
    metrics = [name for name in measured if name not in (*BESIDE_METRICS, *UNITS, "lr", BYTES, SECONDS)]
    shown = main_columns(known, metrics) or metrics[:3]
    return shown + [name for name in (BYTES, SECONDS) if name in measured]


def table_of_means(finished: Results, last: bool = False, against: str | None = None) -> PaperTable | None:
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
    bold = swept[0][-1] if ranked else False
    return finished.tabulate(*metrics, rows=rows, percent=True, bold=bold, against=against)


def overview(reading: Reading, finished: Results, started: Results, against: str | None = None) -> Overview:
    """Return the contents of the page. The table has the `finished` runs; the figures have all `started` ones."""
    metrics = metrics_of(started)
    page = _single_runs(reading, started, metrics, finished._reported(metrics))
    if started:
        page.setup = _setup([reading.records[started._recorded[key][0]] for key in started], arms_of(started))
    _add_means(page, finished, metrics, against)
    if len(reading.folders) == 1:
        page.tuning = tuning_table(reading.folders[0][0])
    page.geometry = _geometry(reading, finished)

    curves = [name for name in metrics if name not in (BYTES, SECONDS)][:3]
    if not curves or all(map(diverged, started.values())):
        return page
    plotter = _Plotter(reading, finished, started, metrics, curves[0])
    x = axis_of(reading.records[path].config for path, _ in started._recorded.values())
    page.figures = plotter.training_figures(curves[1:], x)
    page.costs = plotter.cost_figures()
    return page


def _setup(records: Sequence[Record], arms: Arms) -> Table:
    """Return a row for each value of the main settings, and of all others that differ. `arms` has the same runs."""
    configs = [record.config for record in comparable_records(records)]
    differing = {path.partition(".")[0] for path in of_the_run(differences(configs)[0])} - {SEED, "plugins"}
    rows = []
    for name in dict.fromkeys([*SETUP, "batch_size", *LENGTHS, *named_in(configs[0]), *sorted(differing)]):
        groups: dict[str, list[int]] = {}
        for run, config in enumerate(configs):
            groups.setdefault(repr(config.get(name)), []).append(run)
        for runs in groups.values():
            if isinstance(value := configs[runs[0]].get(name), dict):
                value = {k.removesuffix(".name"): v for k, v in flat(value).items() if not is_opaque(f"{name}.{k}")}
            if value is not None:
                shown_name = {"task": "data", "topology": "graph"}.get(name, name)
                rows.append((shown_name, output.spelled(value), _named(runs, arms)))
    rows.append(("project commit", project_in(record.environment for record in records), ""))
    return Table("Setup", ("setting", "value", "runs"), rows)


def _named(runs: Sequence[int], arms: Arms) -> str:
    """Name some runs by the first setting that selects exactly them, or else count them."""
    if len(runs) == len(arms.keys):
        return "all"
    for name in sorted(arms.names, key=lambda name: name == SEED):
        own = {value: group for (value,), group in arms.groups([name]).items() if not {*group}.isdisjoint(runs)}
        if None not in own and sum(map(len, own.values())) == len(runs):
            return f"{name} = {', '.join(map(value_text, own))}"
    return f"{len(runs)} of {len(arms.keys)}"


def _add_means(page: Overview, finished: Results, metrics: Sequence[str], against: str | None) -> None:
    """Add the table of final values to the page, with its bold cells, its exports and its warnings."""
    means = table_of_means(finished, against=against)
    if means is None:
        return
    caption = " ".join(means._notes("Bold")).replace("95 % interval", "95 % confidence interval")
    if len(means.rows) > 10:  # a long table scrolls
        caption = f"{len(means.rows)} rows. {caption}"
    page.means = Table("Final values", means.columns, means.rows, caption, names=True)
    for i, row in enumerate(means.entries):
        page.best.update((i, j) for j, cell in enumerate(row) if cell.best)
    page.exported = [_exported("Final values", means)]
    page.warnings = [*page.warnings, *means.far_seeds]
    if finished._reported(metrics) != metrics and (last := table_of_means(finished, last=True, against=against)):
        page.exported = [_exported("Final values", last), _exported("Selected models", means)]


def _geometry(reading: Reading, finished: Results) -> list[Figure]:
    """Return the landscapes and spectra of the lowest seeds that ended well."""
    records = {key: reading.records[path] for key, (path, _) in finished._recorded.items()}
    successful = {key: record for key, record in records.items() if record.status == "ok"}
    return geometry_figures(lowest_seeds(successful))


class _Plotter:
    """Draws the curves of the `started` runs. The `main` metric chooses the runs to show if not all fit."""

    def __init__(
        self, reading: Reading, finished: Results, started: Results, metrics: Sequence[str], main: str
    ) -> None:
        self.started = started
        self.main = main
        self.has_unfinished = len(started) > len(finished)
        self.has_stopped = bool(reading.used(["stopped early"]))
        self.has_seconds = SECONDS in metrics
        # Runs that differ only in their network have the same curves, except over seconds.
        untimed = Results({short: started[key] for key, short in without_networks(started).items()})
        self.untimed = untimed if len(untimed) < len(started) else started
        self.untimed_look = _choose_look(self.untimed, main)[0]
        self.shown = arms_of(self.untimed, **self.untimed_look.settings).histories

    def training_figures(self, further: Sequence[str], x: str) -> list[Figure]:
        """Draw the main metric and the `further` ones: in one figure, or in one each if a setting takes the rows."""
        # A run by epochs evaluates some metrics only at its end.
        metrics = [self.main, *filter(self._has_curve, further)]
        if not self.untimed_look.row:
            return [self._draw("Training curves", metrics, x, is_first=True)]
        return [self._draw(in_print(name).capitalize(), [name], x, is_first=name == self.main) for name in metrics]

    def cost_figures(self) -> list[Figure]:
        """Draw the main metric over the bytes and over the seconds, if the runs have any."""
        figures = []
        for word, cost in (("bytes", BYTES), ("seconds", SECONDS)):
            if any(row.get(cost) for row in chain.from_iterable(self.shown)):
                figures.append(self._draw(f"{in_print(self.main).capitalize()} over {word}", [self.main], cost))
        return figures

    def _has_curve(self, metric: str) -> bool:
        return any(sum(metric in row for row in history) > 1 for history in self.shown)

    def _draw(self, title: str, columns: Sequence[str], x: str, is_first: bool = False) -> Figure:
        runs = self.started if x == SECONDS else self.untimed
        look, omitted = _choose_look(runs, self.main)
        parts = panels(runs, columns, x, look, runs.networks)
        series = [*chain.from_iterable(part.series for part in parts)]
        if x == BYTES and end_far_apart(series):
            parts = panels(runs, columns, x, replace(look, log="x" + parts[0].logarithmic))

        caption = self._caption(parts, omitted)
        hint = few_points(parts) if is_first else ""
        if x == BYTES and not self.has_seconds:
            hint += "for simulated time, add --network wan"
        if hint:
            caption += f"{hint.capitalize()}."
        return draw_for_page(parts, title, caption)

    def _caption(self, parts: Sequence[Panel], omitted: str) -> str:
        """Explain the bands, and what the panels do not show. `omitted` is the sentence of `_choose_look`."""
        bands = means_caption(*(part.series for part in parts))
        caption = f"{bands} {omitted}"
        if self.has_unfinished:
            caption += "Unfinished runs are drawn so far, apart from finished ones. "
        if self.has_stopped:
            caption += "A mean ends with its shortest run. "
        logarithmic = chain.from_iterable(part.series for part in parts if part.logarithmic)
        if any(curve.x and {*curve.y} == {None} for curve in logarithmic):
            caption += "A logarithmic axis cannot show the curves that stay at 0. "
        return caption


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
    keys = defaultdict(list)  # equal runs share a folder
    for own_key, (path, _) in started._recorded.items():
        keys[path].append(own_key)
    derived = started._deriving(*reported)
    added = [name for name in reported if name not in metrics]
    finals = [outcome(derived.values(), name) for name in (*metrics, *added)]
    rows, details, symptoms = [], [], []
    compared = started._symptoms()
    for run in reading.runs:
        key = keys[run.path].pop(0) if keys[run.path] else None
        reason = run.replaced or run.contents.reason
        # The seconds of a run that does not count may be those of another network.
        history = [row | {SECONDS: None} for row in run.contents.rows] if key is None else derived[key]
        own = [] if key is None else compared[key]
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
