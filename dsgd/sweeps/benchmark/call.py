"""`dsgd.benchmark`: tune a method and its baselines alike, and train the best settings on fresh seeds."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.analysis.histories import History
from dsgd.analysis.keys import RUN, Key
from dsgd.analysis.outcomes import diverged
from dsgd.backends.session import reusing_workers
from dsgd.errors import KnobError, bad_value
from dsgd.metrics import Accuracy, TokenLoss
from dsgd.recording.train_run import named_backend
from dsgd.result_columns import BEST
from dsgd.sweeps.benchmark.methods import BASELINES, MOMENTUM, Methods, check_rivals, methods_of
from dsgd.sweeps.benchmark.verdict import Benchmark
from dsgd.sweeps.convex_runs import names_optimum
from dsgd.sweeps.criteria import Compared, Criterion
from dsgd.sweeps.jobs import execute
from dsgd.sweeps.results.results import Results
from dsgd.sweeps.search import Search
from dsgd.sweeps.sweep import sweep
from dsgd.sweeps.trainer import Execution
from dsgd.sweeps.tuned import Tuned, tuned_runs
from dsgd.sweeps.tuning_job import TuningJob, default_score_metric, format_scores, with_exact_score
from dsgd.training.run import Run

if TYPE_CHECKING:
    from dsgd.backends import Backend

TUNING_SEEDS = 2
CONFIRMING = 100_000  # the offset of the seeds that confirm a learning rate; no call reports so many
TRIALS = "trials"


def benchmark(
    run: Run,
    *,
    out: str | Path,
    search: Mapping[str, Iterable[float]] | None = None,
    baselines: Iterable[Any] | Mapping[str, Any] = BASELINES,
    seeds: int = 10,
    maximize: Compared | None = None,
    minimize: Compared | None = None,
    validation: int | float | None = None,
    widen: int = 8,
    backend: Backend | Mapping[str, Any] | str | None = None,
    workers: int = 1,
    progress: bool = False,
) -> Benchmark:
    """Compare a run's algorithm with strong baselines, all tuned alike, and say whether it is better.

    Every method is tuned by the rule of `dsgd.tune`, on the run's seed and the next one. Its learning rates start at
    half, once and twice the run's. Its momentum is 0, 0.6 or 0.9: the algorithm's field `momentum` if it has one, and
    else that of `sgd`. Other optimizers keep their settings. The best settings then train on fresh seeds, which all
    methods share.

    The verdict compares your method with its rival: the baseline with the best tuning score among those that send at
    most 5 % more bytes. It names a winner if the Holm-corrected p-value of the score is below 0.05.

    Args:
        run: The run with your algorithm.
        out: The folder for all runs. Finished runs are reused, so after an edit only the edited method trains again.
        search: The values of further settings to tune for your method, such as `{"algorithm.beta": [0.3, 0.9]}`.
            "lr" and "momentum" replace the first grids of all methods.
        baselines: Algorithms, each of which takes the place of yours in the run. `dsgd.named(...)` or a dict names
            them, and may hold whole runs. A baseline that the run's settings do not support, or that trains at no
            learning rate, is listed with the reason. The algorithm `centralized` is a rival only if no other is left.
        seeds: The number of seeds to report.
        maximize: The score, as in `dsgd.tune`. By default it is the averaged model's accuracy, its loss, or a convex
            problem's squared distance to the optimum.
        minimize: A score for which lower is better, such as `"bytes until test_accuracy >= 0.9"`.
        validation: The training examples to hold out while tuning, as in `dsgd.tune`.
        widen: The maximum number of learning rates to add to a grid.
        backend: "local" (the default), "processes" or "ray", or a mapping such as `{"name": "ray", "actors": 4}`.
        workers: The maximum number of processes that train runs in parallel, as in `dsgd.sweep`.
        progress: Show the progress.

    Returns:
        A `Benchmark`, which prints the verdict above its table.

    Raises:
        ValueError: An argument is invalid, your method trains at no learning rate, or no baseline is left.
        StudyError: Some runs failed, other than by diverging.

    >>> import dsgd
    >>> run = dsgd.Run(task="least_squares", algorithm="extra", n=4, steps=10)
    >>> found = dsgd.benchmark(run, baselines=["consensus"], seeds=3, out="runs/verdict")  # doctest: +SKIP
    >>> found.table.save("table.tex")  # doctest: +SKIP
    """
    if type(seeds) is not int or seeds < 2:
        raise bad_value("seeds", seeds, "the number of seeds to report, at least 2")
    methods = methods_of(run, baselines, search or {})
    score = maximize or minimize
    _check_best_step(methods, score)
    job = _tuning_job(methods, run.seed, validation, maximize, minimize, widen)
    execution = Execution(backend=named_backend(backend), workers=workers, shows_progress=progress)
    first_seed = run.seed + TUNING_SEEDS

    with reusing_workers():
        tuned, criterion, methods = _tune(job, methods, out, execution)
        runs = {}
        for key, best in tuned.items():
            trials = {TRIALS: tuned._trials(run=key[RUN])}
            key = key.shown_as(Key(**dict(key.shown), **trials)).followed_by(dict(key.following) | trials)
            runs[key] = with_exact_score(best, score) if score else _with_default_score(best, criterion)
        results = sweep(
            runs,
            out,
            seed=range(first_seed, first_seed + seeds),
            backend=execution.backend,
            workers=workers,
            progress=progress,
            accepts_divergence=True,
        )
    if callable(score):
        results = _with_column(results, criterion.name, score)
    # The same labels serve whether or not a baseline is left out.
    results._whole = Results({**results, **{Key(run=name): [] for name in methods.left_out}})
    return Benchmark(methods.ours, results, tuned, methods.left_out)


def _check_best_step(methods: Methods, score: Compared | None) -> None:
    """Raise KnobError for a score at the best step, unless each run chooses that step. The test set must not."""
    if isinstance(score, str) and score.startswith(BEST):
        for name, method in methods.by_name.items():
            if not (method.run.keep_best or method.run.early_stopping):
                raise KnobError("keep_best", f"got none for {name}; expected it or early_stopping, to choose {score}")


def _tuning_job(
    methods: Methods,
    seed: int,
    validation: int | float | None,
    maximize: Compared | None,
    minimize: Compared | None,
    widen: int,
) -> TuningJob:
    names = dict.fromkeys(name for method in methods.by_name.values() for name in method.grid)
    search = Search.of(names)
    grids: dict[Key, Sequence[float]] = {}
    for name, method in methods.by_name.items():
        grids |= search.lines(Key(run=name), method.grid)
    tuning = {"seed": [seed + offset for offset in range(TUNING_SEEDS)]}
    confirming = {"seed": [CONFIRMING + one for one in tuning["seed"]]}
    rule = validation, maximize, minimize, widen
    return TuningJob(methods, grids, tuning, confirming, *rule, further=search.names[1:])


def _tune(job: TuningJob, methods: Methods, out: str | Path, execution: Execution) -> tuple[Tuned, Criterion, Methods]:
    """Return the best runs, the score, and the methods without the baselines that train at no learning rate."""
    choices, criterion, _ = execute(job, out, execution)
    job.check({line: choice for line, choice in choices.items() if line[RUN] == methods.ours})
    for sentence in (*job.search.edge_warnings(choices, closed=[MOMENTUM]), *job.end_warnings(choices, "widen")):
        warnings.warn(sentence, stacklevel=3)

    trained, left_out = dict(methods.by_name), dict(methods.left_out)
    for arm, line in job.search.best_lines(choices).items():
        if choices[line].best is None:
            del trained[arm[RUN]]
            scores = format_scores(choices[line], criterion.sign)
            left_out[arm[RUN]] = f"it trains at no learning rate without a failed one next to it ({scores})"
    check_rivals(trained, left_out)
    job = replace(job, grids={line: rates for line, rates in job.grids.items() if line[RUN] in trained})
    choices = {line: choices[line] for line in job.grids}
    tuned = tuned_runs(job, {RUN: [*trained], "seed": job.others["seed"][:1]}, [RUN], choices, criterion)
    return tuned, criterion, Methods(trained, left_out)


def _with_default_score(run: Run, criterion: Criterion) -> Run:
    """Return the run with the metric that its tuning has used, if its own metrics lack the score."""
    is_measured = any(isinstance(metric, Accuracy | TokenLoss) for metric in run.metrics)
    if is_measured or names_optimum(criterion.name):
        return run
    return replace(run, metrics=(*run.metrics, default_score_metric(run)()))


def _with_column(results: Results, column: str, of: Callable[[History], float | None]) -> Results:
    """Return the runs with a function of each history in the last row."""
    histories = {}
    for key, rows in results.items():
        histories[key] = rows if diverged(rows) else [*rows[:-1], {**rows[-1], column: of(rows)}]
    return results._with(histories)
