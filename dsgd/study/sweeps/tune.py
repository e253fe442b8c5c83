"""`dsgd.tune`: give each arm of a comparison its own learning rate or other setting, chosen on held-out examples."""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd._imports import import_pandas
from dsgd.errors import InputError, KnobError, bad_value
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.train_run import named_backend
from dsgd.reports.paper_table import plain_table
from dsgd.study.analysis.keys import labels_of
from dsgd.study.analysis.names import taking_names, with_names
from dsgd.study.analysis.results import Key, grid
from dsgd.study.sweeps.criteria import Compared
from dsgd.study.sweeps.jobs import execute
from dsgd.study.sweeps.settings_grid import SettingsGrid, split_arguments
from dsgd.study.sweeps.trainer import Execution
from dsgd.study.sweeps.tuning import RATES, Choice
from dsgd.study.sweeps.tuning_job import TuningJob, checked_values, format_scores, is_seed, score_texts, tuned_setting
from dsgd.training.run import Run
from dsgd.training.settings.choices import completes_settings
from dsgd.training.settings.guessed_calls import corrects_calls
from dsgd.training.settings.parameters import without

if TYPE_CHECKING:
    import pandas as pd  # type: ignore[import-untyped]  # its types are another package

    from dsgd.backends import Backend


class _Each(tuple[str, ...]):
    """The default of `by`: no names for a function, as released, and otherwise all swept settings except seeds."""


EACH: Any = _Each()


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
    _out = "runs/tuned"  # the folder that it suggests for the final runs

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
        found = [choice.rate for key, choice in with_names(self.choices).items() if key.fits(arm)]
        if len(found) != 1:
            arms = "; ".join(map(str, self.choices))
            raise InputError(f"got {Key(**arm) if arm else 'no settings'}; expected one of: {arms}")
        return found[0]

    def to_dataframe(self) -> pd.DataFrame:
        """Return a pandas DataFrame with a row for each arm and value that was tried.

        Its columns are the arm's settings, the tuned setting, the mean validation `score`, `failed` and `chosen`.
        """
        rows = []
        for arm, choice in with_names(self.choices).items():
            for value, mean in choice.means.items():
                failed = value in choice.failed
                outcome = {"score": math.nan if failed else self._sign * mean, "failed": failed}
                rows.append(labels_of(arm) | {self._setting: value} | outcome | {"chosen": value == choice.best})
        return import_pandas().DataFrame(rows)

    def _repr_html_(self) -> str:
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
        return plain_table(heads, rows)._html(title, calls)

    def __repr__(self) -> str:
        lines = [
            f"{self.column} on held-out examples, by {'learning rate' if self._setting in RATES else self._setting}"
        ]
        for arm, choice in self.choices.items():
            lines.append(f"{arm} {self._setting}={choice.rate:g}  ({format_scores(choice, self._sign)})".strip())
        return "\n".join(lines)


@completes_settings
@corrects_calls("dsgd.tune({grid}, {own})", Run, lr=[0.03, 0.1, 0.3])
def tune(
    make: Run | Mapping[str, Any] | Callable[..., Run] | None = None,
    *,
    lr: Iterable[float] | None = None,
    validation: int | float | None = None,
    by: Sequence[str] = EACH,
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
    **values: Any,
) -> Tuned:
    """Find the best learning rate for each compared setting, and return the runs that use it.

    `dsgd.tune(run, topology=["ring", "torus"], lr=[0.1, 0.3], seed=[0, 1])` tunes each topology (an arm) separately, by
    the mean over the seeds. `dsgd.sweep(tuned, seed=range(2, 5), out=...)` then compares them on new seeds.

    The rates are compared on examples that are held out of the training set; the test set has no part in it. A rate
    next to one that failed is skipped, with a warning if it scores best, unless `confirm_on` confirms it. If the best
    rate lies at an end of the grid, the grid is widened.

    `search` tunes another numeric setting. Its best value is taken unless one of its runs diverged. The grid grows only
    by values that the run accepts, and by integers if all given values are integers.

    Args:
        make: An optional run, or a dict of settings. Or a function that returns the run for `lr` and one of each of
            the `values`, given by name.
        lr: The rates to begin with, best at a constant ratio.
        validation: The number of training examples to hold out, or their share if it is below 1. By default the
            data's own validation set is used; without one, a tenth is held out.
        by: The names of the `values` that make an arm, which gets its own rate. Scores are means over the others.
            By default all swept settings except seeds; with a function as `make`, none.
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
        search: The setting to tune, as in `search="clip_norm", clip_norm=[0.5, 1]`.
        values: Keywords of `Run`, and dotted keys. They change a given run as `Run.with_settings` does. Lists,
            ranges and `dsgd.named` are swept. With a function as `make`, a list for each of its other arguments.

    Returns:
        The runs by the keys of `dsgd.grid`. They train on all training examples, and are not trained yet.

    Raises:
        ValueError: An argument is wrong, or an arm has no rate that can be taken.
        StudyError: Some runs failed, other than by diverging.
    """
    given: dict[str, Any] = values | ({} if lr is None else {"lr": lr})
    if callable(make) and not hasattr(make, "forward"):
        if not isinstance(search, str) or search not in given:
            raise bad_value("search", search, f"the name of the argument with the values to try; {_given(given)}")
        tried = checked_values(search, given.pop(search))
        make, values = taking_names(make, given)
    else:
        make = _settings_grid(make, given)
        search = tuned_setting(make.values, None if search == "lr" else search, "lr=[0.1, 0.2, 0.4]")
        tried, values = checked_values(search, make.values[search]), without(make.values, search)
        if by is EACH:
            by = [name for name in values if not is_seed(name)]
    arms = _arms(by, values, tune_on=tune_on or {}, confirm_on=confirm_on or {})
    others = {name: some for name, some in values.items() if name not in by} | dict(tune_on or {})
    if confirm_on and all(any(value in others[name] for value in some) for name, some in confirm_on.items()):
        raise bad_value("confirm_on", confirm_on, "values that the tuning does not use, such as new seeds")
    grids = dict.fromkeys(arms, tried)
    job = TuningJob(make, grids, others, confirm_on or {}, validation, maximize, minimize, widen, search)
    keeping = Keeping(checkpoint_every)
    execution = Execution(
        backend=named_backend(backend), workers=workers, keeping=keeping, shows_progress=progress, storage=storage
    )
    choices, criterion, found = execute(job, out, execution)
    job.check(choices)
    for sentence in job.warnings(choices, criterion, found, "widen", "confirm_on={'seed': [...]}"):
        warnings.warn(sentence, stacklevel=3)
    each: dict[Key, dict[str, Any]] = grid(dict, **values)
    best = {key: one | {search: choices[Key(**{name: one[name] for name in by})].rate} for key, one in each.items()}
    # Tables show the rate. Keys that differed in it would not pair the arms' runs by seed.
    runs = {key.shown_as(Key(**one)): make(**one) for key, one in best.items()}
    tuned = Tuned(runs, choices, criterion.name, criterion.sign, search)
    tuned._out = str(out or tuned._out)
    return tuned


def _settings_grid(first: Any, settings: Mapping[str, Any]) -> SettingsGrid:
    """Return the grid of a tuning's settings. It always sweeps the seed, so that other seeds can replace that."""
    run, settings = split_arguments("tune", first, settings)
    if isinstance(run, Mapping):
        raise KnobError("make", "got several runs; expected one run, with lists for the settings to compare")
    if isinstance(settings.get("lr"), Iterator | tuple | set):
        settings["lr"] = [*settings["lr"]]
    seed = settings.get("seed", run.seed if run else 0)
    return SettingsGrid(run, settings | {"seed": seed if isinstance(seed, Iterable) else [seed]})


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
