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
    """The result of `dsgd.tune`: a mapping from keys to the runs with the best values.

    Pass it to `dsgd.sweep` or `dsgd.equivalence`. Printing it shows the score of every value that was tried.

    Attributes:
        column: The name of the score. A `test_*` column was evaluated on the validation set.

    >>> import dsgd
    >>> tuned = dsgd.tune(topology="ring", n=4, batch_size=32, steps=10, lr=[0.25, 0.5, 1])
    >>> tuned.rate()
    0.5
    >>> scores = tuned.to_dataframe()  # doctest: +SKIP
    """

    _setting = "lr"  # for the pickles of dsgd 0.3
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

    def rate(self, **arm: Any) -> float:
        """Return one arm's best learning rate, or its best value of the setting that `search` named.

        Args:
            arm: The settings that select the arm, such as `topology="ring"`. A single arm needs none.

        Raises:
            InputError: The settings match no arm, or several.
        """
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
        is_held_out = "test_" in self.column or "validation_" in self.column
        examples = " on held-out examples" if is_held_out else ""
        setting = "learning rate" if self._setting in RATES else self._setting
        lines = [f"{self.column}{examples}, by {setting}"]
        for arm, choice in self.choices.items():
            lines.append(f"{arm} {self._setting}={choice.rate:g}  ({format_scores(choice, self._sign)})".strip())
        return "\n".join(lines)


@completes_settings
@corrects_calls("dsgd.tune({grid}, {own})", Run)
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
    """Tune the learning rate, or another hyperparameter, separately for each compared setting.

    Each combination of the other swept settings, such as one topology, is an arm. An arm gets the learning rate with
    the best mean validation score over the seeds. The test set is not used.

    If the best learning rate lies at an end of the grid, dsgd widens the grid. A learning rate next to one that failed
    is skipped, with a warning if it scores best, unless `confirm_on` confirms it.

    For another hyperparameter, the best value without a diverged run wins. Its grid grows only by values that the run
    accepts, and by integers if all given values are integers.

    Args:
        make: An optional base run. It may also be a dict of settings, or a function that takes `lr` and one of each of
            the `values` by keyword, and returns a run.
        lr: The initial grid of learning rates, ideally with a constant ratio.
        validation: The number of training examples to hold out, or their fraction if it is below 1. By default dsgd
            uses the dataset's validation set, or else holds out a tenth.
        by: The names of the swept settings that define an arm. Scores are averaged over the other settings. The default
            is all swept settings except seeds, or none if `make` is a function.
        tune_on: Values to use only while tuning, for swept settings outside `by`, such as `{"seed": [100, 101]}`.
        maximize: The score: a column of the runs' metrics, or a function of a run's history. By default dsgd maximizes
            the averaged model's accuracy, or minimizes its loss if the task has no classes.
        minimize: A score for which lower is better. It may also be the steps, bytes or seconds to a target, as in
            `"steps until test_accuracy_mean_model >= 0.8"`. A run that misses the target scores its whole cost times (1
            + the fraction of its initial distance to the target that remains).
        widen: The maximum number of values to add to an arm's grid.
        out: The folder whose subfolder `tuning` keeps the tuning runs. Finished runs are reused.
        backend: "local" (the default), "processes" or "ray", or a mapping such as `{"name": "ray", "actors": 4}`.
        workers: The maximum number of processes that train runs in parallel, as in `dsgd.sweep`.
        progress: Show the progress.
        checkpoint_every: The number of steps between two checkpoints of a run, in addition to one every ten minutes.
        storage: A shared path or a URL such as `s3://bucket/name`. It keeps a copy of `out`, from which the same call
            resumes on any machine.
        confirm_on: New values, such as `{"seed": [102, 103, 104]}`, on which dsgd trains both a skipped best learning
            rate and the cautious choice. The skipped one wins if none of its runs fails and it scores better again.
        search: The numeric setting to tune, as in `search="clip_norm", clip_norm=[0.5, 1]`.
        values: Keywords of `dsgd.Run`, and dotted keys. They change a given run as `Run.with_settings` does. Lists,
            ranges and `dsgd.named` are swept. If `make` is a function, give a list for each of its other arguments.

    Returns:
        A `Tuned` mapping of runs with the best values, which use the whole training set. They are not trained yet: pass
        them to `dsgd.sweep`, with new seeds.

    Raises:
        ValueError: An argument is invalid, or an arm has no usable value.
        StudyError: Some runs failed, other than by diverging.

    >>> import dsgd
    >>> run = dsgd.Run(n=4, batch_size=32, steps=10)
    >>> tuned = dsgd.tune(run, topology=["ring", "complete"], lr=[0.25, 0.5, 1], out="runs/tuned")
    >>> results = dsgd.sweep(tuned, seed=[1, 2], out="runs/tuned")
    >>> len(results)
    4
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
