"""`dsgd.sweep`: train many runs from a program, and keep each in a folder."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from inspect import isfunction
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.recording.display.advice import say_workload
from dsgd.recording.display.console import say
from dsgd.recording.display.progress import study_progress
from dsgd.recording.train_run import named_backend
from dsgd.storage.locks import locked
from dsgd.storage.run_folder import read_history
from dsgd.study.analysis.arms import rate_in
from dsgd.study.analysis.results import Key, Results
from dsgd.study.sweeps.store import KeptRuns
from dsgd.training.provenance.fingerprint import key as key_of
from dsgd.training.provenance.own_parts import own_parts
from dsgd.training.validation.same_graphs import same_graphs_lines

if TYPE_CHECKING:
    from dsgd.backends import Backend
    from dsgd.training.run import Run


def sweep(
    runs: Mapping[Key, Run] | Sequence[Run],
    out: str | Path,
    *,
    backend: Backend | Mapping[str, Any] | str | None = None,
    workers: int = 1,
    progress: bool = False,
) -> Results:
    """Train many runs, each in a folder of its own, and return their measurements.

    Runs that `out` holds already are not trained again, so an interrupted sweep continues with the same call.

    Args:
        runs: The runs by their keys, as `dsgd.grid` returns them. In a list they get the keys `Key(run=0)` and so on.
        out: The folder for all runs.
        backend: local, processes or ray, by name or with settings: `{"name": "ray", "actors": 4}`.
        workers: The processes that train at the same time, on GPUs or from 32 runs on. A script that sets it needs
            `if __name__ == "__main__":` around its calls.
        progress: Show the progress.

    Returns:
        The measurements of all runs, to select and compare by their settings.

    Raises:
        StudyError: Some runs failed. The others are finished, and the next call trains the missing ones.
    """
    named = dict(runs) if isinstance(runs, Mapping) else {Key(run=i): run for i, run in enumerate(runs)}
    return train_runs(named, out, backend, workers, progress)


def train_runs(
    named: Mapping[Key, Run],
    out: str | Path,
    backend: Backend | Mapping[str, Any] | str | None,
    workers: int,
    progress: bool,
    accepts_divergence: bool = False,
) -> Results:
    """Train the runs that `out` lacks, as `sweep` does. With `accepts_divergence` a diverged run counts as finished."""
    folder, where = Path(out), named_backend(backend)
    labels = {str(key): run for key, run in named.items()}
    _warn_of_late_binding(labels)
    say(*same_graphs_lines(labels.values()))
    say_workload(labels.values())
    with study_progress() if progress else nullcontext(_ignore) as count:
        kept = KeptRuns(folder, where, (), count, key_of, workers, accepts_divergence)
        with locked(folder):
            folders = kept.folders(labels)
            kept.train_missing(labels, folders)
    recorded = {key: (folders[str(key)], run) for key, run in _with_rates(named).items()}
    return Results({key: read_history(path) for key, (path, _) in recorded.items()}, recorded)


def _with_rates(runs: Mapping[Key, Run]) -> Mapping[Key, Run]:
    """Return the runs by keys that know their learning rates, for tables, unless a setting of the keys is the rate."""
    rates = {key: rate_in(run.describe()) for key, run in runs.items()}
    if not all(isinstance(key, Key) for key in runs):
        return runs
    names = {name for key in runs for name, _ in key.settings}
    if "lr" in names or any(all(key.fits({name: rate}) for key, rate in rates.items()) for name in names):
        return runs
    return {key.followed_by({"lr": rates[key]}): run for key, run in runs.items()}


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
                    stacklevel=4,
                )
                return


def _ignore(done: int, total: int, label: str, left: float | None) -> None:
    """Ignore the progress."""
