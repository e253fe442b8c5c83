"""One value for each run: pair such values by their settings, and reduce them over seeds or another setting."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import zip_longest
from statistics import fmean, median
from typing import Any

from dsgd.analysis.arms import check_one_setting, seeds_of_keys, value_text
from dsgd.analysis.histories import Sample, band, mean, one_a_seed, power, sample
from dsgd.analysis.keys import Key, setting_name
from dsgd.errors import InputError
from dsgd.reports.paper_table import PaperTable, plain_table
from dsgd.reports.plots import Series
from dsgd.result_columns import Quantity, number_in
from dsgd.statistics import Interval, mean_over_seeds, shown
from dsgd.targets import clipped

SELECT = "select one value of {0}, or average within each seed by .reduce({0!r})"
NEXT = ("print(measured)", "measured.values")
SMALL = 0.01  # below it, three decimals would show one digit at most


@dataclass(frozen=True)
class Measured:
    """One value per run, as `Results.final` returns it, for means and paired comparisons.

    Printing it shows the mean over seeds with Student's 95 % confidence interval, clipped to the metric's range. Runs
    that differ in other settings get a line each.

    Attributes:
        values: Each run's value, by the `Key` of the settings that still differ, usually the seed. An unavailable value
            is None.

    >>> import dsgd
    >>> run = dsgd.Run(n=8, batch_size=8, steps=2)
    >>> results = dsgd.sweep(run, topology=["ring", "complete"], seed=range(2), out="runs/graphs")
    >>> ring = results.final("consensus_distance", topology="ring")
    >>> complete = results.final("consensus_distance", topology="complete")
    >>> ring.minus(complete).mean > 0  # paired by seed
    True
    """

    values: Mapping[Key, float | None]
    quantity: Quantity = field(default=Quantity(), compare=False, repr=False)

    @property
    def sample(self) -> Sample:
        """Return the values for intervals and claims. Raise InputError if the runs differ in more than the seed."""
        check_one_setting(self.values, SELECT)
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
        """Return the mean over seeds of the available values; None if there are none.

        Raises:
            InputError: The runs differ in more than the seed. Select some, or average within each seed by `reduce`.
        """
        check_one_setting(self.values, SELECT)
        return mean(self.values.values())

    @property
    def median(self) -> float | None:
        """Return the median over seeds, under the rules of `mean`."""
        check_one_setting(self.values, SELECT)
        return median(self.available) if self.available else None

    def reduce(self, setting: str, of: Callable[[Sequence[float]], float] = fmean) -> Measured:
        """Return the available values reduced over a setting, within each seed. A seed without any gets None.

        Args:
            setting: A swept setting, or the step.
            of: Reduces the values, by default to their mean.
        """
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
        scaled = Quantity(least=100 * self.quantity.least, most=100 * self.quantity.most)
        return replace(self.map(lambda share: 100 * share), quantity=scaled)

    def minus(self, other: Measured | float) -> Measured:
        """Return the paired differences between these values and `other`.

        Args:
            other: A number, or the values of other runs. Runs are paired by their remaining settings, usually the seed.

        Raises:
            InputError: A run has no partner.
        """
        return self._paired(other, lambda one, two: one - two)

    def over(self, other: Measured | float) -> Measured:
        """Return the paired ratios of these values to `other`. A ratio is None if its divisor is 0.

        Args:
            other: A number, or the values of other runs, which are paired as in `minus`.
        """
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
        setting = setting_name(self.values, setting)
        left = {key: key.without([setting]) for key in self.values}
        # A rate that was tuned for each value of the setting must not give each value a line of its own.
        if len({one.chosen() for one in left.values()}) < len({*left.values()}):
            left = {key: one.chosen() for key, one in left.items()}
        lines: dict[Key, dict[Any, float | None]] = {}
        for key, value in self.values.items():
            lines.setdefault(left[key], {})[key[setting]] = value
        return lines

    def _paired(self, other: Measured | float, of: Callable[[float, float], float | None]) -> Measured:
        if isinstance(other, Measured):
            return Measured.across([self, other], lambda pair: of(*pair))
        return self.map(lambda value: of(value, other))

    def cell(self) -> str:
        """Format the mean for a study's report: as `str` does, but with the bootstrap's interval from 20 runs on."""
        check_one_setting(self.values, SELECT)
        return shown(self._interval("study"), 3)

    def __str__(self) -> str:
        if any(number_in(value) is None for value in self.available):  # such as texts or lists
            return "\n".join(f"{key}: {value}" for key, value in self.values.items())
        if len(self._by_setting()) > 1:
            return str(self._overview()).rstrip()
        count = len(self.available)
        return self._mean_text() + (f" ({count} of {len(self.values)})" if 0 < count < len(self.values) else "")

    def _mean_text(self) -> str:
        """Format the mean with Student's 95 % interval: with three decimals, or three digits if all are small."""
        found = self._interval("ci")
        numbers = [number for number in (found.estimate, found.lo, found.hi) if number is not None]
        if not 0 < max(map(abs, numbers), default=0) < SMALL:
            return shown(found, 3)
        limits = "" if found.lo is None else f" [{found.lo:.3g}, {found.hi:.3g}]"
        return f"{found.estimate:.3g}{limits}"

    def __repr__(self) -> str:
        return self._overview()._shortened()._text(calls=NEXT)

    def _repr_html_(self) -> str:
        return self._overview()._shortened()._html(calls=NEXT)

    def _by_setting(self) -> dict[Key, dict[Key, float | None]]:
        """Group the values of the runs that differ only in the seed."""
        seeds = seeds_of_keys(self.values)
        groups: dict[Key, dict[Key, float | None]] = {}
        for key, value in self.values.items():
            groups.setdefault(key.without(seeds), {})[key] = value
        return groups

    def _overview(self) -> PaperTable:
        """Return the mean over seeds for each combination of the other settings."""
        groups = self._by_setting()
        names = dict.fromkeys(name for key in groups for name, _ in key.shown)
        rows = []
        for key, values in groups.items():
            seeds = replace(self, values={run: number_in(value) for run, value in values.items()})
            count = len(seeds.available)
            runs = str(count) if count == len(values) else f"{count} of {len(values)}"
            settings = [value_text(dict(key.shown).get(name)) for name in names]
            rows.append([*settings, runs, seeds._mean_text() if count else None])
        return plain_table([*names, "runs", "mean [95 % confidence interval]"], rows)

    def _interval(self, method: str) -> Interval:
        found = mean_over_seeds(self.values.values(), method).interval
        return replace(found, lo=clipped(found.lo, self.quantity), hi=clipped(found.hi, self.quantity))


def _aligned(several: Sequence[Measured]) -> dict[Key, list[float] | None]:
    """Return the values of each run in all measurements, or None if one is unavailable."""
    first, *others = (one.values for one in several)
    if any(first.keys() != other.keys() for other in others):
        first, *others = (_by_chosen_settings(one.values) for one in several)
    for other in others:
        if first.keys() != other.keys():
            alone = next(iter(first.keys() ^ other.keys()))
            raise InputError(f"got runs that have no partner, first {alone}; expected the same settings on all sides")
    rows = {key: [values[key] for values in (first, *others)] for key in first}
    return {key: None if None in row else [value for value in row if value is not None] for key, row in rows.items()}


def _by_chosen_settings(values: Mapping[Key, float | None]) -> Mapping[Key, float | None]:
    """Return the values by keys that pair across arms: without tuned rates, and parameters of parts that differ."""
    found = {key.chosen(): value for key, value in values.items()}
    return found if len(found) == len(values) else values
