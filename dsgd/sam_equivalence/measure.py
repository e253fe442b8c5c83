"""`dsgd.equivalence`: train a run with its twins over seeds and batches, and report what SAM explains of it."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from dsgd.analysis.keys import Key, hashable
from dsgd.checks.data_line import data_lines
from dsgd.checks.fit import check, rehearse
from dsgd.checks.shift import predicts_tokens
from dsgd.errors import ConfigError, KnobError, bad_value
from dsgd.introspection.user_frames import with_short_traceback
from dsgd.models.own import Own
from dsgd.optim.learning_rates import Constant
from dsgd.recording.checkpointing import Keeping
from dsgd.recording.display.console import say
from dsgd.recording.stored.migrations import keeps_accuracy
from dsgd.recording.train_run import named_backend
from dsgd.reports.figures import standalone
from dsgd.sam_equivalence.answer import answer_of, further_findings
from dsgd.sam_equivalence.assumptions import ADAPTIVE, WEIGHTED_LOSS, broken
from dsgd.sam_equivalence.clauses import place_text
from dsgd.sam_equivalence.comparison import MISSES, compared
from dsgd.sam_equivalence.comparison_figure import comparison_of
from dsgd.sam_equivalence.cost import Cost, cost_of
from dsgd.sam_equivalence.curves import curves_of
from dsgd.sam_equivalence.failures import chance_limit
from dsgd.sam_equivalence.figure import figure_of, scaling_of
from dsgd.sam_equivalence.final_models import with_final_models
from dsgd.sam_equivalence.findings import DSGD, VARIANCE_COLUMN, Arm, History, arm_of
from dsgd.sam_equivalence.found import COMPARISON, CURVES, FIGURE, SCALING, Found
from dsgd.sam_equivalence.notes import baseline_note, caveats_of, details_of
from dsgd.sam_equivalence.plan import LR_FACTORS, Plan, Rate, Total, naming, plans_of
from dsgd.sam_equivalence.rivals import (
    draws_from_one_pool,
    own_name,
    rival_name,
    steps_by_plain_sgd,
    twin_is_centralized,
)
from dsgd.sam_equivalence.stored_answer import plans_in, refuse_lacking_metrics
from dsgd.sam_equivalence.tables import THE_FAIR_TWIN, table_of, with_main_table
from dsgd.sam_equivalence.trends import swept_gaps, trends_of, with_exponents
from dsgd.settings.choices import completes_settings
from dsgd.storage import host, run_folder
from dsgd.storage.files import write_atomically
from dsgd.storage.run_count import check_run_count, length_of
from dsgd.storage.run_state import state_of
from dsgd.sweeps.described_runs import describe_runs, restore_runs
from dsgd.sweeps.jobs import Trainer, execute
from dsgd.sweeps.late_binding import check_late_binding
from dsgd.sweeps.placement import Placed, place, plain_settings
from dsgd.sweeps.results.loading import EQUIVALENCE
from dsgd.sweeps.results.results import Results
from dsgd.sweeps.results.run_store import RESULTS, RIVAL, is_rival, read_contents, refuse_foreign
from dsgd.sweeps.results.setting import setting_line
from dsgd.sweeps.settings_grid import runs_of, split_arguments
from dsgd.sweeps.trainer import Execution
from dsgd.training.run import Run, twin_names

if TYPE_CHECKING:
    from dsgd.backends import Backend

REPORTS = ("report.html", "report.md", FIGURE, CURVES, COMPARISON)
PDF, CURVES_PDF, COMPARISON_PDF, LATEX = "answer.pdf", "accuracy.pdf", "comparison.pdf", "answer.tex"
SCALING_PDF = "scaling.pdf"
CAVEAT, DETAIL = "caveat", "detail"  # the two kinds of notes

Plans = Mapping[Key, Plan]  # by the swept settings


@completes_settings
@with_short_traceback
def equivalence(
    run: Run | Mapping[Key, Run] | Mapping[str, Any] | None = None,
    *,
    seeds: int = 5,
    batches: Iterable[int] = (),
    rate: Rate = "fixed",
    points: int | None = None,
    examples: int = 256,
    orders: bool = False,
    borrow_preconditioner: bool = False,
    baseline: bool | None = None,
    lr_factors: Iterable[float] = LR_FACTORS,
    out: str | Path | None = None,
    backend: Backend | Mapping[str, Any] | str | None = None,
    workers: int = 1,
    progress: bool = True,
    checkpoint_every: int = 0,
    track: Sequence[str] = (),
    storage: str | Path | None = None,
    **settings: Any,
) -> Found:
    """Compare D-SGD's accuracy and sharpness with centralized training's, and measure how much SAM explains.

    Each seed trains D-SGD, its fair twin (D-SGD with exact averaging), its SAM twin and centralized models on the same
    mini-batches. dsgd keeps the run's `twins`, but replaces its `metrics`. Next-token prediction and tasks without
    classes are compared by their loss. The batch sizes, a swept number and swept graphs each get a trend.

    Args:
        run: An optional base run with two or more replicas, or the runs that `dsgd.tune` or `dsgd.grid` returns. It may
            also be a dict of `settings`.
        seeds: The number of seeds, starting at the run's seed. Confidence intervals need two or more. `seed=range(3)`
            sets both the first seed and the number.
        batches: Total batch sizes over all replicas, each a multiple of `n`. All train for the run's number of steps.
            The default is the run's total batch size.
        rate: The learning rate at each of the `batches`: "fixed", "scaled" by the ratio of the total batch size to the
            run's, or "sqrt" for the square root of that ratio. In a sweep over n, the smallest total counts. A run
            with `lr_scaling` follows that rule instead. Zhu et al.'s claim on batch size is about "scaled".
        points: The number of evaluations of gradients and sharpness during training: by default 2, or 4 with `batches`.
            With 0, only the final accuracy and sharpness are compared.
        examples: The number of training examples in these evaluations.
        orders: Also shrink the replicas' deviations, measure the orders of the theorem's terms in them, and train the
            antithetic twin. An evaluation then takes about a hundred times as many gradients.
        borrow_preconditioner: With an adaptive optimizer, let the twins use the replicas' second moments.
        baseline: Also train the centralized SAM baseline, the twin `spectral_sam`, wherever it is supported. By default
            it is trained only on IID data.
        lr_factors: Train centralized models, each with one optimizer, at these multiples of the learning rate; by
            default 0.5, 1 and 2. dsgd adds the factor 1. With `[]` there are no such runs, and D-SGD is compared with
            its fair twin.
        out: The folder for the runs, report.html, the figures and answer.tex. Finished runs are reused.
        backend: "local" (the default), "processes" or "ray", or a mapping such as `{"name": "ray", "actors": 4}`.
        workers: The maximum number of processes that train runs in parallel, as in `dsgd.sweep`.
        progress: Describe the data first, and show the progress.
        checkpoint_every: The number of steps between two checkpoints of a run, in addition to one every ten minutes.
        track: A list of experiment loggers: "tensorboard", "wandb" or "mlflow". They need `out`.
        storage: A shared path or a URL such as `s3://bucket/name`. It keeps a copy of `out`, from which the same call
            resumes on any machine.
        settings: Keywords of `dsgd.Run`, and dotted keys. They change a given run as `Run.with_settings` does. Lists,
            ranges and `dsgd.named` are swept.

    Returns:
        A `Found` object with the answer, the numbers and their confidence intervals, and the theorem's assumptions that
        the run breaks.

    Raises:
        ValueError: An argument is invalid, or the folder holds something else. Nothing has been written.
        StudyError: Some runs failed. The others are finished, and the next call trains the missing runs.

    >>> import dsgd
    >>> run = dsgd.Run(topology="ring", n=4, lr=0.5, batch_size=8, steps=4)
    >>> found = dsgd.equivalence(run, seeds=2, points=1, examples=32, progress=False)
    >>> print(found.answer)
    Compared with centralized SGD, ...
    """
    if isinstance(batches, str) or not isinstance(batches, Iterable):
        raise KnobError("batches", f"got {batches!r}; expected a list of totals, such as [512, 2048]")
    if isinstance(lr_factors, str) or not isinstance(lr_factors, Iterable):
        raise KnobError("lr_factors", f"got {lr_factors!r}; expected a list such as [0.5, 1, 2], or []")
    measured = {"points": points, "examples": examples, "orders": orders}
    twins = {"borrow_preconditioner": borrow_preconditioner, "baseline": baseline, "lr_factors": tuple(lr_factors)}
    runs: Any = run
    if settings or isinstance(run, Mapping | None):
        runs, settings = split_arguments(equivalence, run, settings)
        if isinstance(settings.get("seed"), list | range):
            check_run_count({"seed": length_of(settings["seed"])})
            settings["seed"], seeds = _first_and_count([*settings["seed"]], seeds)
        runs = _without_common_seed(runs_of(runs, settings))
    job = EquivalenceJob.of(runs, seeds=seeds, batches=tuple(batches), rate=rate, **measured, **twins)
    if (track or storage) and out is None:
        raise ConfigError(f"out: missing; {'track' if track else 'storage'} needs the folder of the runs")
    options: dict[str, Any] = {"workers": workers, "track": track, "shows_progress": progress, "storage": storage}
    return execute(job, out, Execution(backend=named_backend(backend), keeping=Keeping(checkpoint_every), **options))


def _first_and_count(swept: list[int], seeds: int) -> tuple[int, int]:
    """Return the seeds of `seed=range(3)` as the run's seed and the argument `seeds`."""
    if not (swept and isinstance(swept[0], int)) or swept != [*range(swept[0], swept[0] + len(swept))]:
        raise bad_value("seed", swept, "consecutive seeds, such as range(5)")
    if seeds not in (Plan.seeds, len(swept)):
        raise bad_value("seeds", seeds, f"{len(swept)}, the number of values of seed")
    return swept[0], len(swept)


def _without_common_seed(runs: Mapping[Any, Run]) -> Mapping[Any, Run]:
    """Drop the seed from the keys if it is the same in all, as in the runs of a tuning on one seed."""
    if all(isinstance(key, Key) for key in runs) and len({dict(key).get("seed") for key in runs} - {None}) == 1:
        return {key.without(["seed"]): run for key, run in runs.items()}
    return runs


@dataclass(frozen=True)
class EquivalenceJob:
    """The plan of each swept setting, and the `options` of `plans_of` that have made them."""

    kind: ClassVar[str] = "equivalence"
    plans: Plans
    options: Mapping[str, Any]

    @classmethod
    def of(cls, runs: Run | Mapping[Key, Run], **options: Any) -> EquivalenceJob:
        plans = plans_of(runs, **options)
        check_late_binding({str(key): plan.run for key, plan in plans.items()})
        return cls(plans, options)

    def samples(self) -> Iterable[Run]:
        # The twins need memory too. The smallest batch stands for all: one that is too large gets a message of its own.
        return [plan.first for plan in self.plans.values()]

    def describe(self) -> dict[str, Any]:
        return {"runs": describe_runs({key: plan.run for key, plan in self.plans.items()}), "options": self.options}

    @classmethod
    def restore(cls, description: Mapping[str, Any]) -> EquivalenceJob | None:
        runs = restore_runs(description["runs"])
        options = {name: hashable(value) for name, value in description["options"].items()}
        return cls.of(runs, **options) if runs else None

    def conduct(self, trainer: Trainer) -> Found:
        """Train the missing runs, and write the report unless the folder is temporary."""
        kept, folder = trainer.kept, trainer.kept.folder
        plans, placed = _prepared(self.plans, folder, trainer)
        if kept.shows_progress:
            cost = cost_of([*plans.values()], _missing(placed), kept.backend, timed=False)
            reused = [str(cost)] if cost.missing < cost.runs else []
            say(*_of_others(placed), *reused, *data_lines(placed.runs.values()))
        facts: dict[str, Any] = {"command": shlex.join(kept.command) or None, "finished": False}
        # A report of other seeds or batches must not outlive an interruption as if it were this one's.
        trainer.mark(
            EQUIVALENCE, facts, outdated=(*REPORTS, PDF, CURVES_PDF, COMPARISON_PDF, LATEX, SCALING, SCALING_PDF)
        )
        trainer.train(placed)
        found = _found(plans, placed.folders, None if kept.temporary else folder)
        if not kept.temporary:
            assert found.curves is not None
            assert found.comparison is not None
            texts = (found.page(), found.markdown(), *map(standalone, (found.figure, found.curves, found.comparison)))
            for name, text in zip(REPORTS, texts, strict=True):
                write_atomically(folder / name, text)
            if found.scaling:
                write_atomically(folder / SCALING, standalone(found.scaling))
            found.save_curves(folder / CURVES_PDF)
            found.save(folder / LATEX)
            facts |= {"finished": True, "runs": len(_own_folders(placed)), "versions": host.versions()}
            write_atomically(folder / EQUIVALENCE, run_folder.to_json(facts | found.summary(), indent=2) + "\n")
        return found


def estimate(plans: Plans, folder: Path, backend: Backend) -> Cost:
    """Return the cost of the runs that the folder lacks, and write nothing."""
    refuse_foreign(folder, EquivalenceJob.kind)
    if not folder.exists():  # naming the runs' folders would take gradients of each seed's model
        _check_start(plans)
        runs: list[Run] = []
        for _, key, run in _requested(plans):
            if RIVAL not in dict(key.settings) or run not in runs:  # settings may share their rivals
                runs.append(run)
        return cost_of([*plans.values()], runs, backend, timed=True)
    plans, placed = _prepared(plans, folder)
    return cost_of([*plans.values()], _missing(placed), backend, timed=True)


def _missing(placed: Placed) -> list[Run]:
    by_folder = {placed.folders[label]: run for label, run in placed.runs.items()}
    return [run for path, run in by_folder.items() if read_contents(path).state not in RESULTS]


def _own_folders(placed: Placed) -> list[Path]:
    """Return the folders of the D-SGD runs."""
    return [placed.folders[entry.label] for entry in placed.request.entries if not is_rival(entry)]


def _check_start(plans: Plans) -> None:
    """Raise ValueError if a run cannot start."""
    for key, plan in plans.items():
        for total, seeded in plan.runs.items():
            with naming(key):
                try:
                    rehearse(seeded[0])
                    for run in seeded[1:]:  # shards are drawn by the seed
                        check(run)
                except KnobError as error:
                    if not plan.batches or error.knob != "batch_size":
                        raise
                    raise KnobError("batches", f"got {total}, which gives each replica a {error}") from None


def _prepared(plans: Plans, folder: Path, trainer: Trainer | None = None) -> tuple[Plans, Placed]:
    """Return the plans as they suit the folder, and their runs. Raise ValueError if they cannot start there."""
    is_resumed = trainer is not None and trainer.recorded is not None
    refuse_lacking_metrics(folder, is_resumed and any(steps_by_plain_sgd(plan.run) for plan in plans.values()))
    plans = plans_in(folder, plans)
    _check_start(plans)
    return plans, _placed(plans, folder, trainer)


def _requested(plans: Plans) -> Iterator[tuple[str, Key, Run]]:
    """Yield each run with its label and its key."""
    for key, plan in plans.items():
        for total, seeded in plan.runs.items():
            settings = {"batch": total, **plain_settings(key)}
            for run in seeded:
                yield _label(key, total, run), Key(**settings, seed=run.seed), run
            for factor, rivals in plan.rivals[total].items():
                for run in rivals:
                    yield _label(key, total, run, factor), Key(**settings, **{RIVAL: factor}, seed=run.seed), run


def _placed(plans: Plans, folder: Path, trainer: Trainer | None) -> Placed:
    runs, keys, prefixes = {}, {}, {}
    for label, key, run in _requested(plans):
        if label in runs:
            raise KnobError("run", f"got two settings that both print as {label}; expected distinct names")
        runs[label], keys[label] = run, key
        name = label
        if RIVAL in dict(key.settings):  # without the swept settings in their names, equal rivals share a folder
            name = f"centralized_lr-{run.when(0).lr_max:g}_batch-{key['batch']}_seed-{run.seed}"
        prefixes[label] = re.sub(r"[^A-Za-z0-9._]+", "-", name.replace(" ", "_"))[-80:].strip("-._")
    return place(folder, trainer.with_defaults(runs) if trainer else runs, keys, prefixes)


def _of_others(placed: Placed) -> list[str]:
    """Say why runs start anew, if the folder holds others with their settings and seed."""
    own = set(_own_folders(placed))
    new = {path: placed.runs[label].seed for label, path in placed.folders.items() if path in own and not path.exists()}
    if not any(
        any(path.parent.glob(f"{path.name.partition('_seed-')[0]}_seed-{seed}-*")) for path, seed in new.items()
    ):
        return []
    sentence = "the folder holds runs with these seeds but another model, data or setting; they are kept, and not used"
    if any(isinstance(run.model, Own) and run.model.module is not None for run in placed.runs.values()):
        sentence += ". A module has new weights in each process: pass its class, or call torch.manual_seed before it"
    return [sentence]


def _label(key: Key, total: Total, run: Run, factor: float | None = None) -> str:
    rival = "" if factor is None else f"centralized-x{factor:g}_"
    return f"{Key(**plain_settings(key))} {rival}batch-{total}_seed-{run.seed}".lstrip()


def _read_arm(key: Key, plan: Plan, total: Total, folders: Mapping[str, Path]) -> tuple[Arm, dict[int, History]]:
    """Return the findings at one setting and batch size, and the histories of its finished D-SGD runs."""
    seeded = plan.runs[total]
    histories, diverged = _read_runs({run.seed: folders[_label(key, total, run)] for run in seeded})
    rivals = {}
    for factor, runs in plan.rivals[total].items():
        rivals[factor], _ = _read_runs({run.seed: folders[_label(key, total, run, factor)] for run in runs})

    sentences = [f"seed {seed}: {summary['error'].partition(';')[0]}" for seed, summary in diverged.items()]
    is_linear = twin_is_centralized(plan.run)
    data = plan.run.task.data.load()
    pool = len(data.train) if draws_from_one_pool(seeded[0]) else 0
    measured = histories
    if plan.measures_ends and plan.decays:  # the mean of those regularisers would be biased
        blank = dict.fromkeys(("explained_regulariser", VARIANCE_COLUMN))
        measured = {seed: [{**row, **blank} for row in history] for seed, history in histories.items()}
    arm = replace(
        arm_of(total, measured, twin_names(seeded[0].twins), sentences, pool, len(plan.steps)),
        diverged_twins=tuple(sorted({summary.get("diverged_twin") or DSGD for summary in diverged.values()})),
        name=own_name(plan.run),
        settings=plain_settings(key),
        lr=seeded[0].when(0).lr_max,
        compared_with=rival_name(plan.run) if is_linear or rivals else THE_FAIR_TWIN,
        twin_is_centralized=is_linear,
        is_plain_sgd=steps_by_plain_sgd(plan.run),
        by_loss=predicts_tokens(plan.run.task) and not keeps_accuracy(folders.values()),
        test_examples=len(data.test),
    )
    chance = {"train": chance_limit(data.train), "test": chance_limit(data.test)}
    return compared(with_final_models(arm, histories, rivals, chance)), histories


def _read_runs(folders: Mapping[int, Path]) -> tuple[dict[int, History], dict[int, dict[str, Any]]]:
    """Return the histories of the finished runs by seed, and the summaries of those that diverged."""
    histories: dict[int, History] = {}
    diverged = {}
    for seed, path in folders.items():
        if state_of(summary := run_folder.read_summary(path)) == "diverged":
            diverged[seed] = summary
        else:
            histories[seed] = run_folder.read_history(path)
    return histories, diverged


def _found(plans: Plans, folders: Mapping[str, Path], folder: Path | None) -> Found:
    """Read the finished runs, and draw the conclusions."""
    by_key: dict[Total | Key, Arm] = {}
    trained: dict[Key, History] = {}
    recorded: dict[Key, tuple[Path, Run]] = {}
    graph_setting, gaps = swept_gaps({key: plan.run for key, plan in plans.items()})
    # The settings for which each sentence holds, by its heading: the name of an assumption, `CAVEAT` or `DETAIL`
    said: dict[tuple[str, str], list[str]] = {}
    for key, plan in plans.items():
        own = []
        finished: list[History] = []
        for total, seeded in plan.runs.items():
            arm, histories = _read_arm(key, plan, total, folders)
            own.append(arm := replace(arm, graph_setting=graph_setting, spectral_gap=gaps.get(key)))
            swept = key.extended("batch", total) if len(plan.runs) > 1 else key
            by_key[swept if key.settings else total] = arm
            finished += histories.values()
            for run in seeded:
                if run.seed in histories:
                    shown = Key(**arm.settings | {"total batch": total, "seed": run.seed})
                    run_key = key.extended("batch", total).extended("seed", run.seed).shown_as(shown)
                    trained[run_key] = histories[run.seed]
                    recorded[run_key] = folders[_label(key, total, run)], run
        for sentence in dict.fromkeys(_remarks(plan, own, finished, len(plans) > 1)):
            said.setdefault(sentence, []).append(place_text(own[0].settings))

    texts: dict[str, list[str]] = {}
    for (name, text), where in said.items():
        texts.setdefault(name, []).append(text if len(where) == len(plans) else f"{text} (For {'; '.join(where)}.)")
    arms = [*map(with_main_table, with_exponents([*by_key.values()]))]
    caveats = [*further_findings(arms), *texts.get(WEIGHTED_LOSS, ()), *texts.pop(CAVEAT, ())]
    details = texts.pop(DETAIL, [])
    sampled = any(plan.curve_examples < len(plan.run.task.data.load().test) for plan in plans.values())
    trends = next(iter(trends_of(arms).values()), [])
    return Found(
        answer_of(arms),
        _setting(plans, arms),
        {name: " ".join(sentences) for name, sentences in texts.items()},
        dict(zip(by_key, arms, strict=True)),
        trends[0].power() if len(trends) == 1 else None,
        table_of(arms),
        figure_of(arms, folder and folder / PDF),
        [*caveats, *details],
        folder,
        curves_of(arms, sampled),
        comparison_of(arms, folder and folder / COMPARISON_PDF),
        Results(trained, recorded) if folder else None,
        scaling=scaling_of(arms, trends, folder and folder / SCALING_PDF) if trends else None,
        caveats=caveats,
        _has_sampled_curves=sampled,
    )


def _remarks(
    plan: Plan, arms: Sequence[Arm], histories: Sequence[History], in_sweep: bool
) -> Iterator[tuple[str, str]]:
    """Yield the broken assumptions and the notes of one setting, each after its heading."""
    kinks = next((row["explained_kinks"] for rows in histories for row in rows if row.get("explained_kinks")), "")
    assumptions = broken(plan.first, kinks)
    yield from assumptions.items()
    yield from ((CAVEAT, note) for note in caveats_of(plan, arms, histories))
    if ADAPTIVE in assumptions and any(arm.conclusion in MISSES for arm in arms):
        yield CAVEAT, assumptions[ADAPTIVE]
    if note := baseline_note(plan, arms):
        has_row = len(arms) == 1 and not in_sweep  # in the table below the answer
        yield (CAVEAT if has_row else DETAIL), note
    yield from ((DETAIL, note) for note in details_of(plan, arms, histories))


def _setting(plans: Plans, arms: Sequence[Arm]) -> str:
    """Say what was trained and tested."""
    sentences = [setting_line(plan.first for plan in plans.values())]
    if len({arm.lr for arm in arms}) == 1:
        is_constant = all(isinstance(plan.run.learning_rate, Constant) for plan in plans.values())
        label = "Learning rate" if is_constant else "Peak learning rate"
        sentences.append(f"{label}: {arms[0].lr:g}.")
    plan = next(iter(plans.values()))
    return " ".join([*sentences, _seeds(plan), f"Test examples: {arms[0].test_examples:,}."])


def _seeds(plan: Plan) -> str:
    first, last = plan.run.seed, plan.run.seed + plan.seeds - 1
    return f"Seeds: {first} to {last}." if plan.seeds > 1 else f"Seed: {first}."
