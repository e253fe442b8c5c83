"""The result of `dsgd.tune`: the runs with the best values, and the score of every trial."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

from dsgd._imports import import_pandas
from dsgd.analysis.keys import Key, labels_of
from dsgd.analysis.names import with_names
from dsgd.errors import InputError
from dsgd.reports.display import element
from dsgd.reports.paper_table import plain_table
from dsgd.sweeps.criteria import Criterion
from dsgd.sweeps.results.results import grid
from dsgd.sweeps.search import Search
from dsgd.sweeps.tuning import RATES, Choice
from dsgd.sweeps.tuning_job import (
    TuningJob,
    format_scores,
    format_values,
    pooled_settings,
    score_texts,
    trials_note,
)
from dsgd.training.run import Run

if TYPE_CHECKING:
    import pandas as pd  # type: ignore[import-untyped]  # its types are another package


@dataclass(frozen=True)
class Tried:
    """All trials of a tuning: the choice of each line, all arms, and a note to print below the scores."""

    search: Search
    choices: Mapping[Key, Choice]
    arms: Sequence[Key]
    note: str = ""


class Tuned(Mapping[Key, Run]):
    """The result of `dsgd.tune`: a mapping from keys to the runs with the best values.

    Pass it to `dsgd.sweep` or `dsgd.equivalence`. Printing it shows the score of every trial.

    Attributes:
        column: The name of the score. A `test_*` column was evaluated on the validation set.

    >>> import dsgd
    >>> tuned = dsgd.tune(topology="ring", n=4, batch_size=32, steps=10, lr=[0.25, 0.5, 1])
    >>> tuned.rate()
    0.5
    >>> scores = tuned.to_dataframe()  # doctest: +SKIP
    """

    _setting = "lr"  # for a pickle that lacks it
    _out = "runs/tuned"  # the folder that it suggests for the final runs

    def __init__(
        self, runs: Mapping[Key, Run], choices: Mapping[Key, Choice], column: str, sign: int, setting: str = "lr"
    ) -> None:
        """Keep the outcome of a tuning.

        Args:
            runs: The runs by their keys, on all training examples.
            choices: The tuning of each arm, by the key of its settings. Its scores are negated if lower is better.
            column: The name of the score.
            sign: 1 if higher values of the column are better, else -1.
            setting: The name of the tuned setting.
        """
        self._runs, self.choices, self.column, self._sign = dict(runs), dict(choices), column, sign
        self._setting = setting

    def __getitem__(self, key: Key) -> Run:
        return self._runs[key]

    def __iter__(self) -> Iterator[Key]:
        return iter(self._runs)

    def __len__(self) -> int:
        return len(self._runs)

    @cached_property
    def _tried(self) -> Tried:
        """Return the trials that the constructor's arguments show. `dsgd.tune` replaces them."""
        return Tried(Search([self._setting]), self.choices, [*self.choices])

    def best(self, **arm: Any) -> dict[str, float]:
        """Return one arm's best value of each searched setting that it has.

        Args:
            arm: The settings that select the arm, such as `run="ours"`. A single arm needs none.

        Raises:
            InputError: The settings match no arm, or several.
        """
        tried = self._tried
        line = tried.search.best_lines(tried.choices).get(self._arm(arm))
        return {} if line is None else tried.search.best_values(line, tried.choices[line])

    def _arm(self, settings: Mapping[str, Any]) -> Key:
        found = [key for key in with_names(dict.fromkeys(self._tried.arms)) if key.fits(settings)]
        if len(found) != 1:
            arms = "; ".join(map(str, self._tried.arms))
            raise InputError(f"got {Key(**settings) if settings else 'no settings'}; expected one of: {arms}")
        return found[0]

    def _trials(self, **arm: Any) -> int:
        choices = self._tried.choices
        return self._tried.search.trials(choices, choices)[self._arm(arm)]

    def rate(self, **arm: Any) -> float:
        """Return one arm's best learning rate, or else its best value of the first setting that `search` named.

        Args:
            arm: The settings that select the arm, such as `topology="ring"`. A single arm needs none.

        Raises:
            InputError: The settings match no arm, or several.
        """
        values = self.best(**arm)
        if self._setting not in values:
            raise InputError(f"got {Key(**arm)}, which has no {self._setting}; expected an arm that has it")
        return values[self._setting]

    def to_dataframe(self) -> pd.DataFrame:
        """Return a pandas DataFrame with a row for each trial.

        Its columns are the arm's settings, the tuned settings, the mean validation `score`, `failed` and `chosen`.
        """
        search, choices = self._tried.search, self._tried.choices
        best_lines = search.best_lines(choices).values()
        rows = []
        for line, choice in with_names(choices).items():
            for value, mean in choice.means.items():
                failed = value in choice.failed
                outcome = {"score": math.nan if failed else self._sign * mean, "failed": failed}
                outcome["chosen"] = line in best_lines and value == choice.best
                rows.append(labels_of(line) | {search.setting_of(line): value} | outcome)
        return import_pandas().DataFrame(rows)

    def _repr_html_(self) -> str:
        if len(self._tried.search.names) > 1 or len(self.choices) < len(self._tried.arms):
            return element("pre", repr(self))
        values = sorted({value for choice in self.choices.values() for value in choice.means})
        rows = []
        for arm, choice in with_names(self.choices).items():
            scores = score_texts(choice, self._sign)
            rows.append(
                [*map(str, labels_of(arm).values()), f"{choice.rate:g}", *(scores.get(one, "") for one in values)]
            )
        heads = [*next(iter(self.choices)).keys(), f"best {self._setting}", *(f"{value:g}" for value in values)]
        seed = 1 + max(run.seed for run in self.values())
        calls = [f"dsgd.sweep(tuned, seed=range({seed}, {seed + 3}), out={self._out!r})", "tuned.to_dataframe()"]
        title = f"{self.column.replace('test_', 'validation_', 1)} by {self._setting}"
        return plain_table(heads, rows, [self._tried.note])._html(title, calls)

    def __repr__(self) -> str:
        tried = self._tried
        is_held_out = "test_" in self.column or "validation_" in self.column
        examples = " on held-out examples" if is_held_out else ""
        settings = ["learning rate" if name in RATES else name for name in tried.search.names]
        text = [f"{self.column}{examples}, by {' and '.join(settings)}"]
        for arm in tried.arms:
            text += self._arm_in_print(arm)
        return "\n".join([*text, tried.note]).rstrip()

    def _arm_in_print(self, arm: Key) -> list[str]:
        """Return an arm's best values with its scores, which stand below them if it has several lines."""
        search, choices = self._tried.search, self._tried.choices
        lines = search.by_arm(choices).get(arm)
        if not lines:
            return [f"{arm} has none of these settings"]
        best = search.best_lines(choices)[arm]
        opening = f"{arm} {format_values(search.best_values(best, choices[best]))}".strip()
        scores = {line: f"({format_scores(choices[line], self._sign)})" for line in lines}
        if len(lines) == 1:
            return [f"{opening}  {scores[best]}"]
        return [opening, *(f"  {format_values(search.fixed_in(line))}  {scores[line]}" for line in lines)]


def tuned_runs(
    job: TuningJob,
    values: Mapping[str, Sequence[Any]],
    by: Sequence[str],
    choices: Mapping[Key, Choice],
    criterion: Criterion,
) -> Tuned:
    """Return a run for each combination of the `values`, with the choice of its arm. The settings `by` name an arm."""
    search = job.search
    best_lines = search.best_lines(choices)
    each: dict[Key, dict[str, Any]] = grid(dict, **values)
    runs = {}
    for key, one in each.items():
        one |= dict.fromkeys(search.names)
        if line := best_lines.get(Key(**{name: one[name] for name in by})):
            one |= search.best_values(line, choices[line])
        # Tables show the tuned values. Keys that differed in them would not pair the arms' runs by seed.
        following = {name: one[name] for name in search.names}
        runs[key.shown_as(Key(**one)).followed_by(following)] = job.make(**one)
    by_arm = {arm: choices[line] for arm, line in best_lines.items()}
    tuned = Tuned(runs, by_arm, criterion.name, criterion.sign, job.setting)
    trials = search.trials(job.grids, choices)
    note = trials_note(trials, pooled_settings(job.others), choices.values())
    tuned._tried = Tried(search, choices, [*trials], note)
    return tuned
