"""The job of a tuning: train each arm's values on held-out examples, in as many rounds as the rule asks for."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from numbers import Integral, Real
from typing import Any, ClassVar

from dsgd.config.typed_settings import TypedSettings
from dsgd.data import DataSource, HeldOut, IndexLists
from dsgd.data.derived.held_out import HeldOutRows, HeldOutSplit
from dsgd.data.files.table_examples import Rows
from dsgd.errors import ConfigError, InputError, KnobError, bad_value
from dsgd.metrics import Accuracy
from dsgd.study.analysis.histories import History
from dsgd.study.analysis.keys import labels_of
from dsgd.study.analysis.names import with_names
from dsgd.study.analysis.results import Key, Results, grid
from dsgd.study.sweeps.criteria import Compared, Criterion, criterion_of
from dsgd.study.sweeps.described_runs import describe_runs, restore_key, restore_runs
from dsgd.study.sweeps.jobs import Trainer
from dsgd.study.sweeps.placement import digest_of, plain_settings
from dsgd.study.sweeps.settings_grid import SettingsGrid
from dsgd.study.sweeps.sweep import train_runs
from dsgd.study.sweeps.tuning import RATES, Choice, _values_beyond
from dsgd.training.run import Run
from dsgd.training.settings.run_fields import stopping_rule
from dsgd.training.validation.fit import check as check_run

HELD_OUT = 0.1  # of the training examples, if the data have no validation set

Scored = tuple[dict[Key, Choice], Criterion, Results]


@dataclass(frozen=True)
class DerivedRuns:
    """Derives each run of a resumed tuning from the recorded one that has its other values."""

    runs: Mapping[Key, Run]
    setting: str

    def __call__(self, **values: Any) -> Run:
        tuned = {self.setting: values.pop(self.setting)}
        return SettingsGrid(next(run for key, run in self.runs.items() if key.fits(values)), tuned)()


NO_FUNCTION = (TypedSettings, SettingsGrid, DerivedRuns)  # the kinds of `make` that job.json can describe


@dataclass(frozen=True)
class TuningJob:
    """The values that each arm tries first, in `grids`. Scores are means over the values of the `others`."""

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

    def samples(self) -> Iterator[Run]:
        first = {name: values[0] for name, values in self.others.items()}
        for arm, values in self.grids.items():
            for value in values:
                yield self.make(**arm, **first, **{self.setting: value})

    def describe(self) -> dict[str, Any]:
        if callable(self.maximize or self.minimize) or not isinstance(self.make, NO_FUNCTION):
            return {}
        make = asdict(self.make) if isinstance(self.make, TypedSettings) else describe_runs(self._first_runs())
        grids = [[plain_settings(arm), values] for arm, values in with_names(self.grids).items()]
        values = {option: _plain_lists(vars(self)[option]) for option in ("others", "confirm_on")}
        return vars(self) | values | {"make": make, "grids": grids}

    def _first_runs(self) -> dict[Key, Run]:
        """Return the run with an arm's first value, for each combination of the other settings."""
        runs: dict[Key, Run] = {}
        for arm, values in self.grids.items():
            make = partial(self.make, **{self.setting: values[0]})
            compared = {name: [value] for name, value in arm.settings} | dict(self.others)
            runs |= grid(make, **compared) | grid(make, **compared | dict(self.confirm_on))
        return with_names(runs)

    @classmethod
    def restore(cls, description: Mapping[str, Any]) -> TuningJob | None:
        make: Any = description["make"]
        if isinstance(make, dict):
            make = TypedSettings(**make)
        elif runs := restore_runs(make):
            make = DerivedRuns(runs, description["setting"])
        else:
            return None
        grids = {restore_key(arm): values for arm, values in description["grids"]}
        return cls(**dict(description, make=make, grids=grids, others=dict(restore_key(description["others"]))))

    def conduct(self, trainer: Trainer) -> Scored:
        """Train each arm's values, then those that the rule asks for. Return the choices, criterion and runs."""
        kept = replace(trainer.kept, keeping=replace(trainer.kept.keeping, final_state_mb=0))  # no run gets longer
        train = partial(train_runs, trainer=replace(trainer, kept=kept))
        histories: dict[Key, History] = {}
        wanted = {arm: values for arm, values in self.grids.items() if values}
        arms = [*wanted]
        for room in range(self.widen, -1, -1):
            histories |= train(self._round(wanted))
            found = Results(histories)
            criterion = criterion_of(found, self.maximize, self.minimize)
            choices = {arm: criterion.choice(found.select(**dict(arm.settings)), room, self.setting) for arm in arms}
            if room and self.setting not in RATES:
                choices = {arm: replace(one, wanted=self._next_value(arm, one)) for arm, one in choices.items()}
            if not (wanted := {arm: [one.wanted] for arm, one in choices.items() if one.wanted is not None}):
                break
        if self.confirm_on:
            choices |= replace(self, others={**self.others, **self.confirm_on}).confirm(choices, criterion, train)
        return choices, criterion, found

    def _next_value(self, arm: Key, choice: Choice) -> float | None:
        """Return a value that the runs support beyond the end of the grid, if the best one lies there."""
        tried = [*choice.means] if choice.best == min(choice.means) else [*reversed(choice.means)]
        for value in _values_beyond(*tried[:2]) if choice.best == tried[0] and len(tried) > 1 else ():
            with suppress(ValueError):
                for run in self._of(arm, [value]).values():
                    check_run(run)
                return value
        return None

    def check(self, choices: Mapping[Key, Choice], error: type[Exception] = InputError) -> None:
        """Raise the `error` for an arm without a value that can be taken."""
        for arm, choice in choices.items():
            if choice.best is None:
                tried = ", ".join(f"{one:g}{' (failed)' * (one in choice.failed)}" for one in choice.means)
                named = f" for {arm}" if arm.settings else ""
                wanted = f"a value that trains{named}; try other values, or a lower learning rate"
                if self.setting in RATES:
                    wanted = f"a learning rate that trains, with no failed one next to it{named}; begin with lower ones"
                raise error(f"{self.setting}: got {tried}; expected {wanted}")

    def warnings(
        self, choices: Mapping[Key, Choice], criterion: Criterion, found: Results, widen: str, confirm_on: str
    ) -> Iterator[str]:
        """Yield a warning for each choice that is at an end of the grid, is not the best one, or misses the target.

        `widen` and `confirm_on` are these options as the user types them.
        """
        name, noun = self.setting, "learning rate" if self.setting in RATES else "value"
        if not (self.maximize or self.minimize):
            run = self.make(**dict(next(iter(found)).settings))
            if run.keep_best or stopping_rule(run):
                yield (
                    f"{name}: tuning ignores keep_best and early_stopping, and scores the model of the last step; "
                    "to score the best step, minimize best.validation_loss_mean_model"
                )
        for arm, choice in choices.items():
            if (best := choice.best) is None:
                continue
            named = f" for {arm}" if arm.settings else ""
            if best in (min(choice.means), max(choice.means)):
                grows = name in RATES or self._next_value(arm, choice) is not None
                remedy = f"raise {widen}, or begin with other {noun}s" if grows else "the grid cannot grow beyond it"
                yield f"{name}: the {noun} {best:g} is at an end of those tried{named}; {remedy}"
            top = choice.skipped or max(choice.means, key=choice.means.__getitem__)
            if choice.means[top] > choice.means[best]:
                if top in choice.failed:
                    reason = "some of its runs failed"
                elif choice.confirmation:
                    reason = "confirm_on did not confirm it"
                else:
                    reason = "a neighbouring learning rate failed. This can reverse a ranking; "
                    reason += f"test it on more seeds with {confirm_on}"
                got = f"chose {best:g}{named} ({format_scores(choice, criterion.sign)})"
                yield f"{name}: {got}; {top:g} scores better, but {reason}"
            # The score of a run that has missed the target is no measured cost.
            runs = found.select(**dict(arm.settings), **{name: best})
            if missed := criterion.missed(runs):
                got = f"a target that {missed} of {len(runs)} runs miss at the best {noun}{named}"
                yield f"minimize: got {got}; they count by how close they come, so train longer"

    def confirm(
        self, choices: Mapping[Key, Choice], criterion: Criterion, train: Callable[[Mapping[Key, Run]], Results]
    ) -> dict[Key, Choice]:
        """Train each skipped rate beside its arm's cautious choice, and return the new choices of these arms."""
        pairs = {arm: (choice.rate, choice.skipped) for arm, choice in choices.items() if choice.skipped}
        if not pairs:
            return {}
        found = train(self._round(pairs))
        confirmed = {}
        for arm, (cautious, skipped) in pairs.items():
            # Only the new runs count: the tuning runs selected the skipped rate, so they are biased in its favour.
            again = criterion.choice(found.select(**dict(arm.settings)), 0, self.setting)
            best = skipped if skipped not in again.failed and again.means[skipped] > again.means[cautious] else cautious
            confirmed[arm] = replace(choices[arm], best=best, confirmation=replace(again, best=best))
        return confirmed

    def _round(self, wanted: Mapping[Key, Sequence[float]]) -> dict[Key, Run]:
        """Return the runs of some arms. Unnamed objects are numbered among all arms, so alike in every round."""
        names = {arm: labels_of(arm) for arm in with_names(self.grids)}
        runs = {}
        for arm, values in wanted.items():
            for key, run in self._of(arm, values).items():
                runs[key.shown_as(Key(**dict(key.shown) | names[arm]))] = run
        return runs

    def _of(self, arm: Key, rates: Sequence[float]) -> dict[Key, Run]:
        """Return an arm's runs at these rates. Raise ValueError if the rate makes no difference to them."""
        values = {**{name: [value] for name, value in arm.settings}, **self.others, self.setting: rates}
        runs = grid(self._run, **values)
        first = [*runs.values()][: len(rates)]
        if self.setting not in RATES:
            if len(first) > 1 and len({(repr(run), digest_of(run)) for run in first}) == 1:
                raise KnobError(
                    self.setting, "got the same tuning run for every value; expected a setting that it uses"
                )
        elif len(first) > 1 and len({tuple(run.when(t).lr for t in range(run.steps)) for run in first}) == 1:
            wanted = "a run with lr=lr, and with it in a scheduler's own rates, such as max_lr"
            key = self.setting if isinstance(self.make, NO_FUNCTION) else "make"
            raise KnobError(key, f"got the same learning rates for every lr; expected {wanted}")
        return runs

    def _run(self, **settings: Any) -> Run:
        run = self.make(**settings)
        if not isinstance(run, Run):
            raise KnobError("make", f"got a result of type {type(run).__name__}; expected a dsgd.Run")
        data = self._data_of(run)
        changes: dict[str, Any] = {"task": replace(run.task, data=data), "snapshot_every": 0, "keep_best": ""}
        changes |= {"early_stopping": None} if stopping_rule(run) else {}  # other data and metrics may lack its column
        if self.maximize or self.minimize:
            return replace(run, **changes)
        # Tuning reads the first row and the last one of the mean model.
        accuracy = Accuracy(every=run.steps, replicas=False)
        return replace(run, **changes, twins=(), borrow_preconditioner=False, metrics=(accuracy,))

    def _data_of(self, run: Run) -> DataSource:
        """Return a run's data with validation examples in place of the test set."""
        data = run.task.data.load()
        if self.validation is None and data.validation is not None:
            return HeldOutSplit(run.task.data)
        amount = self.validation or HELD_OUT
        train = data.train
        examples = len(train)
        size = max(1, round(amount * examples)) if amount < 1 else int(amount)
        if size >= examples:
            raise bad_value("validation", amount, f"fewer than the {examples:,} training examples")
        # A table's examples are shuffled and keep their numbers already.
        listed = isinstance(run.task.partition, IndexLists) and not isinstance(train, Rows)
        return HeldOutRows(run.task.data, size) if listed else HeldOut(run.task.data, size)


def _plain_lists(swept: Mapping[str, Sequence[Any]]) -> dict[str, list[Any]]:
    keys: dict[str, Iterable[Key]] = {name: with_names(grid(dict, value=values)) for name, values in swept.items()}
    return {name: [plain_settings(key)["value"] for key in keys[name]] for name in swept}


def tuned_setting(swept: Mapping[str, Sequence[Any]], search: str | None, example: str) -> str:
    """Return the swept setting to tune: `search`, else the learning rate, else the only one with numbers."""
    numeric = [
        name for name, values in swept.items() if not is_seed(name) and all(type(one) in (int, float) for one in values)
    ]
    if not numeric:
        raise ConfigError(f"got nothing to tune; expected a setting with several numbers, such as {example}")
    names = [search] if search else [name for name in numeric if name in RATES] or numeric
    if len(names) > 1 or names[0] not in numeric:
        raise KnobError("search", f"got {search or 'none'}; expected the setting to tune: {' or '.join(numeric)}")
    return names[0]


def is_seed(setting: str) -> bool:
    """Return True if scores are means over a setting: any seed, also that of a random graph."""
    return setting.endswith("seed")


def checked_values(setting: str, given: Iterable[float]) -> list[float]:
    """Return the values to try in ascending order, as integers only if all are. Raise KnobError for wrong ones."""
    values, is_rate = (
        list(given) if isinstance(given, Iterable) and not isinstance(given, str) else [],
        setting in RATES,
    )
    least = 0 if is_rate else -math.inf
    if len(values) < 2 or not all(isinstance(one, Real) and least < one < math.inf for one in values):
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


def _check_validation(validation: int | float) -> None:
    is_number = isinstance(validation, Real) and not isinstance(validation, bool)
    if not is_number or not (0 < validation < 1 or (isinstance(validation, Integral) and validation >= 1)):
        raise bad_value("validation", validation, "a number of examples, or a fraction between 0 and 1")
