"""Measure and draw the loss landscapes and Hessian spectra of several finished runs, on shared scales."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.analysis.figure import finished_figure
from dsgd.analysis.outcomes import diverged
from dsgd.ensemble.gpu_errors import naming_gpu_errors
from dsgd.ensemble.heap import keeping_freed_memory
from dsgd.errors import ConfigError, InputError, KnobError, bad_value
from dsgd.metrics import Landscape, Snapshot, SpectralDensity
from dsgd.recording.into_folder import result_in
from dsgd.recording.stored.opening import read_twins
from dsgd.reports.landscapes import constant_models, draw_landscapes
from dsgd.reports.models import MOST_MODELS, MeasuredRun, model_names
from dsgd.reports.paper import ENDINGS, check_ending
from dsgd.reports.spectra import NODES, draw_spectra
from dsgd.sam_equivalence.found import Found
from dsgd.settings.registry import name_of
from dsgd.storage.run_record import read_record
from dsgd.sweeps.results.first_seeds import first_seeds, labelled, of_equivalence
from dsgd.sweeps.results.one_run import is_dataset_name, load
from dsgd.sweeps.results.results import Results
from dsgd.sweeps.results.run_store import holds_runs
from dsgd.training.results.finished_run import Progress, counting, current_device
from dsgd.training.results.result import Result
from dsgd.training.results.trained_model import finished_snapshot
from dsgd.training.results.trained_twins import with_twins
from dsgd.training.run import Run, twin_names

if TYPE_CHECKING:
    import torch

    from dsgd.analysis.figure import Plotted

Source = Result | Results | Found | str | Path
Runs = Source | Sequence[Source] | Mapping[str, Source]
SAM_TWINS = {"rotated", "average_direction_sam"}


@dataclass(frozen=True)
class FinishedRun:
    """A run to measure. It is loaded when its turn comes, so that memory holds the replicas of one run at a time.

    Args:
        label: Its name in the figure.
        load: Returns the run and its replicas.
        twin_params: Returns the tensors of its twins; None at a step for which no twins are saved.
        twins: The names of its twins.
        folder: Its folder, if it has one.
    """

    label: str
    load: Callable[[], tuple[Run, Snapshot]]
    twin_params: Callable[[], Mapping[str, torch.Tensor]] | None
    twins: Sequence[str]
    folder: Path | None = None


def plot_landscapes(
    runs: Runs,
    out: str | Path | None = None,
    *,
    kind: str = "random",
    surface: bool = False,
    points: int = 31,
    reach: float | None = None,
    examples: int = 1000,
    twins: Sequence[str] | None = None,
    width: float | None = None,
    labels: Mapping[str, str] | None = None,
    device: str | torch.device | None = None,
    ax: Plotted | None = None,
    **loading: Any,
) -> Plotted:
    """Plot the loss landscapes of finished runs and their twins, as `dsgd landscape` does.

    All panels share their axes and contour levels.

    Args:
        runs: A result or a folder, a list of them, or a mapping from titles to them. For a sweep or an equivalence,
            dsgd draws the first seed of each setting. An equivalence must have been run with `out`.
        out: A PDF, SVG or PNG file to write.
        kind: The plane: "random" (filter-normalized directions), "eigenvectors" (the Hessian's top two, to compare
            sharpness) or "replicas" (the directions in which the replicas differ most).
        surface: Draw surfaces instead of contours.
        points: The number of grid points along each direction.
        reach: The largest coordinate along each direction. The default depends on `kind`, and is the same for all
            models.
        examples: The number of training examples in the loss.
        twins: The names of the twins to draw; "sam" stands for the SAM twin. The default is all twins, or for an
            equivalence, the fair twin and the SAM twin.
        width: The figure's width in inches.
        labels: Replacements for the names of runs and models, such as `{"ring": "Ring"}`.
        device: The torch device to compute on, such as "cuda".
        ax: Matplotlib axes to draw on, or a sequence with one per panel.
        loading: Settings that select runs, such as `seed=1`. For folders, also the arguments `model`, `task`, `loss`
            and `plugins` of `dsgd.load`.

    Returns:
        The matplotlib figure, or `ax` if it was given. `result.measure("landscape")` gives one run's numbers.

    >>> import dsgd
    >>> runs = {name: dsgd.train(topology=name, n=4, steps=2) for name in ("ring", "star")}
    >>> figure = dsgd.plot_landscapes(runs, out="landscapes.pdf", points=5, examples=32)
    """
    metric = Landscape(kind, points=points, reach=reach, examples=examples)
    _check_out(out)
    measured = measure_runs(_finished_runs(runs, device, loading), metric, twins)
    drawing = draw_landscapes(measured, kind, surface, width, labels, ax)
    assert drawing is not None
    return finished_figure(drawing, out, ax)


def plot_spectra(
    runs: Runs,
    out: str | Path | None = None,
    *,
    products: int = 64,
    probes: int = 2,
    examples: int = 1000,
    twins: Sequence[str] | None = None,
    width: float | None = None,
    labels: Mapping[str, str] | None = None,
    device: str | torch.device | None = None,
    ax: Plotted | None = None,
    **loading: Any,
) -> Plotted:
    """Plot the Hessian's spectral density for finished runs and their twins, as `dsgd spectrum` does.

    Args:
        runs: A result or a folder, a list of them, or a mapping from titles to them. For a sweep or an equivalence,
            dsgd draws the first seed of each setting. An equivalence must have been run with `out`.
        out: A PDF, SVG or PNG file to write.
        products: The number of Lanczos steps (Hessian-vector products) per probe vector.
        probes: The number of random probe vectors.
        examples: The number of training examples in the loss.
        twins: The names of the twins to draw; "sam" stands for the SAM twin. The default is all twins, or for an
            equivalence, the fair twin and the SAM twin.
        width: The figure's width in inches.
        labels: Replacements for the names of runs and models, such as `{"ring": "Ring"}`.
        device: The torch device to compute on, such as "cuda".
        ax: Matplotlib axes to draw on, or a sequence with one per panel.
        loading: Settings that select runs, such as `seed=1`. For folders, also the arguments `model`, `task`, `loss`
            and `plugins` of `dsgd.load`.

    Returns:
        The matplotlib figure, or `ax` if it was given. `result.measure("spectrum")` gives one run's numbers.

    >>> import dsgd
    >>> result = dsgd.train(topology="ring", n=4, steps=2)
    >>> figure = dsgd.plot_spectra(result, out="spectrum.pdf", products=8, examples=32)
    """
    metric = SpectralDensity(examples, products, probes)
    _check_out(out)
    measured = measure_runs(_finished_runs(runs, device, loading), metric, twins)
    drawing = draw_spectra(measured, width, labels, ax)
    assert drawing is not None
    return finished_figure(drawing, out, ax)


def measure_runs(
    runs: Sequence[FinishedRun],
    metric: Landscape | SpectralDensity,
    twins: Sequence[str] | None = None,
    progress: Progress | None = None,
) -> list[MeasuredRun]:
    """Measure each run's averaged model and chosen twins. The rows also have `step`, `n`, `seed` and `examples`.

    Raises:
        KnobError: No run has one of the `twins`, there are too many models, or a run has no such landscape or spectrum.
    """
    chosen = _chosen_twins(runs, twins)
    models = sum(1 + len(names) for names in chosen)
    if models > MOST_MODELS:
        wanted = f"at most {MOST_MODELS}: select runs by their settings, such as n=16, or fewer twins"
        raise KnobError("runs", f"got {models} models for one figure; expected {wanted}")
    tick = counting(progress, models * metric.work)

    if isinstance(metric, Landscape) and metric.kind != "random" and len(runs) > 1:
        metric = replace(metric, reach=max(_reach_of(run, metric) for run in runs))

    measured = []
    losses = set()
    for finished, names in zip(runs, chosen, strict=True):
        run, snapshot = _with_chosen_twins(finished, names)
        with naming_gpu_errors(run.plain), keeping_freed_memory(), current_device(snapshot):
            row = metric.measure(snapshot, tick)
        _check_measured(finished, run, metric, row)
        row |= {
            "step": snapshot.step,
            "n": run.n,
            "seed": run.seed,
            "examples": min(metric.examples, len(snapshot.train.y)),
        }
        algorithm = run.algorithm if isinstance(run.algorithm, str) else name_of(run.algorithm)
        measured.append(MeasuredRun(finished.label, row, model_names(algorithm, [*snapshot.twins], run.fair_twins)))
        losses.add((run.task.data.load().sha256, repr(run.loss)))
        del snapshot  # before the next run's replicas
    if measured and all(constant_models(measured, "random")):
        raise KnobError("kind", "got random, along whose directions the loss is constant; expected eigenvectors")
    if len(losses) > 1:
        warnings.warn("the runs have different data or losses, so their scales may not be comparable", stacklevel=2)
    return measured


def _reach_of(run: FinishedRun, metric: Landscape) -> float:
    if metric.reach is not None:
        return metric.reach
    _, snapshot = run.load()
    with current_device(snapshot):
        return metric.reach_at(snapshot)


def _chosen_twins(runs: Sequence[FinishedRun], asked: Sequence[str] | None) -> list[list[str]]:
    """Return the twins to measure for each run."""
    if asked is not None:
        asked = [asked] if isinstance(asked, str) else asked
        known = dict.fromkeys(name for run in runs for name in run.twins)
        if "sam" in asked and "sam" not in known:  # the twin that figures call so
            asked = [*(name for name in asked if name != "sam"), *([*(known.keys() & SAM_TWINS)] or ["sam"])]
        for name in asked:
            if name not in known:
                raise bad_value(
                    "twins", name, f"some of {', '.join(known)}" if known else "none: the runs have no twins"
                )
        if asked and any(run.twin_params is None for run in runs):
            raise KnobError("twins", "got twins at the step of a snapshot; expected the end of training, or no twins")
        return [[name for name in run.twins if name in asked] for run in runs]

    chosen: list[list[str]] = []
    for run in runs:
        if run.twin_params is None:
            chosen.append([])
        elif run.folder and of_equivalence(run.folder):
            chosen.append([*run.twins[:2]])
        else:
            chosen.append([*run.twins])
    return chosen


def _with_chosen_twins(finished: FinishedRun, names: Sequence[str]) -> tuple[Run, Snapshot]:
    run, snapshot = finished.load()
    if not names or finished.twin_params is None:
        return run, snapshot
    leaves = {name: leaf for name, leaf in finished.twin_params().items() if name.partition("/")[0] in names}
    if not leaves:
        where = finished.folder or finished.label
        warnings.warn(f"{where} has not kept the weights of its twins; to draw them, train it anew", stacklevel=3)
    return run, with_twins(run, snapshot, leaves)


def _check_measured(
    finished: FinishedRun, run: Run, metric: Landscape | SpectralDensity, row: Mapping[str, Any]
) -> None:
    where = finished.folder or finished.label or "the result"
    if isinstance(metric, Landscape) and not row:
        raise KnobError(
            "kind", f"got {metric.kind}, which has no plane for the {run.n} replicas in {where}; expected random"
        )
    if isinstance(metric, SpectralDensity) and not row[NODES]:
        raise InputError(f"{where}: got a model whose Hessian is not finite; expected one that has not diverged")


def _check_out(out: str | Path | None) -> None:
    if out is not None:
        check_ending(Path(out), ENDINGS)


def _custom_code(loading: Mapping[str, Any], sources: Sequence[Source]) -> dict[str, Any]:
    """Return the keywords that bring custom code to `dsgd.load`. The other keywords select runs."""
    names = ["model", "data", "loss", "plugins"]
    keys = [key for source in sources if isinstance(source, Results) for key in source]
    sweeps_task = any("task" in dict(key.settings) for key in keys)
    if not (sweeps_task or "data" in loading or is_dataset_name(loading.get("task"))):
        names.append("task")
    return {name: value for name, value in loading.items() if name in names}


def _finished_runs(runs: Runs, device: str | torch.device | None, loading: Mapping[str, Any]) -> list[FinishedRun]:
    """Return the runs that the first argument of the functions above names."""
    given: list[Any]
    if isinstance(runs, Mapping) and not isinstance(runs, Results):
        titles, given = [*map(str, runs)], [*runs.values()]
    else:
        given = [*runs] if isinstance(runs, list | tuple) else [runs]
        titles = [""] * len(given)
    for one in given or [given]:
        if not isinstance(one, Source):
            wanted = "the result of dsgd.train, dsgd.sweep or dsgd.equivalence, or a folder"
            raise bad_value("runs", type(one).__name__, wanted)
    given = [one._trained_runs() if isinstance(one, Found) else one for one in given]
    code = _custom_code(loading, given)
    settings = {name: value for name, value in loading.items() if name not in code}
    has_results = any(isinstance(one, Results) for one in given)
    if settings and not has_results and not any(holds_runs(Path(one)) for one in given if isinstance(one, str | Path)):
        wanted = "model, task, loss or plugins: settings select among the runs of a sweep"
        raise ConfigError(f"{next(iter(settings))}: got it for single runs; expected {wanted}")

    def of_result(label: str, result: Result) -> FinishedRun:
        def twin_params() -> Mapping[str, torch.Tensor]:
            return result.twin_params or (read_twins(result.folder) if result.folder else {})

        try:
            run = result._run_for_metrics()
        except InputError as error:
            if result.run is not None:
                raise
            raise InputError(f"{error}. This function takes the same keyword arguments as dsgd.load") from None

        def replicas() -> tuple[Run, Snapshot]:
            return run, finished_snapshot(run, result.params, result._steps(), device, result.model_record)

        return FinishedRun(label, replicas, twin_params, twin_names(run.twins), result.folder)

    found = []
    for number, (title, one) in enumerate(zip(titles, given, strict=True), start=1):
        if isinstance(one, Result):
            default = one.folder.name if one.folder else f"run {number}"
            found.append(of_result(title or (default if len(given) > 1 else ""), one))
        elif isinstance(one, Results):
            one = one.select(**settings)
            if any(key not in one._recorded for key in one):
                raise KnobError("runs", "got results without folders; expected those of dsgd.sweep or dsgd.load_runs")
            known = dict(one._recorded.values())
            records = {key: read_record(one._recorded[key][0]) for key in one if not diverged(one[key])}
            if not records:
                raise KnobError("runs", "got only runs that diverged; expected a trained model")
            for label, path, _ in labelled(records, title):
                found.append(
                    of_result(label, load(path, **code) if known[path] is None else result_in(path, known[path]))
                )
        else:
            for label, path, _ in first_seeds(Path(one), settings, title, alone=len(given) == 1):
                found.append(of_result(label, load(path, **code)))
    return found
