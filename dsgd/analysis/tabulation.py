"""Arrange the last measurements of several runs as a table for a paper: rows and columns by settings."""

from __future__ import annotations

import warnings
from collections import Counter
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import chain, product
from typing import TYPE_CHECKING, Any

from dsgd.analysis.arms import (
    RATES,
    SEED,
    Arms,
    Names,
    Networks,
    Values,
    arms_of,
    listed,
    named_value,
    resolve_options,
    seed_names,
    unset,
    value_text,
)
from dsgd.analysis.costs import (
    Seeds,
    Targets,
    cost_entries,
    medians,
    notes_on,
    plain_values,
    reached_entries,
    with_targets,
)
from dsgd.analysis.differences import BySeed, difference_entries, p_entries, paired_differences
from dsgd.analysis.keys import tuned_values
from dsgd.analysis.outcomes import Outcome, diverged, main_column, outcome
from dsgd.analysis.references import references_of
from dsgd.diagnosis import Symptom, count_symptoms
from dsgd.errors import KnobError, bad_value
from dsgd.reports.digits import PERCENT, PLAIN, Unit, bytes_unit, check_spread, printed
from dsgd.reports.math_labels import relabelled
from dsgd.reports.network_labels import computing_notes
from dsgd.reports.paper_table import Entry, PaperTable
from dsgd.reports.selection import AT_BEST, Selection, selection_notes, stopped_early
from dsgd.result_columns import ALIKE_LENGTHS, BEST, HIGHER, LOWER, TRAINING_SECONDS, UNITS, number_in
from dsgd.statistics import mean_over_seeds, mean_within_seed
from dsgd.storage.later_settings import DEFAULT_LR, LENGTHS
from dsgd.targets import SECONDS

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from dsgd.analysis.histories import History
    from dsgd.analysis.keys import Key

Place = tuple[Values, Values]  # of a cell: the values of its row, and those of its column

SPREADS = {"ci": "half the 95 % interval", "std": "standard deviation"}
SAID = {"ci": " with their 95 % intervals (Student's)", "std": " ± one standard deviation", None: ""}
Block = tuple[tuple[str, ...], "Mapping[Place, Entry]"]  # the lines of a quantity's head, and its cells
MEAN, DIFFERENCE, P = "mean", "difference", "p"  # the heads below a metric that is compared
NOTHING, NO_NUMBER = Entry("–"), "–: no run has this number."


@dataclass(frozen=True)
class Layout:
    """The options of `Results.tabulate`."""

    rows: Names = ()
    columns: Names = ()
    percent: bool | Sequence[str] = False
    spread: str | None = "ci"
    bold: bool | str | None = None
    maximize: str | Sequence[str] = ()
    minimize: str | Sequence[str] = ()
    show: str | Sequence[str] | None = None
    over: str | Sequence[str] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    target: Targets = ()
    flag: bool = True
    against: Any = None

    def __post_init__(self) -> None:
        check_spread("spread", self.spread, [*SPREADS])
        if self.has_targets and self.spread == "std":
            raise bad_value("spread", self.spread, "ci or none with a target, since some runs may never reach it")
        if self.has_targets and self.against is not None:
            wanted = "none with against, which compares means; use a column such as 'steps until test_accuracy >= 0.8'"
            raise bad_value("target", self.target, wanted)

    @property
    def has_targets(self) -> bool:
        return self.target not in (None, (), [])

    @property
    def is_list(self) -> bool:
        """True if the table lists all settings, and counts the runs of each row."""
        return not self.rows and not self.columns

    def label(self, text: str) -> str:
        if text.endswith(AT_BEST) and text not in self.labels:
            return self.label(text.removesuffix(AT_BEST)) + AT_BEST
        return relabelled(text, self.labels)


@dataclass(frozen=True)
class _Grid:
    """The runs of a table by their cells.

    Args:
        arms: The runs.
        rows: The settings of the rows.
        columns: The settings of the columns.
        shown: The further settings that are printed; each has one value in a cell.
        over: The settings that are averaged over.
        lines: The values of each row, in order.
        cells: The numbers of each cell's runs.
    """

    arms: Arms
    rows: Sequence[str]
    columns: Sequence[str]
    shown: Sequence[str]
    over: Sequence[str]
    lines: Sequence[Values]
    cells: Mapping[Place, list[int]]

    def runs(self, place: Place) -> list[History]:
        return [self.arms.histories[run] for run in self.cells[place]]

    def seeds(self, place: Place) -> dict[Values, list[History]]:
        """Return a cell's runs by their seed. A seed has several if settings are averaged over."""
        groups = self.arms.by_seed(self.cells[place], self.over)
        return {seed: [self.arms.histories[run] for run in runs] for seed, runs in groups.items()}

    def by_seed(self, place: Place, quantity: Outcome) -> BySeed:
        """Return a cell's value for each seed."""
        return {seed: mean_within_seed([*map(quantity.of, runs)]) for seed, runs in self.seeds(place).items()}

    def name_of(self, place: Place) -> str:
        """Return the settings in which a cell differs from others."""
        settings = zip([*self.rows, *self.columns], [*place[0], *place[1]], strict=True)
        names = [named_value(name, value) for name, value in settings if len(self.arms.groups([name])) > 1]
        return ", ".join(filter(None, names))

    @property
    def histories(self) -> dict[Place, list[History]]:
        return {place: self.runs(place) for place in self.cells}

    @property
    def seeds_by_cell(self) -> dict[Place, Seeds]:
        return {place: [*self.seeds(place).values()] for place in self.cells}

    @property
    def averaged(self) -> list[str]:
        """Return the settings in which the runs of one seed differ."""
        over = [name for name in self.over if name in self.arms.orders]
        return [name for name in over if name not in seed_names(over)]

    @property
    def left(self) -> list[str]:
        """Return the settings with one value in each row, which stand on the left; others stand beside the numbers."""
        return [*self.rows, *(name for name in self.shown if self.arms.decide(self.rows, name))]

    @property
    def lacked_settings(self) -> list[tuple[Values, str]]:
        """Return the pairs of a column and a tuned setting that none of its runs has, as a baseline may lack one."""
        tuned = {name for key in self.arms.keys for name in tuned_values(key)}
        lacked = []
        for column, runs in self.arms.groups(self.columns).items():
            for name in tuned:
                if all(self.arms.settings[run].get(name) is None for run in runs):
                    lacked.append((column, name))
        return lacked

    @cached_property
    def usual(self) -> int:
        """Return the number of seeds that most cells have."""
        counts = Counter(len(self.seeds(place)) for place in self.cells)
        return max(counts, key=lambda count: (counts[count], count))


def table(
    results: Mapping[Key, History],
    measured: Sequence[str],
    layout: Layout | None = None,
    networks: Networks = dict,
    selections: Mapping[Key, Selection] | None = None,
    unsupported: Mapping[Key, str] | None = None,
    symptoms: Mapping[Key, Sequence[Symptom]] | None = None,
) -> PaperTable:
    """Return the last values as means with their spread; `Results.tabulate` explains the options."""
    if layout is None:
        layout = Layout()
    layout = resolve_options(results, layout, "rows", "columns", "bold", "show", "over")
    grid = _grid(results, layout)
    outcomes = _outcomes(grid.arms, measured, layout)
    means = [quantity for quantity in outcomes if not quantity.goal]
    costs = [quantity for quantity in outcomes if quantity.goal]

    compared, among = _compared(grid, layout)
    directions = _directions(means, layout, bool(costs))
    length_notes = _length_notes(grid.arms, selections) if means else []
    marked = [] if length_notes else among  # a longer run would win by its length
    mean_blocks, far_seeds = _mean_blocks(grid, zip(means, directions, strict=True), marked, layout)
    blocks = mean_blocks + _cost_blocks(grid, costs, among, layout)
    if not any(entry.best for entry in _entries_of(blocks)):
        compared = ""

    run_symptoms = [symptoms.get(key, ()) if symptoms else () for key in grid.arms.keys]
    if layout.flag:
        blocks = _with_daggers(grid, blocks, means, run_symptoms)
    else:
        for sentence in (*count_symptoms(run_symptoms), *far_seeds):
            warnings.warn(sentence, stacklevel=4)
        run_symptoms, far_seeds = [], []

    skipped, has_gaps = _empty_cells(grid, unsupported)
    blocks = [(head, {**entries, **skipped}) for head, entries in blocks]
    difference_notes: list[str] = []
    if layout.against is not None:
        blocks, difference_notes = _with_differences(grid, blocks, means, layout)
    heads, body = _arranged(grid, blocks, layout, counts_runs=layout.is_list and bool(means))

    notes = []
    if means:
        notes += _notes(grid, layout, means, _entries_of(mean_blocks), has_gaps)
    elif has_gaps:
        notes.append(NO_NUMBER)
    notes += difference_notes
    if costs:
        notes += notes_on(grid.seeds_by_cell, costs, bool(layout.spread))
    if grid.averaged:
        notes.append(f"Each seed counts once, with its mean over {' and '.join(grid.averaged)}.")
    notes += _network_notes(grid.arms, outcomes, networks)
    notes += length_notes
    notes += _stopping_notes(grid.arms, means, selections)
    notes += _failure_notes(run_symptoms, unsupported)

    return PaperTable(
        heads,
        body,
        notes,
        spread=SPREADS[layout.spread] if layout.spread else "",
        compared=compared.removeprefix("mean ") if costs else compared,
        texts=_texts(grid, outcomes, layout),
        costs=_costs(grid, costs),
        constant=_constant_columns(grid, layout),
        far_seeds=far_seeds,
        symptoms=[*dict.fromkeys(symptom.name for symptom in chain(*run_symptoms))],
    )


def _outcomes(arms: Arms, measured: Sequence[str], layout: Layout) -> list[Outcome]:
    """Return the `measured` quantities, by default the main one, and the costs of the layout's targets."""
    percent = layout.percent if isinstance(layout.percent, bool) else listed(layout.percent)
    main = main_column(arms.histories)
    if layout.has_targets:
        return with_targets(arms.histories, measured, layout.target, main, percent)
    if not measured:
        measured = [main]
    return [outcome(arms.histories, name, percent) for name in measured]


def _mean_blocks(
    grid: _Grid, directed: Iterable[tuple[Outcome, int]], among: Sequence[Sequence[Place]], layout: Layout
) -> tuple[list[Block], list[str]]:
    """Return a block for each pair of a quantity and its direction, and a sentence for each seed far from the rest."""
    blocks: list[Block] = []
    far: dict[tuple[Place, object], str] = {}  # one sentence for a seed, however many of its numbers are far
    for quantity, better in directed:
        unit, entries = _numbers(grid, quantity, layout)
        head = unit.after(layout.label(quantity.name))
        for place, runs in grid.cells.items():
            if seed := quantity.far_seed(grid.arms, runs):
                far.setdefault((place, seed.seed), seed.sentence(grid.name_of(place), head, unit.size))
                if layout.flag:
                    entries[place] = replace(entries[place], far=f"seed {seed.seed}: {seed.text(unit.size)}")
        blocks.append(((head,), _with_best(entries, among, better)))
    return blocks, [*far.values()]


def _with_differences(
    grid: _Grid, blocks: Sequence[Block], means: Sequence[Outcome], layout: Layout
) -> tuple[list[Block], list[str]]:
    """Put the paired differences and their p-values beside the block of each mean, and return a note on them."""
    if all(quantity.column == TRAINING_SECONDS for quantity in means):
        raise bad_value("against", layout.against, f"none for {TRAINING_SECONDS}, which the runs of a stack share")
    name, references = references_of(grid.arms, grid.cells, grid.rows, grid.columns, layout.against)
    _check_common_seeds(grid, references)
    own = {place: Entry("") for place, reference in references.items() if place == reference}

    extended: list[Block] = []
    for quantity, (head, entries) in zip(means, blocks, strict=True):
        # Bytes rarely depend on the seed. Runs that were trained together have no independent times.
        is_traffic = quantity.column == "bytes_sent" and not quantity.target and len(means) > 1
        if is_traffic or quantity.column == TRAINING_SECONDS:
            extended.append((head, entries))
            continue
        values = {place: grid.by_seed(place, quantity) for place in grid.cells}
        pairs = {place: (values[place], values[other]) for place, other in references.items() if place not in own}
        differences = paired_differences(pairs)
        unit = unit_of(quantity, values.values())
        extended.append(((*head, layout.label(MEAN)), entries))
        extended.append(((*head, layout.label(DIFFERENCE)), difference_entries(differences, unit, grid.usual) | own))
        if tests := p_entries(differences):
            extended.append(((*head, layout.label(P)), tests | own))
    notes = [f"difference: the mean minus that of {layout.label(name)}, paired by seed, with its 95 % interval."]
    if any(head[1:] == (layout.label(P),) for head, _ in extended):
        notes.append("p: the paired t-test, with Holm's correction within each metric. The intervals have none.")
    return extended, notes


def _check_common_seeds(grid: _Grid, references: Mapping[Place, Place]) -> None:
    for place, reference in references.items():
        common = len(grid.seeds(place).keys() & grid.seeds(reference))
        if reference != place and common < 2:
            got = f"{'one' if common else 'no'} common seed of {grid.name_of(place)} and {grid.name_of(reference)}"
            raise KnobError("against", f"got {got}; expected at least two, to pair the runs: sweep the same seeds")


def _with_daggers(
    grid: _Grid, blocks: Sequence[Block], means: Sequence[Outcome], run_symptoms: Sequence[Sequence[Symptom]]
) -> list[Block]:
    """Flag the cells in which a run has a symptom. The first blocks are those of `means`."""
    failed = {place: any(run_symptoms[run] for run in runs) for place, runs in grid.cells.items()}

    def with_marks(place: Place, entry: Entry) -> Entry:
        if entry == NOTHING:  # such as a column that only another method logs
            return entry
        return replace(entry, flagged=failed[place])

    # Failed training does not call the bytes or the seconds of a run into question, unless the table has nothing else.
    spared = {number for number, quantity in enumerate(means) if quantity.column in ("bytes_sent", SECONDS)}
    if len(spared) == len(blocks):
        spared = set()
    marked: list[Block] = []
    for number, (head, entries) in enumerate(blocks):
        if number not in spared:
            entries = {place: with_marks(place, entry) for place, entry in entries.items()}
        marked.append((head, entries))
    return marked


def _empty_cells(grid: _Grid, unsupported: Mapping[Key, str] | None) -> tuple[dict[Place, Entry], bool]:
    """Return the cells that have only unsupported runs, and True if further cells have no run."""
    empty = set(product(grid.lines, grid.arms.ordered(grid.columns))) - grid.cells.keys()
    skipped = {}
    if unsupported:
        for key in unsupported:
            settings = dict(key.shown)
            place = tuple(map(settings.get, grid.rows)), tuple(map(settings.get, grid.columns))
            if place in empty:
                skipped[place] = Entry("unsupported")
    return skipped, len(skipped) < len(empty)


def _entries_of(blocks: Sequence[Block]) -> list[Entry]:
    return [*chain.from_iterable(entries.values() for _, entries in blocks)]


def _constant_columns(grid: _Grid, layout: Layout) -> list[int]:
    """Return the indices of the columns with a setting that all runs share, unless the user asked for it."""
    asked = listed(layout.rows)
    if layout.show:
        asked += listed(layout.show)
    return [i for i, name in enumerate(grid.left) if name not in asked and len(grid.arms.groups([name])) == 1]


def _arranged(
    grid: _Grid, numbers: Sequence[Block], layout: Layout, counts_runs: bool
) -> tuple[list[tuple[str, ...]], list[list[Entry]]]:
    """Return the heads and the rows of a table: the settings, and then the numbers."""
    arms, left = grid.arms, grid.left
    blocks: list[Block] = [
        ((layout.label(name),), {place: _setting(arms, runs[0], name, layout) for place, runs in grid.cells.items()})
        for name in grid.shown
        if name not in left
    ]
    blocks += numbers
    if counts_runs:
        blocks[:0] = [((layout.label("runs"),), {place: _counted(grid.runs(place)) for place in grid.cells})]
    columns, by_row = arms.ordered(grid.columns), arms.groups(grid.rows)
    unused = {(column, (layout.label(name),)) for column, name in grid.lacked_settings}
    printed_blocks = [(column, block) for column, block in product(columns, blocks) if (column, block[0]) not in unused]
    depth = max(len(head) for head, _ in blocks)
    heads = []
    for column, (head, _) in printed_blocks:
        heads.append(_head(grid, column, (*[""] * (depth - len(head)), *head), len(blocks), layout))
    heads[:0] = [(*[""] * (len(heads[0]) - 1), layout.label(name)) for name in left]
    body = [
        [
            *(_setting(arms, by_row[line][0], name, layout) for name in left),
            *(entries.get((line, column), NOTHING) for column, (_, entries) in printed_blocks),
        ]
        for line in grid.lines
    ]
    return heads, body


def _cost_blocks(
    grid: _Grid, costs: Sequence[Outcome], among: Sequence[Sequence[Place]], layout: Layout
) -> list[Block]:
    """Return for each target how many runs have reached it, and then its costs."""
    blocks: list[Block] = []
    goals = {one.target: layout.label(one.goal) for one in costs if one.target}
    for target, goal in goals.items():
        blocks.append(((goal,), reached_entries(grid.histories, target)))
        for one in (one for one in costs if one.target == target):
            found = medians(grid.seeds_by_cell, one)
            unit, entries = cost_entries(found, one.quantity.unit == "bytes", bool(layout.spread), among)
            name = layout.label(one.name)
            if len(goals) > 1:
                name += " to " + goal
            blocks.append(((unit.after(name),), entries))
    return blocks


def _costs(grid: _Grid, costs: Sequence[Outcome]) -> list[dict[str, Any]]:
    """Return the costs of each cell and target as plain values, in steps, bytes and seconds."""
    found: dict[tuple[Place, Any], dict[str, Any]] = {}
    for one in costs:
        assert one.target, "only a target has a cost"
        for place, median in medians(grid.seeds_by_cell, one).items():
            arrivals = [one.target.arrival(rows) for rows in grid.runs(place)]
            about = {
                "settings": dict(zip([*grid.rows, *grid.columns], [*place[0], *place[1]], strict=True)),
                "target": str(one.target),
                "runs": len(arrivals),
                "reached": sum(arrival.reached for arrival in arrivals),
                "diverged": sum(arrival.diverged for arrival in arrivals),
            }
            found.setdefault((place, one.target), about)[one.column] = plain_values(median)
    return [*found.values()]


def _texts(grid: _Grid, outcomes: Sequence[Outcome], layout: Layout) -> list[str]:
    """Return the texts that labels can replace: the names of quantities and settings, and the settings' values."""
    names = [*grid.rows, *grid.columns, *grid.shown]
    values = [named_value(name, value) for name in names for (value,) in grid.arms.ordered([name])]
    quantities = [text for one in outcomes for text in (one.name, one.name.removesuffix(AT_BEST), one.goal)]
    compared = () if layout.against is None else (MEAN, DIFFERENCE, P)
    return [*dict.fromkeys(filter(None, (*quantities, "runs", *compared, *names, *values)))]


def _grid(results: Mapping[Key, History], layout: Layout) -> _Grid:
    arms = arms_of(results, rows=layout.rows, columns=layout.columns, over=layout.over)
    rows, columns = listed(layout.rows), listed(layout.columns)
    over = [name for name in dict.fromkeys((SEED, *listed(layout.over))) if name not in (*rows, *columns)]
    own = {name for key in results for name, _ in key.shown}
    tuned = {name for key in results for name in tuned_values(key)}
    if layout.is_list:
        rows = [name for name in arms.names if name not in (*over, *arms.following)]
    rows += arms.splitting([*rows, *columns], over)
    left = [name for name in arms.names if name not in (*over, *rows, *columns)]

    def is_telling(name: str) -> bool:
        values = {value for (value,) in arms.groups([name])}
        if name in RATES:
            return name in own or bool(values - {DEFAULT_LR, None})
        # The parameters of a part belong to its name; a list of all settings has them too.
        return layout.is_list or name in tuned or (len(values) > 1 and (name == "n" or name not in arms.following))

    fitting = [name for name in left if arms.decide([*rows, *columns], name)]
    shown = [*filter(is_telling, fitting)] if layout.show is None else listed(layout.show)
    for name in shown:
        if name not in (*fitting, *rows, *columns):
            raise bad_value("show", name, f"a setting with one value in each cell: {', '.join(fitting) or 'none has'}")
    shown = [name for name in shown if name in fitting]
    if layout.is_list:
        rows, shown = [name for name in arms.names if name in (*rows, *shown)], []
    cells = {(at[: len(rows)], at[len(rows) :]): runs for at, runs in arms.groups([*rows, *columns]).items()}
    lines = arms.as_listed(rows) if layout.is_list else arms.ordered(rows)
    return _Grid(arms, rows, columns, shown, over, lines, cells)


def _setting(arms: Arms, run: int, name: str, layout: Layout) -> Entry:
    value: Any = arms.settings[run].get(name)
    text = value_text(value)
    label = layout.labels.get(named_value(name, value), text)
    return Entry(label, number_in(value) if label == text else None)


def _counted(runs: Sequence[History]) -> Entry:
    """Return the number of runs, and of how many if some diverged."""
    ended = sum(not diverged(rows) for rows in runs)
    return Entry(str(ended), ended) if ended == len(runs) else Entry(f"{ended} of {len(runs)}")


def _head(grid: _Grid, column: Values, head: tuple[str, ...], blocks: int, layout: Layout) -> tuple[str, ...]:
    """Return the lines of a column's head. A single quantity spans all columns; several stand below each value."""
    values = [layout.label(named_value(*pair) or unset(pair[0])) for pair in zip(grid.columns, column, strict=True)]
    return (*head, *values) if blocks == 1 else (*values, *head)


def _numbers(grid: _Grid, one: Outcome, layout: Layout) -> tuple[Unit, dict[Place, Entry]]:
    """Return the unit of a quantity and its cells, which all have the same digits."""
    values = {place: grid.by_seed(place, one) for place in grid.cells}
    found = {place: mean_over_seeds(seeds.values(), layout.spread) for place, seeds in values.items()}
    means = {place: mean.interval for place, mean in found.items() if mean.interval.n}
    unit = unit_of(one, values.values())
    numbers = {at: ((m.estimate or 0.0) / unit.size, (m.half_width or 0.0) / unit.size) for at, m in means.items()}
    entries = {place: Entry(one.why_none(grid.seeds(place).values())) for place in grid.cells}
    noun = "seed" if grid.averaged else "run"
    for (place, (mean, half)), text in zip(numbers.items(), printed([*numbers.values()]), strict=True):
        seeds = len(values[place])
        unusual = f"{seeds} {noun}{'s' * (seeds > 1)}" if seeds != grid.usual and not layout.is_list else ""
        remark = f"{means[place].n} of {seeds}" if found[place].missing else unusual
        entries[place] = Entry(text, mean, None if means[place].half_width is None else half, remark)
    return unit, entries


def unit_of(one: Outcome, cells: Iterable[BySeed]) -> Unit:
    """Return the unit in which a quantity's means and differences are printed."""
    if one.percent:
        return PERCENT
    if one.quantity.unit == "bytes":
        return bytes_unit(mean_over_seeds(seeds.values(), None).interval.estimate for seeds in cells)
    return PLAIN


def _directions(outcomes: Sequence[Outcome], layout: Layout, beside_costs: bool) -> list[int]:
    """Return for each quantity 1 if higher is better, -1 if lower is, and 0 if that is not known."""
    asked, said = [one.asked for one in outcomes], {}
    for option, names, sign in (("maximize", layout.maximize, HIGHER), ("minimize", layout.minimize, LOWER)):
        for given in listed(names):
            spellings = [f"{prefix}{given}{ending}" for prefix in ("", BEST) for ending in ("", "_mean_model")]
            same = (one.asked for column in spellings for one in outcomes if not one.target and one.column == column)
            name = given if given in asked else next(same, given)
            if name not in asked or name in said:
                raise bad_value(option, name, f"a quantity of the table, with one direction: {', '.join(asked)}")
            said[name] = sign
    found = [said.get(one.asked, one.quantity.better) for one in outcomes]
    if layout.bold and not any(found) and not beside_costs:
        raise bad_value("bold", layout.bold, f"maximize or minimize with it, to say which {asked[0]} is better")
    return found


def _compared(grid: _Grid, layout: Layout) -> tuple[str, list[list[Place]]]:
    """Return the cells among which the best is sought, in words and as groups."""
    bold = layout.bold
    if bold is None:
        bold = bool(not layout.is_list or layout.maximize or layout.minimize)
    if not bold:
        return "", []
    if bold is True:
        bold = "column" if len(grid.lines) > 1 else "row"
    names = [*grid.rows, *grid.columns]
    if bold not in ("column", "row", *names):
        raise bad_value("bold", bold, f"one of {', '.join(['column', 'row', *names])}")
    varying = {"column": grid.rows, "row": grid.columns}.get(bold, [bold, *grid.arms.following])
    # A longer run would win by its length, unless the length is part of a method, or the user compares lengths.
    exempt = {bold, *grid.arms.following, *grid.over, *listed(layout.rows), *listed(layout.columns)}
    lengths = [name for name in LENGTHS if name in grid.arms.names and name not in exempt]
    equal = [name for name in names if name not in varying] + lengths
    groups: dict[Values, list[Place]] = {}
    for place, runs in grid.cells.items():
        groups.setdefault(grid.arms.values(runs[0], equal), []).append(place)
    among = " among runs of equal length" if lengths else ""
    said = f"mean of each {bold}{among}" if bold in ("column", "row") else f"{bold}, all else being equal"
    return said, [*groups.values()]


def _with_best(entries: Mapping[Place, Entry], groups: Sequence[Sequence[Place]], better: int) -> dict[Place, Entry]:
    """Mark the best mean of each group and those printed like it, unless that marks all."""

    def digits(place: Place) -> tuple[str, str]:
        text = entries[place].text
        return text.removeprefix("(").partition(" ")[0].partition("e")[0], text.partition("e")[2]

    found = dict(entries)
    for group in groups if better else ():
        # A mean without its runs that failed would flatter the method.
        means = {
            at: mean for at in group if (mean := entries[at].mean) is not None and " of " not in entries[at].remark
        }
        top = max(means, key=lambda place: better * means[place], default=None)
        best = [place for place in means if top is not None and digits(place) == digits(top)]
        if len(best) < len(group):
            found |= {place: replace(entries[place], best=True) for place in best}
    return found


def _notes(grid: _Grid, layout: Layout, outcomes: Sequence[Outcome], numbers: Sequence[Entry], gaps: bool) -> list[str]:
    """Say what the numbers are, and explain the marks that the table has."""
    counts = {len(grid.seeds(place)) for place in grid.cells}
    runs = f"{grid.usual} seeds"
    if counts != {grid.usual}:
        runs += " unless a cell gives another number"
    if layout.is_list:
        notes = [f"Means over runs{SAID[layout.spread]}."]
        if any(map(diverged, chain.from_iterable(grid.histories.values()))):
            notes[0] += " Diverged runs do not count."
    elif counts == {1}:
        notes = [f"Each number is that of one {'seed' if grid.averaged else 'run'}."]
    else:
        said = (
            "; ± is half the width of the 95 % interval (Student's)" if layout.spread == "ci" else SAID[layout.spread]
        )
        notes = [f"Means over {runs if grid.usual > 1 else 'runs'}{said}."]
    marks = {
        "A target counts from the first measurement that reaches it.": any(one.target for one in outcomes),
        "(k of n): the mean of k runs; the others diverged, or have no such number.": any(
            " of " in entry.remark for entry in numbers
        ),
        NO_NUMBER: gaps or NOTHING in numbers,
    }
    return notes + [note for note, needed in marks.items() if needed]


def _network_notes(arms: Arms, outcomes: Sequence[Outcome], networks: Networks) -> list[str]:
    """State the computing time behind a table's simulated seconds, and their network if all have the same."""
    if not any(quantity.column == SECONDS for quantity in outcomes):
        return []
    names = arms.networks(networks)
    distinct = {*names} - {""}
    notes = [f"The seconds are simulated on the network {distinct.pop()}."] if len(distinct) == 1 else []
    return notes + computing_notes(names)


def _length_notes(arms: Arms, selections: Mapping[Key, Selection] | None) -> list[str]:
    """State the lengths of runs that share a budget, if whole communication rounds have made them differ much."""
    if any(name in arms.names for name in LENGTHS):
        return []
    ends = []
    for key, rows in zip(arms.keys, arms.histories, strict=True):
        has_stopped = selections and selections.get(key, Selection()).stopped
        if rows and "diverged" not in rows[-1] and not has_stopped:
            ends.append(rows[-1])
    for unit in ("epoch", "tokens"):
        lengths = [row[unit] for row in ends if unit in row]
        if lengths and max(lengths) > ALIKE_LENGTHS * min(lengths):
            return [f"The runs differ in length, from {min(lengths):.3g} to {max(lengths):.3g} {UNITS[unit]}."]
    return []


def _stopping_notes(arms: Arms, means: Sequence[Outcome], selections: Mapping[Key, Selection] | None) -> list[str]:
    """Say how many runs stopped early, and how the models behind the numbers were selected."""
    selected = [selections.get(key, Selection()) if selections else Selection() for key in arms.keys]
    columns = [quantity.column for quantity in means if not quantity.target]
    notes = []
    if stopped := sum(selection.stopped for selection in selected):
        notes.append(f"{stopped} of {len(arms.keys)} runs {stopped_early(columns)}.")
    return [*notes, *selection_notes(columns, selected)]


def _failure_notes(run_symptoms: Sequence[Sequence[Symptom]], unsupported: Mapping[Key, str] | None) -> list[str]:
    """Explain the daggers, and name the settings that are not supported."""
    notes = [f"†: {sentence}." for sentence in count_symptoms(run_symptoms)]
    if unsupported:
        names = dict.fromkeys(str(key.without([SEED])) for key in unsupported)
        notes.append(f"Not supported: {'; '.join(names)}.")
    return notes
