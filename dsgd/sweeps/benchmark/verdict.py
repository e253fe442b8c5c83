"""The result of `dsgd.benchmark`: choose the rival by its tuning score, and put the paired differences into words."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from textwrap import fill
from typing import Any

import numpy as np

from dsgd.algorithms import Centralized
from dsgd.analysis.differences import LEAST_P, BySeed, Difference, p_text, paired_differences
from dsgd.analysis.histories import mean
from dsgd.analysis.keys import RUN
from dsgd.analysis.outcomes import Outcome, outcome
from dsgd.analysis.tabulation import unit_of
from dsgd.reports.digits import printed_intervals
from dsgd.reports.display import element
from dsgd.reports.paper_table import PaperTable
from dsgd.result_columns import ERRORS
from dsgd.statistics import sign_test_p
from dsgd.sweeps.results.results import Results
from dsgd.sweeps.tuned import Tuned

BYTES = "bytes_sent"
AVERAGED, REPLICAS = "_mean_model", "_replicas_mean"
AS_MUCH = 1.05  # a baseline that sends up to this multiple of the user's bytes sends as much
LEVEL = 0.05
UNBROKEN = re.compile(r"\S+ \[.*?\]|p [=<] |\d %")  # an interval, p-value or percentage stays on its line
NO_BREAK = "\N{NO-BREAK SPACE}"
WIDTH = 120  # characters of the printed answer's lines
ROUNDING_POWER = 1.5  # a squared error that has shrunk by this power of the machine epsilon is mostly rounding


@dataclass(frozen=True, repr=False)
class Benchmark:
    """The result of `dsgd.benchmark`. Printing it shows the verdict above the table.

    Attributes:
        name: The name of your method: that of its algorithm, or "ours" if a baseline has that name.
        results: The reported runs. The setting `run` has the methods' names.
        tuned: The tuning, which prints the score of every trial.
        left_out: The reason for each baseline that is not in the table.

    >>> import dsgd
    >>> run = dsgd.Run(task="least_squares", algorithm="extra", n=4, steps=10)
    >>> found = dsgd.benchmark(run, baselines=["consensus"], seeds=3, out="runs/verdict")  # doctest: +SKIP
    >>> found.rival  # doctest: +SKIP
    'consensus'
    """

    name: str
    results: Results
    tuned: Tuned
    left_out: Mapping[str, str]

    @cached_property
    def rival(self) -> str:
        """Return the best baseline in the tuning that sends at most 5 % more bytes, or else the best of all."""
        return next(filter(self._sends_as_much, self._ranked), self._ranked[0])

    @property
    def winner(self) -> str | None:
        """Return `name` or `rival`, whichever has the better score; None if the seeds do not decide it."""
        return {1: self.name, -1: self.rival}.get(self._lead(self.rival))

    @property
    def answer(self) -> str:
        """Return the verdict, in at most four sentences."""
        rival, best = self.rival, self._ranked[0]
        described = "the best baseline that sends at most 5 % more"
        if not self._sends_as_much(rival):
            described = f"the best baseline, which sends {self._traffic(rival)}"

        sentences = []
        # Two tuning seeds can misjudge which baseline is best. The p-values are corrected over all of them.
        stronger = [name for name in self._ranked if self._sends_as_much(name) and self._lead(name) < 0]
        if stronger and rival not in stronger:
            sentences.append(self._comparison(stronger[0], "a baseline that sends at most 5 % more", self._scores[:1]))
            described = "the best such baseline in the tuning"
        sentences.append(self._comparison(rival, described, self._scores))

        if self._tuning_scores[best] > self._tuning_scores[rival]:
            described = f"which tuned better and sends {self._traffic(best)}"
            sentences.append(self._comparison(best, described, self._scores[:1]))
        own, other = (self.tuned._trials(run=name) for name in (self.name, rival))
        if self.winner == self.name and own > other:
            sentences.append(f"{self.name} had more tuning trials than {rival}, {own} against {other}.")
        return " ".join(sentences)

    @cached_property
    def table(self) -> PaperTable:
        """Return the table of `tabulate` with its defaults."""
        return self.tabulate()

    def tabulate(self, *measured: str, **options: Any) -> PaperTable:
        """Return each method's tuned values, trials and results, with its paired differences from your method.

        Args:
            measured: The metrics; by default the scores and the bytes sent.
            options: Keywords of `Results.tabulate`, such as `labels` and `math`.
        """
        if not measured:
            measured = (*(score.asked for score in self._scores), *filter(self.results._has, [BYTES]))
        defaults: dict[str, Any] = {"rows": RUN, "percent": True, "bold": False}
        if "target" not in options:  # its medians have no paired differences
            defaults["against"] = {RUN: self.name}
        table = self.results.tabulate(*measured, **defaults | options)
        notes = [f"Left out {name}: {reason}" for name, reason in self.left_out.items()]
        return replace(table, notes=[*table.notes, *notes])

    def with_metrics(self, *metrics: Any, **options: Any) -> Benchmark:
        """Return the benchmark with more columns, which are measured from the saved weights of the reported runs.

        Args:
            metrics: The metrics, as for `Results.with_metrics`.
            options: Its keywords.
        """
        return replace(self, results=self.results.with_metrics(*metrics, **options))

    def __str__(self) -> str:
        joined = UNBROKEN.sub(lambda number: number[0].replace(" ", NO_BREAK), self.answer)
        answer = fill(joined, WIDTH, break_on_hyphens=False).replace(NO_BREAK, " ")
        return f"{answer}\n\n{self.table}"

    __repr__ = __str__

    def _repr_html_(self) -> str:
        return element("p", self.answer) + self.table._html()

    @cached_property
    def _tuning_scores(self) -> dict[str, float]:
        return {arm[RUN]: choice.means[choice.rate] for arm, choice in self.tuned.choices.items()}

    @cached_property
    def _ranked(self) -> list[str]:
        """Return the baselines, the best in the tuning first. The reported seeds would favour a lucky one."""
        baselines = {key[RUN]: run for key, run in self.tuned.items() if key[RUN] != self.name}
        rivals = [name for name, run in baselines.items() if not isinstance(run.scheme, Centralized)] or [*baselines]
        return sorted(rivals, key=lambda name: -self._tuning_scores[name])

    @cached_property
    def _runs(self) -> Results:
        return self.results._deriving(self.tuned.column)._with_units(self.tuned.column)

    @cached_property
    def _scores(self) -> list[Outcome]:
        """Return the score. Beside the averaged model's, add the replicas', which ranks methods differently."""
        columns = [self.tuned.column]
        if columns[0].endswith(AVERAGED):
            columns += filter(self._runs._has, [columns[0].removesuffix(AVERAGED) + REPLICAS])
        return [outcome(self._runs.values(), column, percent=True) for column in columns]

    def _by_seed(self, score: Outcome, method: str) -> BySeed:
        return {key["seed"]: score.of(rows) for key, rows in self._runs.items() if key[RUN] == method}

    def _difference(self, score: Outcome, baseline: str) -> Difference:
        """Return your method's value minus a baseline's. Its p-value is corrected as in the table."""
        own = self._by_seed(score, self.name)
        others = [name for name in self._runs.values_of(RUN) if name != self.name]
        return paired_differences({name: (own, self._by_seed(score, name)) for name in others})[baseline]

    def _lead(self, baseline: str) -> int:
        """Return 1 if your method's score is clearly better than a baseline's, -1 if clearly worse, and else 0."""
        score = self._scores[0]
        if self._are_at_optimum(score, baseline):
            return 0
        difference = self._difference(score, baseline)
        if difference.p is not None and not self._failures(baseline):
            is_higher = (difference.interval.estimate or 0.0) > 0
            return self.tuned._sign * (1 if is_higher else -1) * (difference.p < LEVEL)

        wins, losses = self._wins(baseline)
        is_deterministic = all(len({*self._by_seed(score, name).values()}) == 1 for name in (self.name, baseline))
        is_clear = is_deterministic or sign_test_p(wins, losses) < LEVEL
        return int(np.sign(wins - losses)) * is_clear

    def _wins(self, baseline: str) -> tuple[int, int]:
        """Count the seeds on which your method is better, and those on which it is worse. A failed run is worst."""
        own, other = (self._by_seed(self._scores[0], name) for name in (self.name, baseline))

        def signed(value: float | None) -> float:
            return -math.inf if value is None else self.tuned._sign * value

        pairs = [(signed(own[seed]), signed(other[seed])) for seed in own]
        return sum(first > second for first, second in pairs), sum(first < second for first, second in pairs)

    def _failures(self, baseline: str) -> list[str]:
        """Describe the seeds on which your method or a baseline has no score."""
        score = self._scores[0]
        verb = "misses the target" if score.target else "diverges"
        clauses = []
        for name in (self.name, baseline):
            values = [*self._by_seed(score, name).values()]
            if None in values:
                clauses.append(f"{name} {verb} on {values.count(None)} of {len(values)} seeds")
        return clauses

    def _are_at_optimum(self, score: Outcome, baseline: str) -> bool:
        """Return True if both methods' errors on a convex problem are rounding."""
        if score.target or not score.column.startswith(ERRORS):
            return False
        epsilon = np.finfo(next(iter(self.tuned.values())).dtype).eps
        for key, rows in self._runs.items():
            first, last = rows[0].get(score.column), score.of(rows)
            is_rounding = first is not None and last is not None and last <= first * epsilon**ROUNDING_POWER
            if key[RUN] in (self.name, baseline) and not is_rounding:
                return False
        return True

    def _bytes(self, method: str) -> float:
        """Return the bytes that a method sends in a run of full length, also if its runs have ended early."""
        steps = next(run.steps for key, run in self.tuned.items() if key[RUN] == method)
        per_step = []
        for rows in self.results.select(run=method).values():
            per_step += [row[BYTES] / row["step"] for row in rows if row["step"] and row.get(BYTES) is not None][-1:]
        return steps * (mean(per_step) or 0.0)

    def _sends_as_much(self, baseline: str) -> bool:
        return self._bytes(baseline) <= AS_MUCH * self._bytes(self.name)

    def _traffic(self, baseline: str) -> str:
        own = self._bytes(self.name)
        return f"{self._bytes(baseline) / own:.1f} times as much" if own else "more"

    def _comparison(self, baseline: str, described: str, scores: Sequence[Outcome]) -> str:
        """Return the sentence that compares your method with one baseline."""
        verb = {1: "beats", -1: "loses to", 0: "does not differ significantly from"}[self._lead(baseline)]
        if self._are_at_optimum(scores[0], baseline):
            target = f"steps until {scores[0].column} <= 1e-8"
            clauses = [f"both reach the optimum up to rounding, so compare their speed with minimize={target!r}"]
        elif clauses := self._failures(baseline):  # the mean of the remaining seeds would flatter a method
            wins, losses = self._wins(baseline)
            test = _p_in_words(sign_test_p(wins, losses))
            clauses.append(f"{self.name} is better on {wins} and worse on {losses} (sign test, {test})")
        else:
            clauses = [*filter(None, (self._clause(score, baseline) for score in scores))]
        return f"{self.name} {verb} {baseline}, {described}: {', and '.join(clauses)}."

    def _clause(self, score: Outcome, baseline: str) -> str:
        """Describe one difference; empty if no seed has both values."""
        difference = self._difference(score, baseline)
        estimate, half = difference.interval.estimate, difference.interval.half_width or 0.0
        if estimate is None:
            return ""
        subject = f"its {score.name} {'are' if score.target else 'is'}"
        if not estimate and not half:
            return f"{subject} the same"
        unit = unit_of(score, [self._by_seed(score, name) for name in self._runs.values_of(RUN)])
        (size,) = printed_intervals([(abs(estimate) / unit.size, half / unit.size)])
        amount = f"{size.removeprefix('+')} {'points' if score.percent else unit.name}".strip()
        change = f"{'higher' if estimate > 0 else 'lower'} by {amount}"
        if difference.p is None:
            return f"{subject} {change}"
        test = _p_in_words(difference.p)
        if difference.p < LEVEL:
            return f"{subject} {change} ({test})"
        return f"{subject} {change} (not significant, {test})"


def _p_in_words(p: float) -> str:
    return f"p {p_text(p)}" if p < LEAST_P else f"p = {p_text(p)}"
