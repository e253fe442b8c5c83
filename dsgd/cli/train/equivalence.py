"""`dsgd equivalence`: read a run, compare it with centralized SGD and SAM, and print the answer."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import typer

from dsgd.analysis.keys import Key
from dsgd.backends.local import LocalBackend
from dsgd.checks.data_line import data_lines
from dsgd.cli import output
from dsgd.cli.plugins import config_file, known_parts, warn_of_changes
from dsgd.cli.train.cost_estimate import driver_peak, size_lines, sizes
from dsgd.cli.train.jobs import command_words, job_errors, typed_execution
from dsgd.cli.train.sweep import Point, points_of
from dsgd.config_parsing import ConfigError
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.errors import bad_value
from dsgd.provenance import fingerprint
from dsgd.recording.stored.opening import open_run
from dsgd.recording.stored.policy import SAME_EXAMPLES, Purpose, require
from dsgd.sam_equivalence.found import Found
from dsgd.sam_equivalence.measure import EquivalenceJob, estimate
from dsgd.sam_equivalence.screen import screen_of
from dsgd.storage.run_folder import RUNS, valid_name
from dsgd.sweeps.jobs import check_job, execute
from dsgd.training.run import Run

LR_FACTORS = "0.5,1,2"


@job_errors("seeds", "batches", "rate", "points", "examples", "lr_factors")
def answer(
    settings: TypedSettings, options: dict[str, Any], workers: int, storage: str | None, dry_run: bool, as_json: bool
) -> None:
    """Train the missing runs and print the answer; with `dry_run` only the cost."""
    with known_parts(settings.file, "dsgd.equivalence(run)", settings.words):
        points, _ = points_of(settings, None)
    config = points[0].config
    warn_of_changes(settings.content)
    # The answer would pass for one about the folder's run. Who overrides the task asks for other data.
    other_task = any(re.match(r"\s*task\b", word) for word in settings.words)
    if os.path.isdir(settings.file) and not other_task:
        remedy = f"give {config_file(Path(settings.file))} to train on the present data"
        require(open_run(Path(settings.file), config.run), Purpose.MEASURE, SAME_EXAMPLES, remedy)
    job = job_of(settings, points, options)
    # A sweep's folder is named by its first run, so that it stays the same if values are appended.
    name = "-".join([config.name, *(re.sub(r"\W", "_", key) for key in settings.sweep.swept)])
    folder = options["out"] = options["out"] or default_folder(name, config.run)
    typed = {name: value for name, value in options.items() if value not in ("fixed", LR_FACTORS)}
    command = command_words("equivalence", settings, **typed)
    execution = typed_execution(settings, workers, track=options["track"], storage=storage, command=command)
    if not dry_run:
        show(as_json, execute(job, folder, execution))
        return
    check_job(job, execution)
    cost = estimate(job.plans, folder, config.backend)
    output.say(*data_lines(point.config.run for point in points))
    largest: dict[str, Any] = {}
    if cost.missing and not isinstance(config.backend, LocalBackend):
        # Of each setting the largest batch size, and of these the run that needs the most memory
        each = (sizes([*plan.runs.values()][-1][0], config.backend, in_study=True)[0] for plan in job.plans.values())
        largest = driver_peak(config.run, config.backend) | max(each, key=lambda one: one["memory_bytes"])
        output.say(output.pairs(size_lines(largest)))
    output.show(asdict(cost) | largest | {"folder": str(folder)}, str(cost), as_json)


def default_folder(name: str, run: Run) -> Path:
    """Return the folder that an equivalence of this run has unless the user names one."""
    return RUNS / valid_name(f"equivalence-{name[:70]}-{fingerprint.key(run)[:8]}")


def job_of(settings: TypedSettings, points: Sequence[Point], options: dict[str, Any]) -> EquivalenceJob:
    """Return the job for each setting of a sweep, or for the only one."""
    runs = {}
    for point, choice in zip(points, settings.sweep.choices(), strict=True):
        # A key must be hashable, so lists and mappings stay as they were typed.
        values = {name: one for name, one in settings.sweep.values(choice).items() if not isinstance(one, list | dict)}
        runs[Key(**choice | values)] = point.config.run
    factors = None if options["lr_factors"].lower() == "none" else options["lr_factors"]
    baseline = options["baseline"] if options["baseline"] or options["no_baseline"] else None
    return EquivalenceJob.of(
        runs,
        batches=_numbers("batches", options["batches"], int, "totals such as 512,2048,8192"),
        lr_factors=_numbers("lr_factors", factors, float, "numbers such as 0.5,1,2, or none"),
        rate="scaled" if options["rate"] == "linear" else options["rate"],  # as lr_scaling names it
        baseline=baseline,
        **{name: options[name] for name in ("seeds", "points", "examples", "orders", "borrow_preconditioner")},
    )


def _numbers(option: str, text: str | None, kind: type, expected: str) -> tuple[Any, ...]:
    try:
        return () if text is None else tuple(map(kind, text.split(",")))
    except ValueError:
        raise bad_value(option, text, expected) from None


def show(as_json: bool, found: Found) -> None:
    """Print the answer. Raise typer.Exit if all runs diverged."""
    summary = found.summary()
    output.show(summary, screen_of(summary), as_json)
    if all(arm.conclusion == "diverged" for arm in found.arms.values()):
        raise typer.Exit(1)


def refuse_program(arguments: Sequence[str]) -> None:
    """Raise ConfigError for a Python file in place of the configuration."""
    if arguments and (file := arguments[0]).endswith(".py") and "=" not in file:
        raise ConfigError(
            f"{file}: got a program; expected a YAML file. Call dsgd.equivalence(run) in it, or name its "
            f"model by --model {shlex.quote(f'{file}:NAME')}, or load it by --plugin {shlex.quote(file)}"
        )
