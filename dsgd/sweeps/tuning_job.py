"""The job of a tuning: train each arm's values on held-out examples, in as many rounds as the rule asks for."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from numbers import Integral, Real
from typing import Any, ClassVar

from dsgd.analysis.arms import is_seed
from dsgd.analysis.histories import History
from dsgd.analysis.keys import labels_of
from dsgd.analysis.names import with_names
from dsgd.checks.fit import check as check_run
from dsgd.checks.shift import predicts_tokens
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.data import DataSource, HeldOut, IndexLists
from dsgd.data.derived.held_out import HeldOutRows, HeldOutSplit
from dsgd.data.files.table_examples import Rows
from dsgd.errors import ConfigError, InputError, KnobError, bad_value
from dsgd.metrics import Accuracy, TokenLoss
from dsgd.metrics.token_loss import light_windows
from dsgd.recording.stored.migrations import keeps_accuracy
from dsgd.result_columns import DISTANCE, splits_of
from dsgd.settings.length import LIGHT, has_samples, with_exact
from dsgd.settings.parameters import without
from dsgd.settings.task_defaults import text_file_of
from dsgd.sweeps.convex_runs import has_random_steps, measures_optimum, names_optimum
from dsgd.sweeps.criteria import LOSS, Compared, Criterion, criterion_of
from dsgd.sweeps.described_runs import describe_runs, restore_key, restore_runs
from dsgd.sweeps.jobs import Trainer
from dsgd.sweeps.placement import digest_of, plain_settings
from dsgd.sweeps.results.results import Key, Results, grid
from dsgd.sweeps.search import Search
from dsgd.sweeps.settings_grid import MethodsGrid, SettingsGrid
from dsgd.sweeps.sweep import train_runs
from dsgd.sweeps.tuning import RATES, Choice, _values_beyond
from dsgd.sweeps.without_validation import TEST_METRICS, check_score, without_test_columns
from dsgd.training.run import Run

HELD_OUT = 0.1  # of the training examples, if the data have no validation set
SAME_RUN = "got the same tuning run for every value; expected a setting that it uses"

Scored = tuple[dict[Key, Choice], Criterion, Results]


@dataclass(frozen=True)
class DerivedRuns:
    """Derives each run of a resumed tuning from the recorded one that has its other values."""

    runs: Mapping[Key, Run]

    def __call__(self, **values: Any) -> Run:
        key = next(key for key in self.runs if all(key.fits({name: values[name]}) for name, _ in key.settings))
        return SettingsGrid(self.runs[key], without(values, *key.keys()))()


NO_FUNCTION = (TypedSettings, SettingsGrid, MethodsGrid, DerivedRuns)  # the kinds of `make` that job.json can describe


@dataclass(frozen=True)
class TuningJob:
    """The values that each line of the `search` tries first, in `grids`. Scores are means over the `others`."""

    kind: ClassVar[str] = "tuning"
    make: Callable[..., Run]
    grids: Mapping[Key, Sequence[float]]
    others: Mapping[str, Sequence[Any]]
    confirm_on: Mapping[str, Sequence[Any]]
    validation: int | float | None
    maximize: Compared | None
    minimize: Compared | None
    widen: int
    setting: str = "lr"
    unsupported: Sequence[Mapping[str, Any]] = ()  # the values and the error of each skipped combination
    further: Sequence[str] = ()  # the settings that are searched together with `setting`

    def __post_init__(self) -> None:
        if self.maximize and self.minimize:
            raise KnobError("minimize", "got it together with maximize; expected one column to compare")
        for option, asked in (("maximize", self.maximize), ("minimize", self.minimize)):
            if asked is not None and not isinstance(asked, str) and not callable(asked):
                raise bad_value(option, asked, "the name of a column, or a function of a run's history")
        if isinstance(self.maximize, str) and " until " in self.maximize:
            raise bad_value("maximize", self.maximize, "the cost of a target as minimize")
        if not isinstance(self.widen, Integral) or self.widen < 0:
            raise bad_value("widen", self.widen, "a whole number, at least 0")
        if self.validation is not None:
            _check_validation(self.validation)
        if not self.validation:
            self._take_defaults_of_optimum()
        if self.validation == 0:
            check_score(self.maximize, self.minimize)

    def _take_defaults_of_optimum(self) -> None:
        """Score runs that measure `optimum` by their final error. Hold nothing out, since that changes the optimum."""
        score = self.maximize or self.minimize
        if isinstance(score, str) and not names_optimum(score):
            return
        if measures_optimum(next(self.samples(), None)):
            vars(self).update(validation=0, minimize=self.minimize if score else DISTANCE)

    @property
    def search(self) -> Search:
        return Search([self.setting, *self.further])

    def samples(self) -> Iterator[Run]:
        first = {name: values[0] for name, values in self.others.items()}
        for line, values in self.grids.items():
            for value in values:
                yield self.make(**line, **first, **{self.search.setting_of(line): value})

    def describe(self) -> dict[str, Any]:
        if callable(self.maximize or self.minimize) or not isinstance(self.make, NO_FUNCTION):
            return {}
        make = asdict(self.make) if isinstance(self.make, TypedSettings) else describe_runs(self._first_runs())
        grids = [[plain_settings(arm), values] for arm, values in with_names(self.grids).items()]
        values = {option: _plain_lists(vars(self)[option]) for option in ("others", "confirm_on")}
        return vars(self) | values | {"make": make, "grids": grids}

    def _first_runs(self) -> dict[Key, Run]:
        """Return the run with a line's first value, for each combination of the other settings."""
        runs: dict[Key, Run] = {}
        for line, values in self.grids.items():
            if not values:
                continue
            make = partial(self.make, **{self.search.setting_of(line): values[0]})
            compared = {name: [value] for name, value in line.settings} | dict(self.others)
            runs |= grid(make, **compared) | grid(make, **compared | dict(self.confirm_on))
        return with_names(runs)

    @classmethod
    def restore(cls, description: Mapping[str, Any]) -> TuningJob | None:
        make: Any = description["make"]
        if isinstance(make, dict):
            make = TypedSettings(**make)
        elif runs := restore_runs(make):
            make = DerivedRuns(runs)
        else:
            return None
        grids = {restore_key(arm): values for arm, values in description["grids"]}
        restored: dict[str, Any] = {"make": make, "grids": grids, "others": dict(restore_key(description["others"]))}
        return cls(**{**description, **restored})

    def conduct(self, trainer: Trainer) -> Scored:
        """Train each line's values, then those that the rule asks for. Return their choices, criterion and runs."""
        kept = replace(trainer.kept, keeping=replace(trainer.kept.keeping, final_state_mb=0))  # no run gets longer
        train = partial(self._train, trainer=replace(trainer, kept=kept))
        histories: dict[Key, History] = {}
        wanted = {line: values for line, values in self.grids.items() if values}
        choices: dict[Key, Choice] = {}
        by_loss = False
        for room in range(self.widen, -1, -1):
            runs = self._round(wanted)
            trained = train(runs)
            if not histories:  # the first round has every arm
                folders = (path for path, _ in trained._recorded.values())
                by_loss = any(predicts_tokens(run.task) for run in runs.values()) and not keeps_accuracy(folders)
            histories |= trained
            found = Results(histories)
            criterion = criterion_of(found, self.maximize, self.minimize, by_loss)
            choices |= {line: self._choice(line, found, criterion, room) for line in wanted}
            if not (wanted := {line: [one.wanted] for line, one in choices.items() if one.wanted is not None}):
                break
        if self.confirm_on:
            choices |= replace(self, others={**self.others, **self.confirm_on}).confirm(choices, criterion, train)
        return choices, criterion, found

    def _train(self, runs: Mapping[Key, Run], trainer: Trainer) -> Results:
        found = train_runs(runs, trainer=trainer)
        return without_test_columns(found) if self.validation == 0 else found

    def _choice(self, line: Key, found: Results, criterion: Criterion, room: int) -> Choice:
        """Choose among the runs of a line; `room` values may still be added."""
        setting = self.search.setting_of(line)
        runs = found.select(**dict(line.settings))
        if criterion.is_missing(runs):
            got = f"got {criterion.name}, which {self.search.arm_of(line)} does not measure"
            raise KnobError("maximize" if self.maximize else "minimize", f"{got}; expected a score of all methods")
        if convex := self._convex_runs(runs, criterion):
            # A stable run may level off at any error, so it fails only by ending above its start.
            choice = criterion.choice(runs, room, setting, noisy=any(map(has_random_steps, convex)), kept=0.0)
        else:
            choice = criterion.choice(runs, room, setting)
        if room and setting not in RATES:
            return replace(choice, wanted=self._next_value(line, choice))
        return choice

    def _convex_runs(self, runs: Results, criterion: Criterion) -> list[Run]:
        """Return the runs if all are scored by a column of `optimum`, and else none."""
        if not names_optimum(criterion.name):
            return []
        made = [self.make(**dict(key.settings)) for key in runs]
        return made if all(map(measures_optimum, made)) else []

    def _next_value(self, line: Key, choice: Choice) -> float | None:
        """Return a value that the runs support beyond the end of the grid, if the best one lies there."""
        tried = [*choice.means] if choice.best == min(choice.means) else [*reversed(choice.means)]
        for value in _values_beyond(*tried[:2]) if choice.best == tried[0] and len(tried) > 1 else ():
            with suppress(ValueError):
                for run in self._of(line, [value]).values():
                    check_run(run)
                return value
        return None

    def check(self, choices: Mapping[Key, Choice], error: type[Exception] = InputError) -> None:
        """Raise the `error` for an arm without a value that can be taken."""
        for arm, line in self.search.best_lines(choices).items():
            choice, setting = choices[line], self.search.setting_of(line)
            if choice.best is None:
                tried = ", ".join(f"{one:g}{' (failed)' * (one in choice.failed)}" for one in choice.means)
                named = f" for {arm}" if arm.settings else ""
                wanted = f"a value that trains{named}; try other values, or a lower learning rate"
                if setting in RATES:
                    wanted = f"a learning rate that trains, with no failed one next to it{named}; begin with lower ones"
                raise error(f"{setting}: got {tried}; expected {wanted}")

    def warnings(
        self, choices: Mapping[Key, Choice], criterion: Criterion, found: Results, widen: str, confirm_on: str
    ) -> Iterator[str]:
        """Yield a warning for each choice that is at an end of the grid, is not the best one, or misses the target.

        `widen` and `confirm_on` are these options as the user types them.
        """
        yield from self.search.edge_warnings(choices)
        yield from self.end_warnings(choices, widen)
        lines = self.search.by_arm(choices)
        for arm, line in self.search.best_lines(choices).items():
            choice, name = choices[line], self.search.setting_of(line)
            if (best := choice.best) is None:
                continue
            named = f" for {arm}" if arm.settings else ""
            for other in lines[arm]:
                top, reason = _passed_over(choices[other], confirm_on)
                if choices[other].means[top] > choice.means[best]:
                    got = f"chose {best:g}{self._fixed_text(line)}{named} ({format_scores(choice, criterion.sign)})"
                    yield f"{name}: {got}; {top:g}{self._fixed_text(other)} scores better, but {reason}"
            # The score of a run that has missed the target is no measured cost.
            runs = found.select(**dict(line.settings), **{name: best})
            if missed := criterion.missed(runs):
                got = f"a target that {missed} of {len(runs)} runs miss at the best {_noun(name)}{named}"
                yield f"minimize: got {got}; they count by how close they come, so train longer"

    def end_warnings(self, choices: Mapping[Key, Choice], widen: str) -> Iterator[str]:
        """Yield a warning for each choice at an end of the grid that the option `widen` extends."""
        for arm, line in self.search.best_lines(choices).items():
            choice, name = choices[line], self.search.setting_of(line)
            if choice.best in (min(choice.means), max(choice.means)):
                named = f" for {arm}" if arm.settings else ""
                remedy = "the grid cannot grow beyond it"
                if name in RATES or self._next_value(line, choice) is not None:
                    remedy = f"raise {widen}, or begin with other {_noun(name)}s"
                yield f"{name}: the {_noun(name)} {choice.best:g} is at an end of those tried{named}; {remedy}"

    def _fixed_text(self, line: Key) -> str:
        fixed = self.search.fixed_in(line)
        return f" with {format_values(fixed)}" if fixed else ""

    def confirm(
        self, choices: Mapping[Key, Choice], criterion: Criterion, train: Callable[[Mapping[Key, Run]], Results]
    ) -> dict[Key, Choice]:
        """Train each skipped rate beside its line's cautious choice, and return the new choices of these lines."""
        pairs = {line: (choice.rate, choice.skipped) for line, choice in choices.items() if choice.skipped}
        if not pairs:
            return {}
        found = train(self._round(pairs))
        confirmed = {}
        for line, (cautious, skipped) in pairs.items():
            # Only the new runs count: the tuning runs selected the skipped rate, so they are biased in its favour.
            again = self._choice(line, found, criterion, 0)
            best = skipped if skipped not in again.failed and again.means[skipped] > again.means[cautious] else cautious
            confirmed[line] = replace(choices[line], best=best, confirmation=replace(again, best=best))
        return confirmed

    def _round(self, wanted: Mapping[Key, Sequence[float]]) -> dict[Key, Run]:
        """Return the runs of some lines. Unnamed objects are numbered among all lines, so alike in every round."""
        names = {line: labels_of(line) for line in with_names(self.grids)}
        runs = {}
        for line, values in wanted.items():
            for key, run in self._of(line, values).items():
                runs[key.shown_as(Key(**dict(key.shown) | names[line]))] = run
        return runs

    def _of(self, line: Key, rates: Sequence[float]) -> dict[Key, Run]:
        """Return a line's runs at these rates. Raise ValueError if the rate makes no difference to them."""
        setting = self.search.setting_of(line)
        values = {**{name: [value] for name, value in line.settings}, **self.others, setting: rates}
        runs = grid(self._run, **values)
        first = [*runs.values()][: len(rates)]
        if setting not in RATES:
            if len(first) > 1 and len({(repr(run), digest_of(run)) for run in first}) == 1:
                raise KnobError(setting, SAME_RUN)
        elif len(first) > 1 and len({tuple(run.when(t).lr for t in range(run.steps)) for run in first}) == 1:
            wanted = "a run with lr=lr, and with it in a scheduler's own rates, such as max_lr"
            key = setting if isinstance(self.make, NO_FUNCTION) else "make"
            raise KnobError(key, f"got the same learning rates for every lr; expected {wanted}")
        return runs

    def _run(self, **settings: Any) -> Run:
        run = self.make(**settings)
        if not isinstance(run, Run):
            raise KnobError("make", f"got a result of type {type(run).__name__}; expected a dsgd.Run")
        data = self._data_of(run)
        changes: dict[str, Any] = {"task": replace(run.task, data=data), "snapshot_every": 0, "keep_best": ""}
        changes |= {"early_stopping": None} if run.early_stopping else {}  # other data and metrics may lack its column
        if self.validation == 0:
            changes["metrics"] = tuple(metric for metric in run.metrics if not isinstance(metric, TEST_METRICS))
        if score := self.maximize or self.minimize:
            return with_exact_score(replace(run, **changes), score)
        # Tuning reads the first row and the last one of the mean model.
        metric = default_score_metric(run)(every=run.steps, replicas=False, exact=(LOSS,))
        return replace(run, **changes, twins=(), borrow_preconditioner=False, metrics=(metric,))

    def _data_of(self, run: Run) -> DataSource:
        """Return a run's data with validation examples in place of the test set, unless none are held out."""
        if self.validation == 0:
            return run.task.data
        data = run.task.data.load()
        if self.validation is None and data.validation is not None:
            return HeldOutSplit(run.task.data)
        amount = self.validation or HELD_OUT
        train = data.train
        examples = len(train)
        size = max(1, round(amount * examples)) if amount < 1 else int(amount)
        if self.validation is None and (text := text_file_of(run.task)):
            size = min(size, light_windows(text.context))
        if size >= examples:
            raise bad_value("validation", amount, f"fewer than the {examples:,} training examples")
        # A table's examples are shuffled and keep their numbers already.
        lists = run.task.partition
        listed = isinstance(lists, IndexLists) and (lists.counts == "examples" or not isinstance(train, Rows))
        return HeldOutRows(run.task.data, size) if listed else HeldOut(run.task.data, size)


def default_score_metric(run: Run) -> type[Accuracy | TokenLoss]:
    """Return the metric that has the default score."""
    return TokenLoss if text_file_of(run.task) else Accuracy


def with_exact_score(run: Run, score: Compared) -> Run:
    """Return the run with an evaluation that estimates no column of the score. A function may read any column."""
    if run.evaluation != LIGHT or not has_samples(run):
        return run
    if callable(score):
        return replace(run, evaluation="full")
    words = re.findall(r"\w+", score.replace("validation_", "test_"))  # the validation set is these runs' test set
    return replace(run, metrics=with_exact(run.metrics, tuple(filter(splits_of, words))))


def _noun(setting: str) -> str:
    return "learning rate" if setting in RATES else "value"


def _passed_over(choice: Choice, confirm_on: str) -> tuple[float, str]:
    """Return the value that a line's choice may have passed over for its failures, and the reason."""
    top = choice.skipped or max(choice.means, key=choice.means.__getitem__)
    if top in choice.failed:
        return top, "some of its runs failed"
    if choice.confirmation:
        return top, "confirm_on did not confirm it"
    remedy = f"test it on more seeds with {confirm_on}"
    return top, f"a neighbouring learning rate failed. This can reverse a ranking; {remedy}"


def pooled_settings(others: Mapping[str, Sequence[Any]]) -> str:
    """List the values over which each score is a mean, as in "seed=0,1 n=4,8"."""
    return " ".join(f"{name}={','.join(map(str, values))}" for name, values in _plain_lists(others).items())


def trials_note(trials: Mapping[Key, int], pooled: str, choices: Iterable[Choice]) -> str:
    """Say how many trials each arm has had, over which settings a score is the mean, and what a failure is."""
    counts = [f"{count} for {arm}" if arm.settings else str(count) for arm, count in with_names(trials).items()]
    mean = f" Each score is the mean over {pooled}." if pooled else ""
    note = f"Trials: {'; '.join(counts)}.{mean}"
    if any(choice.failed for choice in choices):
        note += "\nIn a failed trial, a run diverged or lost most of the progress that a lower learning rate made."
    return note


def _plain_lists(swept: Mapping[str, Sequence[Any]]) -> dict[str, list[Any]]:
    keys: dict[str, Iterable[Key]] = {name: with_names(grid(dict, value=values)) for name, values in swept.items()}
    return {name: [plain_settings(key)["value"] for key in keys[name]] for name in swept}


def searched_settings(swept: Mapping[str, Sequence[Any]], search: Sequence[str], example: str) -> Search:
    """Return the swept settings to tune: `search`, else the learning rate, else the only one with numbers."""
    numeric = [
        name for name, values in swept.items() if not is_seed(name) and all(type(one) in (int, float) for one in values)
    ]
    if not numeric:
        raise ConfigError(f"got nothing to tune; expected a setting with several numbers, such as {example}")
    wanted = f"expected the setting to tune: {' or '.join(numeric)}"
    for name in search:
        if name not in numeric:
            raise KnobError("search", f"got {name}; {wanted}")
    if search:
        return Search.of(dict.fromkeys(search))
    names = [name for name in numeric if name in RATES] or numeric
    if len(names) > 1:
        raise KnobError("search", f"got none; {wanted}")
    return Search(names)


def checked_values(setting: str, given: Iterable[Any]) -> list[float]:
    """Return the values to try in ascending order, as integers only if all are. Raise KnobError for wrong ones."""
    values, is_rate = (
        list(given) if isinstance(given, Iterable) and not isinstance(given, str) else [],
        setting in RATES,
    )
    least = 0 if is_rate else -math.inf
    if len(values) < 2 or not all(isinstance(one, Real) and least < float(one) < math.inf for one in values):
        raise bad_value(setting, given, f"a list of two or more {'rates above 0' if is_rate else 'numbers'}")
    if len(set(values)) < len(values):
        raise bad_value(setting, values, "each value once")
    whole = not is_rate and all(isinstance(one, Integral) for one in values)
    return sorted(int(one) if whole else float(one) for one in values)


def score_texts(choice: Choice, sign: int) -> dict[float, str]:
    return {rate: "failed" if rate in choice.failed else f"{sign * mean:.4g}" for rate, mean in choice.means.items()}


def format_scores(choice: Choice, sign: int) -> str:
    """List the mean score of each value that was tried."""
    text = ", ".join(f"{rate:g}: {score}" for rate, score in score_texts(choice, sign).items())
    return f"{text}; with confirm_on {format_scores(choice.confirmation, sign)}" if choice.confirmation else text


def format_values(values: Mapping[str, float]) -> str:
    """List searched values, as in "lr=0.1 algorithm.beta=0.9"."""
    return " ".join(f"{name}={value:g}" for name, value in values.items())


def _check_validation(validation: int | float) -> None:
    is_number = isinstance(validation, Real) and not isinstance(validation, bool)
    if not is_number or not (0 <= validation < 1 or (isinstance(validation, Integral) and validation >= 1)):
        raise bad_value("validation", validation, "a number of examples, or a fraction between 0 and 1")
