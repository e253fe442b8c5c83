"""Compare several runs: differing settings, last measurements, and curves in common plots, as an HTML page."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any

from dsgd.diagnosis import Symptom, count_symptoms, diagnose
from dsgd.errors import one_line
from dsgd.reports import measurements
from dsgd.reports.far_seeds import far_seed
from dsgd.reports.formatting import without_controls
from dsgd.reports.geometry import TITLE as GEOMETRY
from dsgd.reports.geometry import geometry_figures
from dsgd.reports.network_labels import computing_notes
from dsgd.reports.pages import Table, template
from dsgd.reports.part_names import heading, is_opaque, with_named_parts, without_digests
from dsgd.reports.run import COSTS, cell, sections
from dsgd.reports.seconds import cost_figures
from dsgd.reports.selection import Selection, selection_notes
from dsgd.reports.settings import as_typed, differences, of_the_run, short, with_whole_lists
from dsgd.result_columns import MAIN_COLUMNS, number_in

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from dsgd.reports.figures import Figure
    from dsgd.storage.run_record import Record

MOST_NAMED = 3  # settings in a curve's name
LONGEST_NAME = 48


SEEDS = 3  # from this number of seeds on, their mean is drawn instead of each


@dataclass(frozen=True)
class Comparison:
    """Runs with their labels; `settings` are those that differ, one value a run, None if a run has no such setting.

    `curves` are the runs that are drawn together, by the curve's name: those that differ in the seed alone, or a single
    one. `networks` are the names of the runs' networks, and `selections` have their best steps. `swept` are the
    settings as a sweep has named them, and `titles` stand for the folders that are named by digests.
    """

    records: Sequence[Record]
    labels: Sequence[str]
    settings: Mapping[str, Sequence[Any]]
    same: int
    curves: Mapping[str, Sequence[Record]]
    networks: Sequence[str] = ()
    selections: Sequence[Selection] = ()
    swept: Mapping[str, Sequence[Any]] = field(default_factory=dict)
    titles: Mapping[Path, str] = field(default_factory=dict)
    versions: Mapping[str, str] = field(default_factory=dict)

    @cached_property
    def derived(self) -> list[dict[str, Any]]:
        """Return the derived columns of each run; none if no run has selected its model."""
        if not any(one.active for one in self.selections):
            return []
        return [one.columns(record.rows) for one, record in zip(self.selections, self.records, strict=True)]

    @cached_property
    def metrics(self) -> dict[str, list[Any]]:
        """Return the latest value of every column, one a run, in the order of the first run that has it."""
        latest = [record.latest() for record in self.records]
        names = dict.fromkeys(name for found in latest for name in found)
        last = {name: [found.get(name, (None, 0))[0] for found in latest] for name in names}
        derived = dict.fromkeys(name for row in self.derived for name in row)
        return last | {name: [row.get(name) for row in self.derived] for name in derived}

    @cached_property
    def symptoms(self) -> list[list[Symptom]]:
        return [diagnose(record.rows, record.config) for record in self.records]

    @cached_property
    def tables(self) -> list[Table]:
        """Return tables of the differing settings and the last measurements: one row a quantity, one column a run."""
        ends = [
            f"{'stopped early' if r.summary.get('stopped_early') else r.status}, step {r.steps}" for r in self.records
        ]
        differing = dict(self.swept)
        for name, values in self.settings.items():
            if not (self.swept and is_opaque(name)):
                differing[heading(name, name)] = without_digests(name, values, self.versions)
        names = [self.titles.get(record.path) or record.name for record in self.records]
        settings = [("run", names), ("ended", ends), *differing.items()]
        if any(self.symptoms):
            settings.insert(2, ("warning", [", ".join(one.name for one in some) for some in self.symptoms]))
        numbers = {name: values for name, values in self.metrics.items() if any(map(_scalar, values))}
        caption = " ".join([*selection_notes(numbers, self.selections), *computing_notes(self.networks)])
        return [
            _table("What differs", "setting", self.labels, settings, f"{self.same} settings are the same."),
            _table("Latest values", "measurement", self.labels, numbers.items(), caption),
        ]

    @cached_property
    def axis(self) -> str:
        """Return the column on the x-axis."""
        return measurements.axis_of(record.config for record in self.records)

    @cached_property
    def columns(self) -> list[measurements.Column]:
        """Return the columns with a curve, as often as runs have them."""
        return [column for one in self.records for column in measurements.columns(one.rows, one.twins, self.axis)]

    @cached_property
    def groups(self) -> dict[str, list[measurements.Column]]:
        return measurements.grouped({column.name: column for column in self.columns}.values())

    @cached_property
    def constant(self) -> dict[str, float]:
        """Return the quantities that have the same value in all runs at all steps."""
        return measurements.constants(self.groups, [row for record in self.records for row in record.rows])

    @cached_property
    def figures(self) -> list[tuple[str, list[Figure]]]:
        """Return one figure a column with one curve a run, the main metrics that several runs have first.

        Constant quantities have none.
        """
        counts = Counter(column.name for column in self.columns)
        every = [column for name, some in self.groups.items() if name not in self.constant for column in some]
        main = [column for column in every if column.quantity in measurements.MAIN and counts[column.name] > 1]
        further = [column for column in every if column not in main]
        costs = cost_figures({label: [one.rows for one in some] for label, some in self.curves.items()}, self.networks)
        boards = [("Curves", [*map(self._overlaid, main)]), ("Further curves", [*map(self._overlaid, further)])]
        boards += [(COSTS, costs)] * bool(costs)
        firsts = {some[0].path for some in self.curves.values()}  # a mean over seeds has no landscape
        labelled = zip(self.labels, self.records, strict=True)
        if geometry := geometry_figures({label: record for label, record in labelled if record.path in firsts}):
            boards.append((GEOMETRY, geometry))
        return boards

    def _overlaid(self, column: measurements.Column) -> Figure:
        curves = [
            measurements.over_seeds([r.rows for r in some], column, label, self.axis)
            for label, some in self.curves.items()
        ]
        averaged = any(len(some) > 1 for some in self.curves.values())
        whose = column.whose if averaged else column.label
        title = ", ".join(part for part in (measurements.title(column.quantity), whose) if part)
        said = measurements.means_caption(curves) if averaged else ""
        if any(len({record.steps for record in some}) > 1 for some in self.curves.values()):
            said += " Their runs differ in length; a mean ends with the shortest."
        said += "".join(f" {sentence[0].upper()}{sentence[1:]}." for sentence in self.far_seeds(column.name))
        return measurements.trace(title, column.quantity, curves, said.strip(), self.axis)

    def far_seeds(self, column: str) -> list[str]:
        """Return a warning for each curve with a seed whose last value of a column is far from the others'."""
        last = {record.path: value for record, value in zip(self.records, self.metrics[column], strict=True)}
        found = []
        for label, some in self.curves.items():
            seeds = [record.config.get("seed") for record in some]
            if far := far_seed(column, seeds, [number_in(last[record.path]) for record in some]):
                found.append(far.sentence(label, measurements.in_words(column)))
        return found


@dataclass
class Overview:
    """The contents of a sweep's page.

    `details` has a sentence and blocks of text for each row of `runs`. `best` has the row and column of each bold cell
    of `means`, and `exported` has the means with all digits. `costs` are the figures over bytes and simulated seconds,
    and `geometry` has the landscapes and spectra. `tuning` has the scores of the folder's tuning, and `setup` says what
    was trained.
    """

    runs: Table
    details: Sequence[tuple[str, Sequence[str]]]
    warnings: Sequence[str]
    means: Table | None = None
    best: set[tuple[int, int]] = field(default_factory=set)
    exported: Sequence[Table] = ()
    figures: list[Figure] = field(default_factory=list)
    costs: list[Figure] = field(default_factory=list)
    geometry: list[Figure] = field(default_factory=list)
    tuning: Table | None = None
    setup: Table | None = None


def comparison(
    records: Sequence[Record],
    networks: Sequence[str] = (),
    selections: Sequence[Selection] = (),
    swept: Mapping[str, Sequence[Any]] | None = None,
    titles: Mapping[Path, str] | None = None,
    versions: Mapping[str, str] | None = None,
) -> Comparison:
    """Compare runs. Each is labelled by its differing settings, or else by its folder."""
    differing, same = differences([record.config for record in records])
    configs = [record.config for record in records]
    telling = with_named_parts(with_whole_lists(of_the_run(differing), configs), configs)
    swept, titles, versions = swept or {}, titles or {}, versions or {}
    telling = dict(swept) or {
        heading(name, name): without_digests(name, one, versions) for name, one in telling.items()
    }
    labels = [one_line(label) for label in _labels(records, telling, titles)]
    curves = _curves(records, labels, telling)
    return Comparison(records, labels, differing, same, curves, networks, selections, swept, titles, versions)


def _curves(
    records: Sequence[Record], labels: Sequence[str], differing: Mapping[str, Sequence[Any]]
) -> dict[str, list[Record]]:
    """Group finished runs that differ only in the seed into one curve, if there are at least SEEDS.

    Every other run has its own curve.
    """
    telling = {name: values for name, values in differing.items() if name != "seed"}
    groups: dict[str, list[int]] = {}
    for i in range(len(records)):
        group = [values[i] for values in telling.values()] if records[i].status == "ok" else i
        groups.setdefault(repr(group), []).append(i)
    curves: dict[str, list[Record]] = {}
    for indices in groups.values():
        if len({records[i].config.get("seed") for i in indices}) == len(indices) >= SEEDS:
            common = _said(telling, indices[0]) or "all"
            curves[one_line(f"{common} ({len(indices)} seeds)")] = [records[i] for i in indices]
        else:
            curves |= {labels[i]: [records[i]] for i in indices}
    return curves


def render(found: Comparison) -> str:
    """Return the HTML page."""
    main = next((name for name in MAIN_COLUMNS if name in found.metrics), None)
    far = found.far_seeds(main) if main else []
    page = template("compare.html.j2").render(
        name=f"{len(found.records)} runs compared",
        kicker="dsgd compare",
        headline=[_headline(found)],
        warnings=[*count_symptoms(found.symptoms), *far],
        boards=sections(found.figures, found.constant),
        tables=found.tables,
    )
    return without_controls(page)


def render_sweep(name: str, headline: str, sweep: Overview, refresh: int = 0, found: Comparison | None = None) -> str:
    """Return the HTML page of a sweep. For `dsgd compare` it ends with all curves and tables of the comparison."""
    further = [board for board in found.figures if board[0] not in (COSTS, GEOMETRY)] if found else []
    page = template("sweep.html.j2").render(
        name=name,
        kicker="dsgd compare" if found else "dsgd report",
        headline=headline,
        sweep=sweep,
        opening=sections([("", sweep.figures), (COSTS, sweep.costs), (GEOMETRY, sweep.geometry)], {}),
        boards=sections(further, found.constant) if found else [],
        tables=found.tables if found else [],
        refresh=refresh,
    )
    return without_controls(page)


def _headline(found: Comparison) -> str:
    """Return how many settings differ; the table below has the number of the others."""
    if not found.settings:
        return "All settings are the same."
    return "1 setting differs." if len(found.settings) == 1 else f"{len(found.settings)} settings differ."


def _labels(records: Sequence[Record], telling: Mapping[str, Sequence[Any]], titles: Mapping[Path, str]) -> list[str]:
    """Name each run by the settings that differ, if these are few and unique, else by its folder."""
    folders = _folder_names(records, titles)
    if not 0 < len(telling) <= MOST_NAMED:
        return folders
    labels = [_said(telling, i) for i in range(len(records))]
    if max(map(len, labels)) > LONGEST_NAME or not all(labels):
        return folders
    counts, named = Counter(labels), zip(labels, folders, strict=True)
    return [f"{label} ({folder})" if counts[label] > 1 else label for label, folder in named]


def _said(telling: Mapping[str, Sequence[Any]], i: int) -> str:
    """Return the settings that distinguish run i, as text."""
    values = ((short(name, telling), found[i]) for name, found in telling.items() if found[i] is not None)
    return ", ".join(f"{name}={as_typed(value) if isinstance(value, tuple) else cell(value)}" for name, value in values)


def _folder_names(records: Sequence[Record], titles: Mapping[Path, str]) -> list[str]:
    """Return the names of the folders, or their paths if names are equal."""
    names = [titles.get(record.path) or record.name for record in records]
    return names if len(set(names)) == len(names) else [str(record.path) for record in records]


def _table(title: str, first: str, labels: Sequence[str], rows: Any, caption: str = "") -> Table:
    return Table(title, (first, *labels), [[name, *map(cell, values)] for name, values in rows], caption, names=True)


def _scalar(value: Any) -> bool:
    return number_in(value) is not None
