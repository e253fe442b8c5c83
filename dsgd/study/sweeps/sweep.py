"""`dsgd.sweep`: train many runs from a program, and keep each in a folder."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from inspect import isfunction
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.diagnosis import count_symptoms
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.display.advice import say_workload
from dsgd.recording.display.console import say
from dsgd.recording.display.progress import study_progress
from dsgd.recording.train_run import named_backend
from dsgd.storage.locks import refuse_busy
from dsgd.storage.mirror import mirrored
from dsgd.study.analysis.arms import rate_in, scaled_rates
from dsgd.study.analysis.results import Key, Results
from dsgd.study.run_store import read_contents
from dsgd.study.sweeps import StudyError
from dsgd.study.sweeps.placement import place
from dsgd.study.sweeps.trainer import KeptRuns
from dsgd.training.engine.observers import as_observers
from dsgd.training.provenance.own_parts import own_parts
from dsgd.training.run import Run
from dsgd.training.settings.guessed_calls import corrects_calls
from dsgd.training.validation.few_points import few_points_lines
from dsgd.training.validation.same_graphs import same_graphs_lines

if TYPE_CHECKING:
    from dsgd.backends import Backend, Observer


@corrects_calls("dsgd.sweep({grid}, {own})", Run, out="runs/sweep")
def sweep(
    runs: Mapping[Key, Run] | Sequence[Run] | Mapping[str, Any],
    out: str | Path,
    *,
    backend: Backend | Mapping[str, Any] | str | None = None,
    workers: int = 1,
    progress: bool = False,
    accepts_divergence: bool = False,
    observers: Sequence[Observer] | Callable[[Key], Sequence[Observer]] = (),
    track: Sequence[str] = (),
    checkpoint_every: int = 0,
    checkpoint_minutes: float = 10.0,
    final_state_mb: float = 32.0,
    storage: str | Path | None = None,
) -> Results:
    """Train many runs, each in a folder of its own, and return their measurements.

    Runs that `out` holds already are not trained again. Interrupted runs continue from their checkpoints, and longer
    runs from the final state of shorter ones. For `dsgd.load_runs`, a run replaces an earlier one that differs only in
    length, evaluation, or the contents of code and data. Runs with other settings are added.

    Args:
        runs: The runs by their keys, as `dsgd.grid` returns them. In a list they get the keys `Key(run=0)` and so on.
            Or a dict of settings, named as for `dsgd.train` or the command line, whose lists are swept:
            `{"lr": [0.1, 0.01], "optimizer.momentum": [0, 0.9], "steps": 100}`.
        out: The folder for all runs.
        backend: local, processes or ray, by name or with settings: `{"name": "ray", "actors": 4}`.
        workers: The processes that train at the same time, on GPUs or from 32 runs on. A script that sets it needs
            `if __name__ == "__main__":` around its calls.
        progress: Show the progress.
        accepts_divergence: Return the measurements even if some runs diverge. Means leave these runs out.
        observers: Callbacks for all runs, or a function that returns those of the run with a key. Runs may train at
            the same time, so a callback with a state needs the function. See `Observer`.
        track: Experiment loggers by name: tensorboard, wandb, mlflow. Each run is a run there, grouped by the sweep.
        checkpoint_every: The steps between two checkpoints of a run; 0 saves none by steps.
        checkpoint_minutes: The longest time between two checkpoints; 0 saves none by time.
        final_state_mb: The largest final training state that is kept, so that a run can get more steps.
        storage: A shared path or an address such as s3://bucket/name. It keeps a copy of `out`, from which the same
            call continues on any machine.

    Returns:
        The measurements of all runs, to select and compare by their settings.

    Raises:
        StudyError: Some runs failed or diverged. The others are finished, and the next call trains the missing ones.
    """
    named: dict[Any, Any] = dict(runs) if isinstance(runs, Mapping) else {Key(run=i): run for i, run in enumerate(runs)}
    if named and all(isinstance(key, str) and not isinstance(one, Run | Exception) for key, one in named.items()):
        from dsgd.study.sweeps.settings_grid import runs_of  # it imports YAML

        named = runs_of(named)
    keys = {str(key): key for key in named}
    shared = () if callable(observers) else as_observers(observers)
    how: dict[str, Any] = {
        "keeping": Keeping(checkpoint_every, checkpoint_minutes=checkpoint_minutes, final_state_mb=final_state_mb),
        "observers": lambda label: observers(keys[label]) if callable(observers) else shared,
    }
    kept = KeptRuns(
        Path(out), named_backend(backend), workers, track=track, accepts_divergence=accepts_divergence, **how
    )
    try:
        with mirrored(kept.folder, storage, "sweep"):
            results = train_runs(named, kept, progress, keyed=isinstance(runs, Mapping))
    except StudyError as error:
        if error.diverged:
            error.args = (f"{error}. With accepts_divergence=True, dsgd.sweep returns the other runs",)
        raise
    for sentence in count_symptoms(results._symptoms().values()):
        warnings.warn(sentence, stacklevel=3)
    return results


def train_runs(
    named: Mapping[Key, Run], kept: KeptRuns, progress: bool, keyed: bool = True, command: str = ""
) -> Results:
    """Train the runs that a folder lacks, as `sweep` does. Keys that only number a list are not `keyed`."""
    keys = {str(key): key for key in named}
    skipped = {key: str(run) for key, run in named.items() if isinstance(run, Exception)}
    named = {key: run for key, run in named.items() if key not in skipped}
    labels = {str(key): run for key, run in named.items()}
    _warn_of_late_binding(labels)
    say(*(f"skipped {key}: {reason}" for key, reason in skipped.items()), *same_graphs_lines(labels.values()))
    say_workload(labels.values())
    say(*few_points_lines(labels.values()))
    refuse_busy(kept.folder)
    placed = place(kept.folder, labels, keys if keyed else None, command=command)
    placed = placed.with_unsupported({str(key): reason for key, reason in skipped.items()}, keys)
    with study_progress() if progress else nullcontext(kept.progress) as count:
        replace(kept, progress=count).train_missing(placed)
    recorded = {key: (placed.folders[str(key)], run) for key, run in _with_rates(named).items()}
    return Results(
        {key: read_contents(path).rows for key, (path, _) in recorded.items()}, recorded, unsupported=skipped
    )


def _with_rates(runs: Mapping[Key, Run]) -> Mapping[Key, Run]:
    """Return the runs by keys that know their learning rates, for tables, unless a setting of the keys is the rate."""
    if not all(isinstance(key, Key) for key in runs):
        return runs
    configs = [run.describe() for run in runs.values()]
    rates = dict(zip(runs, map(rate_in, configs), strict=True))
    following = {"lr": [*rates.values()]} | scaled_rates(configs)
    names = {name for key in runs for name, _ in key.settings}
    if "lr" in names or any(all(key.fits({name: rate}) for key, rate in rates.items()) for name in names):
        del following["lr"]
    if not following:
        return runs
    return {
        key.followed_by({name: values[i] for name, values in following.items()}): run
        for i, (key, run) in enumerate(runs.items())
    }


def _warn_of_late_binding(runs: Mapping[str, Run]) -> None:
    """Warn if runs that were made with different functions now have the same, as lambdas over a loop's variable do."""
    first: dict[tuple[str, str], tuple[str, str]] = {}
    for label, run in runs.items():
        # A scheduler's rates are computed when its run is made.
        for part in (one for one in own_parts(run) if isfunction(one.value) and one.place != "learning_rate"):
            if part.sha256 is None:
                continue
            other, was = first.setdefault((part.place, part.read().sha256), (label, part.sha256))
            if was != part.sha256:
                warnings.warn(
                    f"{part.place}: got a function that reads a variable which has changed since the runs were made, "
                    f"so that {other} and {label} now have the same; bind the value by functools.partial",
                    stacklevel=5,
                )
                return
