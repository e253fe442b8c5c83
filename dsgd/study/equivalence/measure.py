"""`dsgd.equivalence`: train a run with its twins over seeds and batches, and report what SAM explains of it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from dsgd.errors import ConfigError, KnobError
from dsgd.models.own import Own
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.display.console import say
from dsgd.recording.display.progress import study_progress
from dsgd.recording.train_run import named_backend
from dsgd.reports.figures import standalone
from dsgd.storage import host, run_folder
from dsgd.storage.files import write_atomically
from dsgd.storage.locks import locked
from dsgd.study.analysis.keys import Key
from dsgd.study.analysis.loading import EQUIVALENCE
from dsgd.study.equivalence.answer import answer_of, table_of
from dsgd.study.equivalence.assumptions import broken
from dsgd.study.equivalence.cost import Cost, cost_of
from dsgd.study.equivalence.figure import figure_of
from dsgd.study.equivalence.findings import History, arm_of, power_of
from dsgd.study.equivalence.found import FIGURE, Found
from dsgd.study.equivalence.notes import notes_of
from dsgd.study.equivalence.plan import Plan, Rate, Total
from dsgd.study.run_store import RESULTS, read_contents, refuse_foreign
from dsgd.study.setting import setting_line
from dsgd.study.sweeps.placement import Placed, place
from dsgd.study.sweeps.trainer import KeptRuns
from dsgd.training.run import Run, twin_names
from dsgd.training.validation.data_line import data_lines
from dsgd.training.validation.fit import check, rehearse

if TYPE_CHECKING:
    from dsgd.backends import Backend

REPORTS = ("report.html", "report.md", FIGURE)


def equivalence(
    run: Run,
    *,
    seeds: int = 5,
    batches: Iterable[int] = (),
    rate: Rate = "fixed",
    points: int = 4,
    examples: int = 256,
    orders: bool = False,
    borrow_preconditioner: bool = False,
    out: str | Path | None = None,
    backend: Backend | Mapping[str, Any] | str | None = None,
    workers: int = 1,
    progress: bool = True,
    checkpoint_every: int = 0,
    track: Sequence[str] = (),
) -> Found:
    """Measure how much of a run's difference from centralized training average-direction SAM explains.

    Each seed trains D-SGD, a centralized twin and a SAM twin on the same mini-batches. The run's own twins join them;
    its metrics are replaced.

    Args:
        run: Any run of two or more replicas.
        seeds: The number of seeds, from the run's seed on. Intervals need two or more.
        batches: Total batches, each a multiple of n; all take the run's steps. Without them, the run's own batch.
        rate: The learning rate is "fixed", or "scaled" by a batch over the run's own total batch.
        points: The number of measurements during the training.
        examples: The training examples on which gradients and sharpness are measured.
        orders: Also measure the orders in the spread that the theorem states. It takes a hundred times the gradients.
        borrow_preconditioner: Let the twins divide by the replicas' second moments, under an adaptive optimizer.
        out: The folder for the runs and report.html. Finished runs in it are reused, so the same call continues.
        backend: local, processes or ray, by name or with settings: `{"name": "ray", "actors": 4}`.
        workers: The processes that train at the same time, as for `dsgd.sweep`.
        progress: Say the cost first, and show the progress.
        checkpoint_every: The steps between two checkpoints of a run, besides those every ten minutes.
        track: Experiment loggers by name: tensorboard, wandb, mlflow. They need `out`.

    Returns:
        The answer, the numbers with their intervals, and the assumptions of the theorem that the run breaks.

    Raises:
        ValueError: An argument is wrong, or the folder holds something else. Nothing has been written.
        StudyError: Some runs failed. The others are finished, and the next call trains the missing ones.
    """
    if isinstance(batches, str) or not isinstance(batches, Iterable):
        raise KnobError("batches", f"got {batches!r}; expected a list of totals, such as [512, 2048]")
    plan = Plan(run, seeds, tuple(batches), rate, points, examples, orders, borrow_preconditioner)
    if track and out is None:
        raise ConfigError("out: missing; track needs the folder of the runs")
    with TemporaryDirectory(prefix="dsgd-") if out is None else nullcontext(out) as folder:
        how: dict[str, Any] = {"keeping": Keeping(checkpoint_every), "track": track, "temporary": out is None}
        return conduct(plan, KeptRuns(Path(folder), named_backend(backend), workers, **how), progress=progress)


def conduct(plan: Plan, store: KeptRuns, *, progress: bool = True, command: str | None = None) -> Found:
    """Train the missing runs of a plan, and write the report unless the folder is temporary; `command` continues it."""
    folder, backend, kept = store.folder, store.backend, not store.temporary
    placed = _placed(plan, folder)
    runs, folders, missing = placed.runs, placed.folders, _missing(placed)
    if progress:
        say(*_of_others(plan, folders), str(cost_of(plan, missing, backend)), *data_lines(runs.values()))
    with locked(folder):
        # A report of other seeds or batches must not outlive an interruption as if it were this one's.
        write_atomically(folder / EQUIVALENCE, run_folder.to_json({"command": command, "finished": False}) + "\n")
        for name in REPORTS:
            (folder / name).unlink(missing_ok=True)
        with study_progress() if progress and missing else nullcontext(store.progress) as count:
            replace(store, progress=count, accepts_divergence=True).train_missing(placed)
        found = _found(plan, folders, folder if kept else None)
        if kept:
            for name, text in zip(REPORTS, (found.page(), found.markdown(), standalone(found.figure)), strict=True):
                write_atomically(folder / name, text)
            facts = {"command": command, "finished": True, "runs": len(runs), "versions": host.versions()}
            write_atomically(folder / EQUIVALENCE, run_folder.to_json(facts | found.summary(), indent=2) + "\n")
    return found


def estimate(plan: Plan, folder: Path, backend: Backend) -> Cost:
    """Return the cost of the runs that the folder lacks, and write nothing."""
    return cost_of(plan, _missing(_placed(plan, folder)), backend)


def _missing(placed: Placed) -> list[Run]:
    return [run for label, run in placed.runs.items() if read_contents(placed.folders[label]).state not in RESULTS]


def _placed(plan: Plan, folder: Path) -> Placed:
    """Return the runs with their folders. Raise ValueError if they cannot start, or cannot go there."""
    refuse_foreign(folder, EQUIVALENCE, "an earlier dsgd equivalence")
    for total, seeded in plan.runs.items():
        try:
            rehearse(seeded[0])
            for run in seeded[1:]:  # shares are drawn by the seed
                check(run)
        except KnobError as error:
            if not plan.batches or error.knob != "batch_size":
                raise
            raise KnobError("batches", f"got {total}, which gives each replica a {error}") from None
    runs = {_label(total, run): run for total, seeded in plan.runs.items() for run in seeded}
    keys = {_label(total, run): Key(batch=total, seed=run.seed) for total, some in plan.runs.items() for run in some}
    return place(folder, runs, keys, {label: label for label in runs})


def _of_others(plan: Plan, folders: Mapping[str, Path]) -> list[str]:
    """Say why runs start anew, if the folder holds others with their batch and seed."""
    if not any(any(path.parent.glob(f"{label}-*")) for label, path in folders.items() if not path.exists()):
        return []
    sentence = "the folder holds runs with these seeds but another model, data or setting; they are kept, and not used"
    if isinstance(plan.run.model, Own) and plan.run.model.module is not None:
        sentence += ". A module has new weights in each process: pass its class, or call torch.manual_seed before it"
    return [sentence]


def _label(total: Total, run: Run) -> str:
    return f"batch-{total}_seed-{run.seed}"


def _found(plan: Plan, folders: Mapping[str, Path], folder: Path | None) -> Found:
    """Read the finished runs, and draw the conclusions."""
    first = next(iter(plan.runs.values()))[0]
    twins, arms = twin_names(first.twins), []
    histories: dict[Total, dict[int, History]] = {total: {} for total in plan.runs}
    for total, seeded in plan.runs.items():
        diverged = []
        for run in seeded:
            path = folders[_label(total, run)]
            if "diverged_after" in (summary := run_folder.read_summary(path)):
                diverged.append(f"seed {run.seed}: {summary['error'].partition(';')[0]}")
            else:
                histories[total][run.seed] = run_folder.read_history(path)
        arms.append(arm_of(total, list(histories[total].values()), twins, diverged))
    power = power_of(histories) if len(arms) > 1 else None
    finished = [history for by_seed in histories.values() for history in by_seed.values()]
    kinks = next((row["explained_kinks"] for rows in finished for row in rows if row.get("explained_kinks")), "")
    return Found(
        answer_of(arms, power, plan.rate),
        f"{setting_line([first])} {_seeds(plan)}",
        broken(first, kinks),
        {arm.batch: arm for arm in arms},
        power,
        table_of(arms, power, twins, plan.steps),
        figure_of(arms, power, twins),
        list(notes_of(plan, arms, finished)),
        folder,
    )


def _seeds(plan: Plan) -> str:
    seeds = f"{plan.seeds} seeds from {plan.run.seed}" if plan.seeds > 1 else f"Seed {plan.run.seed}"
    return f"{seeds}, measured on up to {plan.examples} training examples."
