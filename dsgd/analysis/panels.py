"""Turn the measurements of several runs into the panels of a figure for a paper, with bands over seeds."""

from __future__ import annotations

import math
import warnings
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import accumulate, chain, pairwise, product
from typing import TYPE_CHECKING, Any

from dsgd.analysis.arms import (
    SEED,
    Arms,
    Names,
    Networks,
    arms_of,
    listed,
    named_value,
    resolve_options,
    unset,
    value_text,
)
from dsgd.analysis.keys import selectors, setting_name
from dsgd.analysis.outcomes import Outcome, check_columns, column_of, diverged, in_print, main_column, outcome
from dsgd.analysis.per_node import NODE
from dsgd.errors import InputError, bad_value
from dsgd.reports.digits import PERCENT, PLAIN, SPREADS, Unit, bytes_unit, check_spread
from dsgd.reports.measurements import AUTO, Points, at_common_steps, estimates_in, is_wide, mean_curve, with_count
from dsgd.reports.paper import DASHES, FarInPanel, Limits, Panel, Scheme
from dsgd.reports.part_names import NETWORK
from dsgd.reports.plots import Series
from dsgd.reports.seconds import at_common_seconds, end_far_apart, seconds_label
from dsgd.reports.settings import as_typed
from dsgd.result_columns import ERRORS, SPECTRAL_GAP, Quantity, number_in, splits_of
from dsgd.statistics import mean_within_seed
from dsgd.targets import SECONDS, how_to_measure, is_only_final

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from dsgd.analysis.histories import History
    from dsgd.analysis.keys import Key, selectors

MOST_TICKS = 6  # with more values of a setting the axis has ticks of its own
MOST_BANDS = 5  # more blend into grey
MOST_ACROSS = 4  # more panels of `col` continue in the next row
FEW_POINTS = 5
ABOVE_START, EXPLODED = 100, 1e6  # an axis ends at so many times the initial error, if a curve goes so much higher
HIGHEST = 1e200  # on a logarithmic axis; beyond it, matplotlib's margins overflow
COMPARED = ("graph", "topology", "algorithm", "gradient", "compressor")  # the settings that papers give colours to


@dataclass(frozen=True)
class Look:
    """The options of `Results.plot` that decide what the curves are, and how they look."""

    hue: Names = ()
    style: Names = ()
    band: str | None = AUTO
    percent: bool | Sequence[str] = False
    log: str | None = None
    over: str | Sequence[str] = ()
    col: Names = ()
    row: Names = ()
    xlim: Limits | None = None
    ylim: Limits | None = None

    def __post_init__(self) -> None:
        check_spread("band", self.band, (AUTO, *SPREADS))
        if self.log not in (None, "", "x", "y", "xy"):
            raise bad_value("log", self.log, "x, y, xy or none")

    @property
    def settings(self) -> dict[str, Names]:
        """Return the options that name settings."""
        return {"hue": self.hue, "style": self.style, "over": self.over, "col": self.col, "row": self.row}


def swept_settings(arms: Arms) -> list[list[str]]:
    """Return the settings that vary beside the seed, first the one that suits colours best.

    Nested settings stay together, such as a partition and its alpha; the last of them decides the others.
    """
    swept: list[list[str]] = []
    for name in arms.splitting([], [SEED, "state"]):
        outer = next((names for names in swept if arms.decide([name], names[-1])), [])
        swept = [*(names for names in swept if names is not outer), [*outer, name]]
    return sorted(swept, key=lambda names: (names[0] not in COMPARED, names[0] == NETWORK, -len(arms.groups(names))))


def few_points(parts: Sequence[Panel]) -> str:
    """Return the remedy if the runs were evaluated too rarely for curves; otherwise an empty text."""
    most = max((len(curve.x) for part in parts for curve in part.series), default=0)
    text = f"the curves have only {most} point{'s' * (most > 1)}; for more, train with a smaller measure_every"
    return text * (1 < most < FEW_POINTS)


def warn_of_missing_curves(runs: Collection[History], columns: Sequence[str]) -> None:
    """Warn of each column that some run has measured only at the end."""
    for column in columns:
        column = column_of(runs, column)
        # A logged column lacks step 0, so two rows show nothing.
        telling = (rows for rows in runs if len(rows) > 2 or splits_of(column))
        if rows := next((rows for rows in telling if is_only_final(rows, column)), None):
            remedy = how_to_measure(rows, column)
            warnings.warn(f"{column} was measured only at the end; for a curve, {remedy}", stacklevel=2)


def panels(
    results: Mapping[Key, History], columns: Sequence[str], x: str, look: Look, networks: Networks = dict
) -> list[Panel]:
    """Return a panel for each column, by default the main one, and for each value of `look.col` and `look.row`.

    Over seconds there is one for each of the runs' `networks` too, unless an option tells these apart.
    """
    shown = columns or [main_column(results.values())]
    look, along = resolve_options(results, look, *look.settings), setting_on_x(results, x)
    x, col, row = along or x, listed(look.col), listed(look.row)
    arms = arms_of(results, **look.settings, x=[x] * bool(along))
    timed = over_seconds(results, x)
    names = arms.networks(networks) if timed else [""] * len(arms.keys)
    # These settings change with the network. No legend has them, so they stand above the panel.
    telling = [name for name in arms.names if len(arms.groups([name])) > 1 and _is_of_network(arms, name, names)]
    asked = {name for option in look.settings.values() for name in listed(option)}
    split: list[str | None] = [*dict.fromkeys(filter(None, names))]
    if len(split) < 2 or asked & {*telling}:
        split, telling = [None], []
    said = [name for name in telling if name.partition(".")[0] != NETWORK and name not in arms.following]

    lines, across = arms.ordered(row), [(values, network) for values in arms.ordered(col) for network in split]
    wrap = len(across) if row or not col else math.ceil(len(across) / math.ceil(len(across) / MOST_ACROSS))
    height, groups = len(lines) * math.ceil(len(across) / wrap), arms.groups([*row, *col])
    outcomes = _outcomes_of(arms, look)
    found: list[Panel] = []
    for number, column in enumerate(shown):
        parts = []
        for cell, (line, (values, network)) in enumerate(product(lines, across)):
            if not (runs := [run for run in groups.get((*line, *values), ()) if network in (None, names[run])]):
                continue
            one = panel(results, column, x, look, runs, [*row, *col, *telling], outcomes)
            others = map(named_value, said, arms.values(runs[0], said))
            title = ", ".join(filter(None, [*_facet_names(arms, look, runs[0]), *others]))
            title = title or ", ".join(f"{name} = {unset(name)}" for name in (*row, *col))
            xlabel = seconds_label([names[run] for run in runs if names[run]]) if timed else one.xlabel
            # Several metrics stand side by side, unless `col` takes that direction.
            down, right = divmod(cell, wrap)
            place = (down + number * height, right) if col else (down, right + number * wrap)
            parts.append(replace(one, xlabel=xlabel, title=title * (title != network), place=place))
        if len(parts) > 1:
            # One y-axis must suit the values of all panels: it may hide no negative ones, and flatten no small ones.
            wide = is_wide(outcome(arms.histories, column).column, [curve for one in parts for curve in one.series])
            log = "x" * (not timed and any("x" in one.logarithmic for one in parts)) + "y" * wide
            parts = _with_common_axes(parts, column, log if look.log is None else look.log)
        parts = [replace(one, series=[_positive(curve, one.logarithmic) for curve in one.series]) for one in parts]
        found += parts if look.ylim else _below_explosions(parts, outcome(arms.histories, column), arms.histories)
    xlim, ylim = _checked_limits("x", look.xlim, found), _checked_limits("y", look.ylim, found)
    return [replace(one, limits=(xlim, ylim or one.limits[1])) for one in found]


def _below_explosions(parts: list[Panel], y: Outcome, runs: Sequence[History]) -> list[Panel]:
    """End the y-axis of an error a little above its start, if exploding runs would flatten all other curves."""
    if y.target or not y.column.startswith(ERRORS) or not all("y" in one.logarithmic for one in parts):
        return parts
    initial_rows = [rows[0] for rows in runs if rows and rows[0]["step"] == 0]
    starts = [value for row in initial_rows if (value := number_in(row.get(y.column))) is not None]
    top = ABOVE_START * max(starts, default=0)
    values = [value for one in parts for curve in one.series for value in curve.y if value is not None]
    if not values or min(values) > top or max(values) < EXPLODED * top:
        return parts
    warnings.warn(f"some curves of {y.name} explode and leave the figure; ylim sets other limits", stacklevel=2)
    return [replace(one, limits=(None, (min(values) / 3, top))) for one in parts]


def _facet_names(arms: Arms, look: Look, run: int) -> list[str]:
    """Name the row and the column of a run's panel, with numbers as the rows of a table have them."""
    values = {name: arms.settings[run].get(name) for name in (*listed(look.row), *listed(look.col))}
    return [f"{k} = {value_text(v)}" if isinstance(v, float) else named_value(k, v) for k, v in values.items()]


def _with_common_axes(parts: Sequence[Panel], group: str, log: str) -> list[Panel]:
    """Return the panels as one group with the same units. The axes in `log` are logarithmic in all."""
    x, y = (max((one.units[axis] for one in parts), key=lambda unit: unit.size) for axis in (0, 1))
    scales = ("".join(sorted({*log, *one.logarithmic.replace("y", "")})) for one in parts)
    return [replace(one, logarithmic=own, units=(x, y), group=group) for one, own in zip(parts, scales, strict=True)]


def _checked_limits(axis: str, limits: Limits | None, parts: Sequence[Panel]) -> Limits | None:
    """Return the limits of an axis. Raise KnobError if they are malformed or would leave the figure empty."""
    if limits is None:
        return None
    option = f"{axis}lim"
    ends = [end for end in limits if end is not None] if isinstance(limits, tuple | list) and len(limits) == 2 else []
    if not ends or any(number_in(end) is None for end in ends) or ends != sorted({*ends}):
        raise bad_value(option, limits, "a lower and a higher number, of which one may be missing")
    if ends[0] <= 0 and any(axis in one.logarithmic for one in parts):
        raise bad_value(option, limits, "positive limits on a logarithmic axis; or choose the axes with log")
    low, high = limits
    values = [at for one in parts for c in one.series for at in (c.x if axis == "x" else c.y) if at is not None]
    if values and ((low is not None and low > max(values)) or (high is not None and high < min(values))):
        raise bad_value(option, limits, f"limits that show some of the values, {min(values):.4g} to {max(values):.4g}")
    return low, high


def setting_on_x(results: Mapping[Key, History], x: str) -> str:
    """Return the keys' name of the setting that `x` spells; empty if `x` is none, such as the step."""
    measured = any(x in row for rows in results.values() for row in rows)
    name = x if measured else setting_name(results, x)
    return name if _is_setting(results, name) else ""


def _is_setting(results: Mapping[Key, History], name: str) -> bool:
    """Return True if the runs differ in this setting. Runs with budgets of `tokens` have curves over that column."""
    if name == "tokens" and any(name in row for rows in results.values() for row in rows):
        return False
    return any(name in dict(selectors(key)) for key in results)


def over_seconds(results: Mapping[Key, History], x: str) -> bool:
    """True if `x` means the simulated seconds, and not a setting or a column of that name."""
    return column_of(results.values(), x) == SECONDS and all(x not in dict(key.settings) for key in results)


def _is_of_network(arms: Arms, name: str, networks: Sequence[str]) -> bool:
    """True if runs on the same network have the same value of a setting."""
    return len({(network, arms.values(run, [name])) for run, network in enumerate(networks)}) == len({*networks})


def panel(
    results: Mapping[Key, History],
    column: str,
    x: str = "step",
    look: Look | None = None,
    only: Collection[int] | None = None,
    apart: Sequence[str] = (),
    outcomes: Callable[[str], Outcome] | None = None,
) -> Panel:
    """Plot a column against `x`: the step, another column, or a setting in which the runs differ.

    Runs that differ in the seed alone become one curve, their mean with a band. Against a setting the last values are
    plotted. A panel among several has `only` the runs of these numbers; the settings `apart` tell the panels apart.
    The panels of a figure share their `outcomes`.

    Raises:
        InputError: No run has such a column or setting.
    """
    if look is None:
        look = Look()
    over_setting = _is_setting(results, x)
    setting = x if over_setting else ""
    arms = arms_of(results, **look.settings, x=[x] if over_setting else [])
    if outcomes is None:
        outcomes = _outcomes_of(arms, look)
    y = outcomes(column)

    # Colours and dashes are given out over all runs, so that all panels have the same.
    named = replace(arms, names=[name for name in arms.names if name not in apart])
    curves, scheme = _curves(named, look, setting, _hidden_settings(results, arms))
    if only is not None:
        curves = _narrow_curves(curves, only)

    if over_setting:
        along = None
        points, ticks, wide = _over_setting(arms, curves, y, x, look)
    else:
        along = outcomes(x)
        points, ticks, wide = _over_column(arms, curves, y, along, look), (), ""

    series, counts = [], {}
    for name, runs in curves.items():
        histories = [arms.histories[run] for run in runs]
        counts[name] = _count(_one_run_a_seed(arms, runs, y, look, setting), points[name], y, along)
        label = name if scheme else f"{name} {counts[name]}".strip()
        curve = _series(label, points[name], y, along, look.band)
        if along:
            end = SECONDS if along.column == SECONDS else "step"
            curve = replace(curve, estimates=estimates_in(histories, y.column, end))
        series.append(curve)

    log = _wide_axes(series, along, y, wide) if look.log is None else look.log
    _check_log(log, ticks, x)
    if only is None:  # otherwise `panels` chooses the scale
        series = [_positive(curve, log) for curve in series]

    facets = _facet_names(arms, look, min(only) if only else 0)
    return Panel(
        xlabel=in_print(along.column if along else x),
        ylabel=y.name,
        series=series,
        logarithmic=log,
        ticks=ticks,
        units=_units(series, along, y),
        scheme=scheme,
        incomplete=_incomplete_curves(counts, facets) if scheme else [],  # without a scheme the labels have the counts
        over_setting=over_setting,
        far=_far_seeds(arms, curves, y, facets, setting),
    )


def _outcomes_of(arms: Arms, look: Look) -> Callable[[str], Outcome]:
    """Return `outcome` for these runs. It reads all their rows, so it does that only once for each column."""
    percent = look.percent if isinstance(look.percent, bool) else listed(look.percent)
    return cache(partial(outcome, arms.histories, percent=percent))


def _hidden_settings(keys: Collection[Key], arms: Arms) -> set[str]:
    """Return the settings that stay out of the curves' names: those that only follow from others."""
    hidden = set(arms.following)
    for key in keys:
        if not (key._alias and key.paths):
            hidden -= {name for name, _ in key.settings}
    return hidden


def _narrow_curves(curves: Mapping[str, list[int]], only: Collection[int]) -> dict[str, list[int]]:
    """Keep `only` these runs of each curve, and drop the curves that have none of them."""
    narrowed = {}
    for name, runs in curves.items():
        if kept := [run for run in runs if run in only]:
            narrowed[name] = kept
    return narrowed


def _wide_axes(series: Sequence[Series], x: Outcome | None, y: Outcome, wide: str) -> str:
    """Return the axes that a logarithmic scale suits. `wide` is "x" if it suits the values of a setting."""
    if x and x.column == SECONDS and end_far_apart(series):
        wide = "x"
    return wide + "y" if is_wide(y.column, series) else wide


def _check_log(log: str, ticks: Sequence[str | float], x: str) -> None:
    """Raise KnobError if an axis of names is to be logarithmic."""
    if "x" in log and any(isinstance(tick, str) for tick in ticks):
        raise bad_value("log", log, f"y or none, since the values of {x} are names")


def _units(series: Sequence[Series], x: Outcome | None, y: Outcome) -> tuple[Unit, Unit]:
    """Return the units of the x-axis and the y-axis."""
    xs = [*chain.from_iterable(curve.x for curve in series)]
    ys = [*chain.from_iterable(curve.y for curve in series)]
    return _unit(x, xs), _unit(y, ys)


def _incomplete_curves(counts: Mapping[str, str], facets: Sequence[str]) -> list[str]:
    """Name each curve that lacks runs, after its panel's row and column, and with its count."""
    texts = []
    for name, count in counts.items():
        if count:
            full_name = ", ".join(filter(None, [*facets, name]))
            texts.append(f"{full_name} {count}".strip())
    return texts


def _far_seeds(
    arms: Arms, curves: Mapping[str, list[int]], y: Outcome, facets: Sequence[str], setting: str
) -> list[FarInPanel]:
    """Return the seeds whose last value is far from the others': of each curve, or at each value of a setting."""
    found = []
    for name, runs in curves.items():
        means: dict[str, list[int]] = {}
        for run in runs:
            # The last values of unfinished runs are those of different steps.
            if arms.settings[run].get("state") != "unfinished":
                means.setdefault(named_value(setting, arms.settings[run].get(setting)), []).append(run)
        for point, some in means.items():
            value = arms.settings[some[0]].get(setting)
            if setting == SPECTRAL_GAP and isinstance(value, float):
                point = f"{setting} = {value:.3g}"
            if seed := y.far_seed(arms, some):
                where = ", ".join(filter(None, [*facets, name, point]))
                found.append(FarInPanel(where, seed, PERCENT if y.percent else PLAIN))
    return found


def _curves(arms: Arms, look: Look, x: str, hidden: set[str]) -> tuple[dict[str, list[int]], Scheme | None]:
    """Return the runs of each curve by its name, and the meaning of colours and dashes if the user gave them one."""
    hue, style, along = listed(look.hue), listed(look.style), [x] * bool(x)
    over = [name for name in (SEED, *listed(look.over)) if name not in (*hue, *style, x)]
    facets = [*listed(look.col), *listed(look.row)]
    further = arms.splitting([*hue, *style, *along, *facets], over)
    if facets and not hue and not style:  # labels that count diverged runs would differ between the panels
        hue, further = further, []

    def name_of(names: Sequence[str], values: Sequence[Any]) -> str:
        return ", ".join(filter(None, map(named_value, names, values)))

    if not hue and not style and not facets:
        # A setting that changes along a curve, as a tuned rate does with n, neither names nor splits it.
        said = [name for name in arms.names if name not in (*over, x, *hidden) and arms.decide(further, name)]
        names = [name for name in arms.names if name in said or name in further]
        groups = arms.groups(names)
        return _distinct([name_of(names, values) for values in groups], [*groups.values()]), None

    hue, style = (hue, further) if not style else ([*hue, *further], style)

    def entries(names: Sequence[str]) -> dict[tuple[Any, ...], str]:
        values = arms.ordered(names)
        texts = [value_text(one[0]) if len(names) == 1 else name_of(names, one) for one in values]
        texts = [text or unset(names[0]) for text in texts] if len(names) == 1 and len(texts) > 1 else texts
        return {one: text for text, one in _distinct(texts, values).items()}

    colours, dashes = entries(hue), entries(style)
    if len(dashes) > len(DASHES):
        wanted = f"at most {len(DASHES)} kinds of dashes, not {len(dashes)}: select runs, or give more settings to hue"
        raise bad_value("style", style, wanted)
    groups = arms.groups([*hue, *style])
    pairs = {(*one, *other): (colours[one], dashes[other]) for one in colours for other in dashes}
    drawn = [values for values in pairs if values in groups]
    curves = _distinct([name_of([*hue, *style], values) for values in drawn], drawn)
    titles = ", ".join(map(in_print, hue)), ", ".join(map(in_print, style))
    scheme = Scheme(titles, ([*colours.values()], [*dashes.values()]), {name: pairs[at] for name, at in curves.items()})
    return {name: groups[values] for name, values in curves.items()}, scheme


def _distinct(names: Sequence[str], values: Sequence[Any]) -> dict[str, Any]:
    """Return the values by their names. Among several an empty name is "default", and equal ones are numbered."""
    names = [name or "default" * (len(names) > 1) for name in names]
    numbered = [
        f"{name} #{names[: i + 1].count(name)}" if names.count(name) > 1 else name for i, name in enumerate(names)
    ]
    return dict(zip(numbered, values, strict=True))


def _one_run_a_seed(arms: Arms, runs: Sequence[int], y: Outcome, look: Look, setting: str) -> list[History]:
    """Return a run for each value in a curve's means. It is one that lacks its number, if the seed has such a run."""
    histories = []
    for at_point in arms.groups([setting]).values():
        for seed in _repetitions(arms, sorted({*at_point} & {*runs}), look):
            histories.append(min((arms.histories[run] for run in seed), key=lambda rows: y.of(rows) is not None))
    return histories


def _count(runs: Sequence[History], points: Points, y: Outcome, x: Outcome | None) -> str:
    """Say how many of a curve's runs count; empty if all do. Against a setting, `x` is None."""
    if all(map(diverged, runs)):
        return "(diverged)"
    if x is not None:
        return with_count("", runs, points)
    used = sum(y.of(rows) is not None for rows in runs)
    return "" if used == len(runs) else f"({used} of {len(runs)})"


def _repetitions(arms: Arms, runs: Sequence[int], look: Look) -> list[list[int]]:
    """Group the runs of a mean into those that its band counts as one: the runs of a seed."""
    over = listed(look.over)
    describes_nodes = NODE in over and look.band in ("range", "std")
    if not over or describes_nodes:
        return [[run] for run in runs]
    return [*arms.by_seed(runs, [SEED, *over]).values()]


def _within_seeds(points: Points, sizes: Sequence[int]) -> Points:
    """Average the values of each seed. They stand together at each point, and `sizes` counts them."""
    spans = [*pairwise(accumulate(sizes, initial=0))]
    return [(at, [mean_within_seed(values[start:end]) for start, end in spans]) for at, values in points]


def _over_column(arms: Arms, curves: Mapping[str, list[int]], y: Outcome, x: Outcome, look: Look) -> dict[str, Points]:
    """Return each curve's points: the measurements that all its runs have, at the mean of their x."""
    if x.target or y.target:
        raise InputError(f"got a target against {x.asked!r}; expected it on the y-axis, against a setting such as n")
    check_columns(arms.histories, [x.column])
    if lacking := sum(all(number_in(row.get(x.column)) is None for row in rows) for rows in arms.histories if rows):
        runs = len(arms.histories)
        warnings.warn(f"x: got {x.column!r}, which {lacking} of {runs} runs lack; step shows all", stacklevel=2)
    found = {}
    for name, numbers in curves.items():
        seeds = [[arms.histories[run] for run in runs] for runs in _repetitions(arms, numbers, look)]
        seeds = [runs for runs in seeds if all(rows and not diverged(rows) for rows in runs)]
        ended, sizes = [*chain(*seeds)], [*map(len, seeds)]
        if x.column == SECONDS:
            found[name] = _within_seeds(at_common_seconds(ended, y.column), sizes)
            continue
        measured = [_measured(rows, y, x) for rows in ended]
        found[name] = _within_seeds(at_common_steps(measured, y.column, x.column), sizes)
        if len({rows[-1]["step"] for rows in measured if rows}) > 1 and len(found[name]) < max(map(len, measured)):
            warnings.warn("the runs of a curve differ in length; their mean has only the common steps", stacklevel=2)
    return found


def _measured(rows: History, y: Outcome, x: Outcome) -> History:
    return [row for row in rows if y.column in row and number_in(row.get(x.column)) is not None]


def _over_setting(
    arms: Arms, curves: Mapping[str, list[int]], y: Outcome, x: str, look: Look
) -> tuple[dict[str, Points], Sequence[str | float], str]:
    """Return each curve's last values over a setting, the ticks, and "x" if a logarithmic axis suits them."""
    values = [value for (value,) in arms.ordered([x]) if value is not None]
    numbers = [found for value in values if (found := number_in(value)) is not None]
    if named := len(numbers) < len(values):
        numbers = [float(i) for i in range(len(values))]
    points: dict[str, Points] = {}
    for name, runs in curves.items():
        points[name] = []
        for at, value in zip(numbers, values, strict=True):
            seeds = _repetitions(arms, [run for run in runs if arms.values(run, [x]) == (value,)], look)
            points[name].append((at, [mean_within_seed([y.of(arms.histories[run]) for run in some]) for some in seeds]))
    if x == SPECTRAL_GAP:  # each curve has its own gaps, whose many digits make no ticks
        # The last bits only tell graphs with one gap apart. The axis must not zoom in on them.
        points = {name: [(round(gap, 14), found) for gap, found in own if found] for name, own in points.items()}
        return points, (), "x" if min(numbers) > 0 else ""
    ticks: Sequence[str | float] = [*map(as_typed, values)] if named else numbers * (len(values) <= MOST_TICKS)
    return points, ticks, "x" * (not named and bool(numbers) and 0 < 10 * min(numbers) <= max(numbers))


def _series(label: str, points: Points, y: Outcome, x: Outcome | None, band: str | None) -> Series:
    """Return the means with their band, in per cent on the axes that ask for it."""
    factor, along = 100 if y.percent else 1, 100 if x and x.percent else 1
    scaled = [(along * at, [None if value is None else factor * value for value in values]) for at, values in points]
    return mean_curve(label, scaled, band, Quantity(least=factor * y.quantity.least, most=factor * y.quantity.most))


def _positive(curve: Series, log: str) -> Series:
    """Leave a gap at each point that a logarithmic axis cannot show."""
    shown = _on_axes(curve.x, curve.y, log)
    lo, hi = (
        ends and [None if y is None else end for y, end in zip(shown, ends, strict=True)]
        for ends in (curve.lo, curve.hi)
    )
    runs = tuple(_on_axes(curve.x, run, log) for run in curve.runs)
    if "y" in log:
        shown, runs = _capped(shown), tuple(map(_capped, runs))
        if lo and hi:
            lo, hi = _capped(lo), _capped(hi)
    return replace(curve, y=shown, lo=lo, hi=hi, runs=runs)


def _capped(values: Sequence[float | None]) -> list[float | None]:
    return [None if value is None else min(value, HIGHEST) for value in values]


def _on_axes(xs: Sequence[float], ys: Sequence[float | None], log: str) -> list[float | None]:
    return [
        None if y is None or ("y" in log and y <= 0) or ("x" in log and x <= 0) else y
        for x, y in zip(xs, ys, strict=True)
    ]


def _unit(quantity: Outcome | None, values: Sequence[float | None]) -> Unit:
    """Return the unit of an axis. Shares are in per cent already; bytes stay bytes, for those who set limits."""
    if quantity is None:
        return PLAIN
    if quantity.percent:
        return replace(PERCENT, size=1.0)
    return bytes_unit(values) if quantity.quantity.unit == "bytes" else PLAIN
