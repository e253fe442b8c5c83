"""`dsgd.tune`: give each arm of a comparison its own learning rate or other setting, chosen on held-out examples."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from math import prod
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.analysis.arms import is_seed
from dsgd.analysis.keys import RUN
from dsgd.analysis.names import Named, taking_names
from dsgd.errors import KnobError, bad_value
from dsgd.introspection.user_frames import with_short_traceback
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.train_run import named_backend
from dsgd.settings.choices import completes_settings
from dsgd.settings.parameters import without
from dsgd.storage.run_count import check_run_count, length_of
from dsgd.sweeps.criteria import Compared
from dsgd.sweeps.jobs import execute
from dsgd.sweeps.results.results import Key, grid
from dsgd.sweeps.search import Search, has_setting
from dsgd.sweeps.settings_grid import MethodsGrid, SettingsGrid, runs_by_name, split_arguments
from dsgd.sweeps.trainer import Execution
from dsgd.sweeps.tuned import Tuned as Tuned
from dsgd.sweeps.tuned import tuned_runs
from dsgd.sweeps.tuning import RATES
from dsgd.sweeps.tuning_job import (
    SAME_RUN,
    TuningJob,
    checked_values,
    searched_settings,
)
from dsgd.training.run import Run

if TYPE_CHECKING:
    from dsgd.backends import Backend


@completes_settings
@with_short_traceback
def tune(
    make: Run | Named[Run] | Mapping[str, Any] | Callable[..., Run] | None = None,
    *,
    lr: Iterable[float] | None = None,
    validation: int | float | None = None,
    by: Sequence[str] | None = None,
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
    search: str | Sequence[str] = "lr",
    **values: Any,
) -> Tuned:
    """Tune the learning rate, or other hyperparameters, separately for each compared method or setting.

    Each combination of the other swept settings, such as one topology, is an arm. An arm gets the learning rate with
    the best mean validation score over the seeds. The test set is not used.

    If the best learning rate lies at an end of the grid, dsgd widens the grid. A learning rate fails if a run diverges
    or its score collapses. Its neighbours in the grid are skipped: they are trained, but not chosen unless `confirm_on`
    confirms them. dsgd warns if a skipped learning rate scores best.

    By default, runs with the metric `optimum` hold nothing out, and are scored by their final squared distance to the
    optimum. If their steps have no randomness, the best learning rate wins even next to one that failed.

    For another hyperparameter, the best value without a diverged run wins. Its grid grows only by values that the run
    accepts, and by integers if all given values are integers.

    With several settings in `search`, an arm tries every combination of the settings that apply to its run. Only the
    grid of the learning rate grows. If `search` lacks `lr`, the grid of the arm's first searched setting grows instead.

    Args:
        make: An optional base run, or the methods to compare as `dsgd.named(ours=run, baseline=other)` or such a dict.
            Their names become the setting `run`. It may also be a dict of settings, or a function that takes `lr` and
            one of each of the `values` by keyword, and returns a run.
        lr: The initial grid of learning rates, ideally with a constant ratio.
        validation: The number of training examples to hold out, or their fraction if it is below 1. By default dsgd
            uses the dataset's validation set, or else holds out a tenth. 0 holds out nothing, and needs a score that
            does not use the test set, such as `minimize="train_loss"`.
        by: The names of the swept settings that define an arm. Scores are averaged over the other settings. The default
            is all swept settings except seeds. Named runs are always tuned separately.
        tune_on: Values to use only while tuning, for swept settings outside `by`, such as `{"seed": [100, 101]}`.
        maximize: The score: a column of the runs' metrics, a short name such as "test_accuracy", or a function of a
            run's history. By default dsgd maximizes the averaged model's accuracy, or minimizes its loss if the task
            is next-token prediction or has no classes.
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
            rate and the best one that was not skipped. The skipped one wins if none of its runs fails and it scores
            better again.
        search: The numeric setting to tune, as in `search="clip_norm", clip_norm=[0.5, 1]`, or a list of several, such
            as `["lr", "algorithm.beta"]`.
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
    names = _search_names(search)
    build: Callable[..., Run]
    if callable(make) and not hasattr(make, "forward"):
        for name in names:
            if name not in given:
                raise bad_value("search", name, f"the name of the argument with the values to try; {_given(given)}")
        check_run_count({name: length_of(some) for name, some in given.items()})
        searched = Search.of(names)
        tried = {name: checked_values(name, given.pop(name)) for name in searched.names}
        build, values = taking_names(make, given)
        build = partial(_with_defaults, build, {name: some[0] for name, some in tried.items()})
    else:
        build = settings = _settings_grid(make, given, names)
        searched = searched_settings(settings.values, () if search == "lr" else names, "lr=[0.1, 0.2, 0.4]")
        tried = {name: checked_values(name, settings.values[name]) for name in searched.names}
        values = without(settings.values, *tried)
        if RUN in values and isinstance(by, list | tuple) and RUN not in by:
            by = [RUN, *by]
    if by is None:
        by = [name for name in values if not is_seed(name)]
    arms = _arms(by, values, tune_on=tune_on or {}, confirm_on=confirm_on or {})
    others = {name: some for name, some in values.items() if name not in by} | dict(tune_on or {})
    check_run_count({name: length_of(some) for name, some in (others | dict(confirm_on or {})).items()})
    if confirm_on and all(any(value in others[name] for value in some) for name, some in confirm_on.items()):
        raise bad_value("confirm_on", confirm_on, "values that the tuning does not use, such as new seeds")

    grids = _grids(build, searched, tried, arms, others)
    rule = validation, maximize, minimize, widen
    job = TuningJob(build, grids, others, confirm_on or {}, *rule, searched.names[0], further=searched.names[1:])
    keeping = Keeping(checkpoint_every)
    execution = Execution(
        backend=named_backend(backend), workers=workers, keeping=keeping, shows_progress=progress, storage=storage
    )
    choices, criterion, found = execute(job, out, execution)
    job.check(choices)
    for sentence in job.warnings(choices, criterion, found, "widen", "confirm_on={'seed': [...]}"):
        warnings.warn(sentence, stacklevel=3)

    tuned = tuned_runs(job, values, by, choices, criterion)
    tuned._out = str(out or tuned._out)
    return tuned


def _search_names(search: str | Sequence[str]) -> list[str]:
    names = [search] if isinstance(search, str) else search
    if not isinstance(names, list | tuple) or not names or not all(isinstance(name, str) for name in names):
        raise bad_value("search", search, "the name of a setting, or a list such as ['lr', 'algorithm.beta']")
    return [*dict.fromkeys(names)]


def _with_defaults(make: Callable[..., Run], defaults: Mapping[str, float], /, **settings: Any) -> Run:
    """Call a user's function with some value for each searched setting that is None, since the run ignores it."""
    return make(**settings | {name: value for name, value in defaults.items() if settings[name] is None})


def _settings_grid(first: Any, settings: Mapping[str, Any], searched: Sequence[str]) -> SettingsGrid | MethodsGrid:
    """Return the grid of a tuning's settings. It always sweeps the seed, so that other seeds can replace that."""
    if isinstance(first, Named):
        first = runs_by_name("tune", first)
    base, settings = split_arguments(tune, first, settings)
    for name in ("lr", *searched):
        if isinstance(settings.get(name), Iterator | tuple | set):
            settings[name] = [*settings[name]]
    if not isinstance(base, Mapping):
        seed = settings.get("seed", base.seed if base else 0)
        return SettingsGrid(base, settings | {"seed": seed if isinstance(seed, Iterable) else [seed]}, searched)

    if not base or not all(isinstance(name, str) and isinstance(run, Run) for name, run in base.items()):
        wanted = "one run with lists for the settings to compare, or dsgd.named(ours=run, baseline=other)"
        raise KnobError("make", f"got several runs without names; expected {wanted}")
    own_seeds = sorted({run.seed for run in base.values()})
    if len(own_seeds) > 1 and "seed" not in settings:
        raise KnobError("seed", f"got runs with the seeds {own_seeds}; expected the same for all: give seed=[...]")
    seed = settings.get("seed", own_seeds)
    return MethodsGrid(base, settings | {"seed": seed if isinstance(seed, Iterable) else [seed]}, searched)


def _grids(
    make: Callable[..., Run],
    search: Search,
    tried: Mapping[str, Sequence[float]],
    arms: Sequence[Key],
    others: Mapping[str, Sequence[Any]],
) -> dict[Key, list[float]]:
    """Return the lines of all arms with their values. Raise ValueError for a searched setting that no arm has."""
    unset = {name: values[0] if name in RATES else None for name, values in tried.items()}
    pooled: list[dict[str, Any]] = [*grid(dict, **others).values()]
    probes = [unset | rest for rest in pooled]
    if not isinstance(make, SettingsGrid | MethodsGrid):  # a function may use one setting only with some of another
        probes = [*grid(dict, **tried, **others).values()]
    own: dict[Key, dict[str, Sequence[float]]] = {arm: {} for arm in arms}
    for name, values in tried.items():
        for arm in arms:
            makers = (partial(make, **dict(arm.settings), **probe) for probe in probes)
            if name in RATES or any(has_setting(maker, name, values) for maker in makers):
                own[arm][name] = values
        if not any(name in own[arm] for arm in arms):
            for value in values:  # an error names the known keys, or the allowed values
                make(**dict(arms[0].settings), **pooled[0], **unset | {name: value})
            raise KnobError(name, SAME_RUN)
    trials = sum(prod(map(len, tried_by_arm.values())) for tried_by_arm in own.values())
    check_run_count({" and ".join(tried): trials} | {name: len(values) for name, values in others.items()})
    return {line: values for arm in arms for line, values in search.lines(arm, own[arm]).items()}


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
