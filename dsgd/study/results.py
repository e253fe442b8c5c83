"""The measurements of many runs, by the settings in which they differ: select runs, pair them over seeds, compare.

>>> runs = grid(lambda method, seed: [{"step": 9, "loss": seed + len(method)}], method=["sgd", "adam"], seed=[1, 2])
>>> found = Results(runs)
>>> found.final("loss", method="adam").minus(found.final("loss", method="sgd")).sample.values
(1.0, 1.0)
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product, zip_longest
from pathlib import Path
from statistics import fmean, median
from typing import TYPE_CHECKING, Any, TypeVar

from dsgd.errors import InputError
from dsgd.reports.figures import Figure
from dsgd.reports.pages import Table
from dsgd.reports.plots import Series, curves
from dsgd.statistics import mean_interval
from dsgd.study.histories import History, Sample, band, cell, mean, one_a_seed, power, sample
from dsgd.study.keys import Key as Key

if TYPE_CHECKING:
    import pandas as pd  # type: ignore[import-untyped]  # its types are another package
    from matplotlib.figure import Figure as Drawing

    from dsgd.training.engine.loop import Result
    from dsgd.training.run import Run

Made = TypeVar("Made")


def grid(make: Callable[..., Made], **values: Sequence[Any]) -> dict[Key, Made]:
    """Call a function with every combination of values, for example to describe the runs of a sweep.

    Args:
        make: A function whose arguments have the names of the `values`, such as one that returns a `dsgd.Run`.
        values: The values of each argument.

    Returns:
        The results by the `Key` of their combination, in order; the last argument changes fastest.

    >>> import dsgd
    >>> runs = grid(lambda n, seed: dsgd.Run(n=n, seed=seed), n=[8, 16], seed=[0, 1])
    >>> print(*runs, sep=", ")
    n=8 seed=0, n=8 seed=1, n=16 seed=0, n=16 seed=1
    """
    keys = [Key(**dict(zip(values, combination, strict=True))) for combination in product(*values.values())]
    return {key: make(**dict(key.settings)) for key in keys}


def parts(**grids: Mapping[Key, Made]) -> dict[Key, Made]:
    """Join the grids of a study whose parts differ in other settings. The keys get the part's name as `part`.

    >>> print(*parts(tuning=grid(dict, lr=[0.1, 0.3]), verdict=grid(dict, seed=[7])), sep=", ")
    part=tuning lr=0.1, part=tuning lr=0.3, part=verdict seed=7
    """
    return {Key(part=name, **dict(key.settings)): made for name, found in grids.items() for key, made in found.items()}


@dataclass(frozen=True)
class Measured:
    """One value for each run, such as its last accuracy.

    Args:
        values: The values by the settings that still differ, most often the seed alone. None if one is unavailable.
    """

    values: Mapping[Key, float | None]

    @property
    def sample(self) -> Sample:
        """Return the values for intervals and claims."""
        return one_a_seed(list(self.values.values()))

    def by_seed(self, of_seed: Callable[[Sequence[float]], float] = fmean) -> Sample:
        """Return one value a seed for intervals and claims, where a seed has several runs: by default their mean."""
        return sample(self._by("seed").values(), of_seed)

    @property
    def available(self) -> list[float]:
        """Return the values without those that were unavailable."""
        return [value for value in self.values.values() if value is not None]

    @property
    def mean(self) -> float | None:
        """Return the mean of the available values; None if there are none."""
        return fmean(self.available) if self.available else None

    @property
    def median(self) -> float | None:
        """Return the median of the available values; None if there are none."""
        return median(self.available) if self.available else None

    def reduce(self, setting: str, of: Callable[[Sequence[float]], float] = fmean) -> Measured:
        """Reduce the available values over a setting such as the step, by default to their mean; None without any."""
        lines = {key: [y for y in line.values() if y is not None] for key, line in self._along(setting).items()}
        return Measured({key: of(values) if values else None for key, values in lines.items()})

    def best(self, setting: str) -> Any:
        """Return the value of a setting, such as a learning rate, with the highest mean; of equal ones the first.

        Raises:
            InputError: No value is available.
        """
        means = {at: found for at, values in self._by(setting).items() if (found := mean(values)) is not None}
        if not means:
            raise InputError(f"{setting}: got no run with a value; expected at least one to choose the best")
        return max(means, key=means.__getitem__)

    def power(self, setting: str) -> Measured:
        """Return the slopes in log-log scale over a setting such as a learning rate, by the settings that are left."""
        return Measured({key: power([*line], [*line.values()]) for key, line in self._along(setting).items()})

    def band(self, label: str, setting: str) -> Series:
        """Return a curve over a setting: the median at each of its values, with a band from minimum to maximum."""
        found = self._by(setting)
        return band(label, [*found], [*zip_longest(*found.values())])

    def points(self, label: str, x: Measured) -> Series:
        """Return a point for each run over another measurement of it, without the runs in which one is unavailable."""
        pairs = [values for values in _aligned([x, self]).values() if values]
        return Series(label, [at for at, _ in pairs], [value for _, value in pairs])

    def map(self, of: Callable[[float], float | None]) -> Measured:
        """Apply a function such as `math.log` to each available value."""
        return Measured({key: None if value is None else of(value) for key, value in self.values.items()})

    @property
    def percent(self) -> Measured:
        """Return shares in percent, and differences of shares in percentage points."""
        return self.map(lambda share: 100 * share)

    def minus(self, other: Measured | float) -> Measured:
        """Subtract a number, or the values of the runs with the same settings."""
        return self._paired(other, lambda one, two: one - two)

    def over(self, other: Measured | float) -> Measured:
        """Divide by a number, or by the values of the runs with the same settings; None if the divisor is 0."""
        return self._paired(other, lambda one, two: one / two if two else None)

    @staticmethod
    def across(several: Iterable[Measured], of: Callable[[Sequence[float]], float | None]) -> Measured:
        """Reduce several measurements to one, such as the largest: a value for all runs with the same settings.

        Args:
            several: The measurements, whose runs have the same settings.
            of: Reduces their values, for example `max`. The result is None if one of them is unavailable.

        Raises:
            InputError: The settings differ.
        """
        return Measured({key: of(values) if values else None for key, values in _aligned([*several]).items()})

    def _by(self, setting: str) -> dict[Any, list[float | None]]:
        """Return the values that share a value of the setting."""
        found: dict[Any, list[float | None]] = {}
        for key, value in self.values.items():
            found.setdefault(key[setting], []).append(value)
        return found

    def _along(self, setting: str) -> dict[Key, dict[Any, float | None]]:
        """Return the values over a setting, by the settings that are left."""
        lines: dict[Key, dict[Any, float | None]] = {}
        for key, value in self.values.items():
            lines.setdefault(key.without([setting]), {})[key[setting]] = value
        return lines

    def _paired(self, other: Measured | float, of: Callable[[float, float], float | None]) -> Measured:
        if isinstance(other, Measured):
            return Measured.across([self, other], lambda pair: of(*pair))
        return self.map(lambda value: of(value, other))

    def __str__(self) -> str:
        """Format the mean with its 95 % interval."""
        return cell(list(self.values.values()), digits=3)


def _aligned(several: Sequence[Measured]) -> dict[Key, list[float] | None]:
    """Return the values of each run in all measurements, or None if one is unavailable."""
    first, *others = (one.values for one in several)
    for other in others:
        if first.keys() != other.keys():
            alone = next(iter(first.keys() ^ other.keys()))
            raise InputError(f"got runs that have no partner, first {alone}; expected the same settings on all sides")
    rows = {key: [values[key] for values in (first, *others)] for key in first}
    return {key: None if None in row else [value for value in row if value is not None] for key, row in rows.items()}


class Results(Mapping[Key, History]):
    """The measurements of runs: a mapping from keys to histories, which have one dict for each measurement.

    Args:
        histories: The histories by their keys.
        recorded: The folder of each run, for `result`, with the run itself if the folder does not describe it.
    """

    def __init__(
        self, histories: Mapping[Key, History], recorded: Mapping[Key, tuple[Path, Run | None]] | None = None
    ) -> None:
        self._histories, self._recorded = dict(histories), recorded or {}

    def __getitem__(self, key: Key) -> History:
        return self._histories[key]

    def __iter__(self) -> Iterator[Key]:
        return iter(self._histories)

    def __len__(self) -> int:
        return len(self._histories)

    def select(self, **settings: Any) -> Results:
        """Return the runs with these settings.

        Raises:
            InputError: There are none.
        """
        found = {key: history for key, history in self.items() if key.fits(settings)}
        if not found:
            raise InputError(f"got no run with {Key(**settings)}; expected settings of one of {len(self)} runs")
        return Results(found, self._recorded)

    def after_start(self) -> Results:
        """Return the runs without their measurements at step 0, where nothing is trained yet."""
        return Results({key: [row for row in rows if row["step"] > 0] for key, rows in self.items()}, self._recorded)

    def result(self, **settings: Any) -> Result:
        """Return the result of the run with these settings, as `dsgd.train` returns it.

        `found.result(graph="ring", seed=0).model()` is the trained model.

        Raises:
            InputError: There is no such run, or there are several, or they have no folders.
        """
        from dsgd.recording.into_folder import result_in

        first, *others = self.select(**settings)
        if others:
            raise InputError(f"got settings of {1 + len(others)} runs; expected those of one, such as {first}")
        if first not in self._recorded:
            raise InputError("got runs without folders; expected those of dsgd.sweep or dsgd.load_runs")
        return result_in(*self._recorded[first])

    def values_of(self, name: str) -> list[Any]:
        """Return the values that a setting has, in the order of the runs."""
        return list(dict.fromkeys(key[name] for key in self))

    def groups(self, *names: str) -> dict[tuple[Any, ...], Results]:
        """Return the runs by the values of these settings, in the order of the runs."""
        found: dict[tuple[Any, ...], dict[Key, History]] = {}
        for key, history in self.items():
            found.setdefault(tuple(key[name] for name in names), {})[key] = history
        return {values: Results(runs, self._recorded) for values, runs in found.items()}

    def measure(self, of: Callable[[History], float | None], **settings: Any) -> Measured:
        """Reduce each run to one value.

        Args:
            of: Returns the value of a run's history.
            settings: Use only the runs with these settings.
        """
        return Measured({key.without([*settings]): of(rows) for key, rows in self.select(**settings).items()})

    def final(self, column: str, **settings: Any) -> Measured:
        """Return the last value of a column in each run, of those with these settings."""
        return self.measure(partial(_last, column), **settings)

    def final_or(self, diverged: float, column: str, **settings: Any) -> Measured:
        """Return the same as `final`, but a fixed value for runs that diverged, such as the accuracy of chance."""
        return self.measure(lambda rows: diverged if "diverged" in rows[-1] else _last(column, rows), **settings)

    def means(self, *columns: str) -> list[float | None]:
        """Return the mean of each column's last values, for a row of a table; None if no run has one."""
        return [self.final(column).mean for column in columns]

    def medians(self, *columns: str) -> list[float | None]:
        """Return the median of each column's last values, for a row of a table; None if no run has one."""
        return [self.final(column).median for column in columns]

    def course(self, column: str, **settings: Any) -> Measured:
        """Return all values of a column in the runs with these settings; `step` becomes one of their settings."""
        values: dict[Key, float | None] = {}
        for key, rows in self.select(**settings).items():
            left = dict(key.without([*settings]).settings)
            values |= {Key(**left, step=row["step"]): row[column] for row in rows if column in row}
        return Measured(values)

    def table(self) -> pd.DataFrame:
        """Return the last measurements as a pandas table, one run a row, with its settings."""
        import pandas as pd

        return pd.DataFrame([{**dict(key.settings), **rows[-1]} for key, rows in self.items()])

    def summary(self, title: str, by: str, columns: Sequence[str], digits: int = 3) -> Table:
        """Return a table of means with their 95 % intervals, for a report.

        Args:
            title: The table's title.
            by: The setting whose values are the rows.
            columns: The names of the measurements.
            digits: The digits after the point.
        """
        rows = [
            (str(value), *(cell(list(self.final(name, **{by: value}).values.values()), digits) for name in columns))
            for value in self.values_of(by)
        ]
        return Table(title, (by, *columns), rows, "Means over seeds, with 95 % intervals.")

    def curves(self, title: str, by: str, column: str, xlabel: str = "step") -> Figure:
        """Return a figure of a column over the steps: the mean with its 95 % interval for each value of `by`."""
        series = [_mean_curve(str(value), self.select(**{by: value}), column) for value in self.values_of(by)]
        return curves(title, series, xlabel, column, "Means over seeds, with 95 % intervals.")

    def plot(
        self,
        *columns: str,
        x: str = "step",
        out: str | Path | None = None,
        width: float = 3.25,
        height: float | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Drawing:
        """Plot columns side by side, for a paper. Runs that differ in the seed alone become a mean and its interval.

        >>> found.plot("consensus_distance", "test_accuracy_mean_model", out="graphs.pdf", width=6.75)  # doctest: +SKIP

        Args:
            *columns: The columns, one panel each; by default the mean model's test accuracy.
            x: The horizontal axis: the step, another column such as `bytes_sent`, or a setting such as `n`.
            out: A PDF, SVG or PNG file to write.
            width: Inches of the whole figure. Many venues have columns of 3.25 inches, and 6.75 for both.
            height: Inches; by default it follows from the width.
            labels: Other texts for labels, such as `{"ring": "Ring"}`.

        Returns:
            The matplotlib figure, whose labels and axes can be changed.

        Raises:
            InputError: No run has the column or setting, or `out` has another ending.
        """
        from dsgd.reports.paper import drawn, save
        from dsgd.study.panels import main_column, panel

        drawing = drawn([panel(self, name, x) for name in columns or [main_column(self)]], width, height, labels)
        if out is not None:
            save(drawing, Path(out))
        return drawing

    def latex(self, *columns: str) -> str:
        """Return the last values as a LaTeX table for the package booktabs: means with 95 % intervals over seeds."""
        from dsgd.reports.paper import latex
        from dsgd.study.panels import main_column, table

        return latex(table(self, columns or [main_column(self)]))


def _last(column: str, rows: History) -> float | None:
    return next((row[column] for row in reversed(rows) if column in row), None)


def _mean_curve(label: str, runs: Results, column: str) -> Series:
    points: dict[int, list[float]] = {}
    for row in (row for rows in runs.values() for row in rows):
        if (value := row.get(column)) is not None:
            points.setdefault(row["step"], []).append(value)
    means = {step: mean_interval(values) for step, values in sorted(points.items())}
    y, lo, hi = ([getattr(one, part) for one in means.values()] for part in ("estimate", "lo", "hi"))
    return Series(label, list(means), y, lo, hi)
