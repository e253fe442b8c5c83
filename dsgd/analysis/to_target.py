"""The steps, bytes and simulated seconds that many runs need to reach a target."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from dsgd.analysis.arms import check_one_setting, no_run_with, selection
from dsgd.analysis.keys import Key
from dsgd.analysis.outcomes import column_of
from dsgd.analysis.tabulation import Layout, table
from dsgd.diagnosis import Symptom
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError
from dsgd.reports.paper_table import PaperTable, plain_table
from dsgd.targets import Arrival, Median, Target, check_measured, median_of

if TYPE_CHECKING:
    from dsgd.analysis.arms import Networks
    from dsgd.analysis.histories import History

NEXT = ("arrivals.tabulate()",)


class Arrivals(Mapping[Key, Arrival]):
    """Each run's arrival at a target, as `Results.to_target` returns it. Printed, it is a table over seeds.

    Args:
        runs: The histories by their keys.
        target: The target.
        networks: Returns the name of each run's network.
        symptoms: Returns each run's signs of failed training, which tables mark.
    """

    _symptoms: Callable[[], Mapping[Key, list[Symptom]]] = dict  # a pickle may have none

    def __init__(
        self,
        runs: Mapping[Key, History],
        target: Target,
        networks: Networks = dict,
        symptoms: Callable[[], Mapping[Key, list[Symptom]]] = dict,
    ) -> None:
        self._runs, self.target, self._networks = runs, target, networks
        self._symptoms = symptoms

    def __getitem__(self, key: Key) -> Arrival:
        return self.target.arrival(self._runs[key])

    def __iter__(self) -> Iterator[Key]:
        return iter(self._runs)

    def __len__(self) -> int:
        return len(self._runs)

    def median(self, cost: str = "steps", /, **settings: Any) -> Median:
        """Return the median of "steps", "bytes" or "seconds" over the runs with these settings, with its interval.

        Raises:
            InputError: There is no such run, the runs differ in more than the seed, or one has not measured the cost.
        """
        wanted = selection(self._runs, settings)
        keys = [key for key in self._runs if key.fits(wanted)]
        if not keys:
            raise InputError(no_run_with(self._runs, settings))
        check_one_setting(keys, "select one value of {0}, or use tabulate(over={0!r})")
        runs = [self._runs[key] for key in keys]
        check_measured(runs, column := column_of(runs, cost))
        if found := median_of([self.target.arrival(rows).cost(column) for rows in runs]):
            return found
        raise InputError(f"got runs without {column} or {self.target.column}; expected both in all, or select others")

    def tabulate(self, *costs: str, **layout: Any) -> PaperTable:
        """Return the medians as a table for a paper; by default of steps, bytes and, with a network, seconds.

        The keywords are those of `Results.tabulate`, such as `rows` and `columns`.
        """
        options = Layout(**layout, target=str(self.target))
        return table(self._runs, costs, options, self._networks, symptoms=self._symptoms())

    def __str__(self) -> str:
        return str(self.tabulate())

    def __repr__(self) -> str:
        return self._overview()._text(calls=NEXT)

    def _repr_html_(self) -> str:
        return self._overview()._html(calls=NEXT)

    def _overview(self) -> PaperTable:
        """Return the medians, with marks in place of warnings, or the reason why there are none."""
        try:
            with filtered_warnings("ignore"):
                return self.tabulate()._shortened()
        except (OSError, ValueError) as error:
            return plain_table([str(self.target)], [], [str(error)])
