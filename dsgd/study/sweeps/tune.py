"""`dsgd.tune`: give each arm of a comparison its own learning rate or other setting, chosen on held-out examples."""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from numbers import Integral, Real
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from dsgd.config.typed_settings import TypedSettings
from dsgd.data import DataSource, HeldOut, IndexLists
from dsgd.data.derived.held_out import HeldOutRows, HeldOutSplit
from dsgd.data.files.table_examples import Rows
from dsgd.errors import InputError, KnobError, bad_value
from dsgd.metrics import Accuracy
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.train_run import named_backend
from dsgd.study.analysis.histories import History
from dsgd.study.analysis.names import taking_names
from dsgd.study.analysis.results import Key, Results, grid
from dsgd.study.sweeps.criteria import Compared, Criterion, criterion_of
from dsgd.study.sweeps.jobs import Trainer, execute
from dsgd.study.sweeps.placement import digest_of
from dsgd.study.sweeps.sweep import train_runs
from dsgd.study.sweeps.trainer import Execution
from dsgd.study.sweeps.tuning import RATES, Choice, _values_beyond
from dsgd.training.run import Run
from dsgd.training.settings.guessed_calls import corrects_calls
from dsgd.training.settings.run_fields import stopping_rule
from dsgd.training.validation.fit import check as check_run

if TYPE_CHECKING:
    from dsgd.backends import Backend

HELD_OUT = 0.1  # of the training examples, if the data have no validation set

Scored = tuple[dict[Key, Choice], Criterion, Results]


class Tuned(Mapping[Key, Run]):
    """The runs with each arm's best rate, for `dsgd.sweep`. Printed, it shows the score of every rate that was tried.

    Args:
        runs: The runs by their keys, on all training examples.
        choices: The tuning of each arm, by the key of its settings. Its scores are negated if lower is better.
        column: The measurement that was compared.
        sign: 1 if higher values of the column are better, else -1.
        setting: The name of the tuned setting.
    """

    _setting = "lr"  # for the pickles of dsgd 0.3

    def __init__(
        self, runs: Mapping[Key, Run], choices: Mapping[Key, Choice], column: str, sign: int, setting: str = "lr"
    ) -> None:
        self._runs, self.choices, self.column, self._sign = dict(runs), dict(choices), column, sign
        self._setting = setting

    def __getitem__(self, key: Key) -> Run:
        return self._runs[key]

    def __iter__(self) -> Iterator[Key]:
        return iter(self._runs)

    def __len__(self) -> int:
        return len(self._runs)

    def rate(self, **arm: Any) -> float:
        """Return the tuned value of the arm with these settings. Raise InputError unless they name exactly one."""
        found = [choice.rate for key, choice in self.choices.items() if key.fits(arm)]
        if len(found) != 1:
            arms = "; ".join(map(str, self.choices))
            raise InputError(f"got {Key(**arm) if arm else 'no settings'}; expected one of: {arms}")
        return found[0]

    def __repr__(self) -> str:
        lines = [
            f"{self.column} on held-out examples, by {'learning rate' if self._setting in RATES else self._setting}"
        ]
        for arm, choice in self.choices.items():
            lines.append(f"{arm} {self._setting}={choice.rate:g}  ({format_scores(choice, self._sign)})".strip())
        return "\n".join(lines)


def format_scores(choice: Choice, sign: int) -> str:
    """List the mean score of each value that was tried."""
    scores = {rate: "failed" if rate in choice.failed else f"{sign * mean:.4g}" for rate, mean in choice.means.items()}
    text = ", ".join(f"{rate:g}: {score}" for rate, score in scores.items())
    return f"{text}; with confirm_on {format_scores(choice.confirmation, sign)}" if choice.confirmation else text


@corrects_calls("dsgd.tune(lambda lr: dsgd.Run({settings}, lr=lr), {own})", Run, lr=[0.03, 0.1, 0.3], validation=0.1)
def tune(
    make: Callable[..., Run],
    *,
    lr: Iterable[float] | None = None,
    validation: int | float | None = None,
    by: Sequence[str] = (),
    tune_on: Mapping[str, Sequence[Any]] | None = None,
    maximize: Compared | None = None,
    minimize: Compared | None = None,
    widen: int = 4,
    out: str | Path | None = None,
    backend: Backend | Mapping[str, Any] | str | None = None,
    workers: int = 1,
    progress: bool = False,
    checkpoint_every: int = 0,
    storage: str | Path | None = None,
    confirm_on: Mapping[str, Sequence[Any]] | None = None,
    search: str = "lr",
    **values: Sequence[Any],
) -> Tuned:
    """Return the runs of `dsgd.grid(make, **values)`, each with the best learning rate of its arm.

    The rates are compared on examples that are held out of the training set; the test set has no part in it. A rate
    next to one that failed is skipped, with a warning if it scores best, unless `confirm_on` confirms it. If the best
    rate lies at an end of the grid, the grid is widened.

    `search` tunes another numeric setting. Its best value is taken unless one of its runs diverged. The grid grows only
    by values for which `make` raises no ValueError, and by integers if all given values are integers.

    Args:
        make: Returns the run for `lr` and one of each of the `values`, given by name.
        lr: The rates to begin with, best at a constant ratio.
        validation: The number of training examples to hold out, or their share if it is below 1. By default the
            data's own validation set is used; without one, a tenth is held out.
        by: The names of the `values` that make an arm, which gets its own rate. Scores are means over the others.
        tune_on: Values that replace some of those others while tuning, such as `{"seed": [100, 101]}`.
        maximize: The column to compare, from the runs' own metrics. By default the mean model's accuracy, or its loss
            if there are no classes. A function gets a run's history, and returns its score.
        minimize: The same where lower is better. It also takes the steps, bytes or seconds to a target, as in
            "steps until test_accuracy_mean_model >= 0.8". A run that misses the target counts with all that it has
            spent, times 1 + the share of the way that is left.
        widen: The most rates that are added for an arm.
        out: The folder whose subfolder `tuning` keeps the tuning runs. Finished ones are reused.
        backend: local, processes or ray, as for `dsgd.sweep`.
        workers: The processes that train at the same time, as for `dsgd.sweep`.
        progress: Show the progress.
        checkpoint_every: The steps between two checkpoints of a run, besides those every ten minutes.
        storage: A shared path or an address such as s3://bucket/name. It keeps a copy of `out`, from which the same
            call continues on any machine.
        confirm_on: New values, such as `{"seed": [102, 103, 104]}`, on which a skipped best rate and the cautious
            choice are both trained. The skipped rate is taken if none of its runs fails and it scores higher again.
        search: The argument of `make` to tune, as in `search="momentum", momentum=[0.5, 0.9]`.
        values: The values of the other arguments of `make`.

    Returns:
        The runs by the keys of `dsgd.grid`. They train on all training examples, and are not trained yet.

    Raises:
        ValueError: An argument is wrong, or an arm has no rate that can be taken.
        StudyError: Some runs failed, other than by diverging.
    """
    given: dict[str, Any] = values | ({} if lr is None else {"lr": lr})
    if not isinstance(search, str) or search not in given:
        raise bad_value("search", search, f"the name of the argument with the values to try; {_given(given)}")
    tried, values = checked_values(search, given.pop(search)), given
    make, values = taking_names(make, values)
    arms = _arms(by, values, tune_on=tune_on or {}, confirm_on=confirm_on or {})
    others = {name: some for name, some in values.items() if name not in by} | dict(tune_on or {})
    if confirm_on and all(any(value in others[name] for value in some) for name, some in confirm_on.items()):
        raise bad_value("confirm_on", confirm_on, "values that the tuning does not use, such as new seeds")
    job = TuningJob(
        make, dict.fromkeys(arms, tried), others, confirm_on or {}, validation, maximize, minimize, widen, search
    )
    options: dict[str, Any] = {"workers": workers, "shows_progress": progress, "storage": storage}
    choices, criterion, found = execute(
        job, out, Execution(backend=named_backend(backend), keeping=Keeping(checkpoint_every), **options)
    )
    job.check(choices)
    for sentence in job.warnings(choices, criterion, found, "widen", "confirm_on={'seed': [...]}"):
        warnings.warn(sentence, stacklevel=3)
    each: dict[Key, dict[str, Any]] = grid(dict, **values)
    best = {key: one | {search: choices[Key(**{name: one[name] for name in by})].rate} for key, one in each.items()}
    # Tables show the rate. Keys that differed in it would not pair the arms' runs by seed.
    runs = {key.shown_as(Key(**one)): make(**one) for key, one in best.items()}
    return Tuned(runs, choices, criterion.name, criterion.sign, search)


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
        if not callable(self.make):
            raise KnobError("make", f"got a {type(self.make).__name__}; expected a function from lr to a dsgd.Run")
        if self.validation is not None:
            _check_validation(self.validation)

    def samples(self) -> Iterator[Run]:
        first = {name: values[0] for name, values in self.others.items()}
        for arm, values in self.grids.items():
            for value in values:
                yield self.make(**arm, **first, **{self.setting: value})

    def describe(self) -> dict[str, Any]:
        if not isinstance(self.make, TypedSettings):
            return {"setting": self.setting}
        return vars(self) | {
            "make": asdict(self.make),
            "grids": [[dict(arm), some] for arm, some in self.grids.items()],
        }

    @classmethod
    def restore(cls, description: Mapping[str, Any]) -> TuningJob | None:
        if "make" not in description:
            return None
        grids = {Key(**arm): values for arm, values in description["grids"]}
        return cls(**dict(description, make=TypedSettings(**description["make"]), grids=grids))

    def conduct(self, trainer: Trainer) -> Scored:
        """Train each arm's values, then those that the rule asks for. Return the choices, criterion and runs."""
        kept = replace(trainer.kept, keeping=replace(trainer.kept.keeping, final_state_mb=0))  # no run gets longer
        train = partial(train_runs, trainer=replace(trainer, kept=kept))
        histories: dict[Key, History] = {}
        wanted = {arm: values for arm, values in self.grids.items() if values}
        arms = [*wanted]
        for room in range(self.widen, -1, -1):
            histories |= train({key: run for arm, some in wanted.items() for key, run in self._of(arm, some).items()})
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
        found = train({key: run for arm, pair in pairs.items() for key, run in self._of(arm, pair).items()})
        confirmed = {}
        for arm, (cautious, skipped) in pairs.items():
            # Only the new runs count: the tuning runs selected the skipped rate, so they are biased in its favour.
            again = criterion.choice(found.select(**dict(arm.settings)), 0, self.setting)
            best = skipped if skipped not in again.failed and again.means[skipped] > again.means[cautious] else cautious
            confirmed[arm] = replace(choices[arm], best=best, confirmation=replace(again, best=best))
        return confirmed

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
            key = self.setting if isinstance(self.make, TypedSettings) else "make"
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


def _arms(by: Sequence[str], values: Mapping[str, Any], **replacements: Mapping[str, Any]) -> list[Key]:
    for option, given in replacements.items():
        if not isinstance(given, Mapping):
            raise bad_value(option, given, "values by name, such as {'seed': [100]}")
    for name, some in (item for given in (values, *replacements.values()) for item in given.items()):
        if isinstance(some, str) or not hasattr(some, "__len__") or not len(some):
            raise bad_value(name, some, "a list of one or more values")
    if isinstance(by, str) or not isinstance(by, Iterable) or not {*by} <= values.keys():
        raise bad_value("by", by, f"a list of names that have values, as in by=['n'], n=[8, 16]; {_given(values)}")
    for option, given in replacements.items():
        if not given.keys() <= (others := values.keys() - {*by}):
            raise bad_value(option, list(given), f"names that have values and are not in by; {_given(others)}")
    return list(grid(dict, **{name: values[name] for name in by}))


def _given(names: Iterable[str]) -> str:
    return f"there are {', '.join(sorted(names)) or 'none'}"


def _check_validation(validation: int | float) -> None:
    is_number = isinstance(validation, Real) and not isinstance(validation, bool)
    if not is_number or not (0 < validation < 1 or (isinstance(validation, Integral) and validation >= 1)):
        raise bad_value("validation", validation, "a number of examples, or a fraction between 0 and 1")
