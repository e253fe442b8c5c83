"""Hyper-parameter sweeps: `dsgd run` with several values trains every combination and prints a table.

    sweep.json  runs.csv  table.csv  runs/n-8_seed-0-1f3a9c2e ...

A run's folder is named by the values that differ and by a digest of all that decides its result. A finished run is
therefore reused exactly when the same run is asked for again.
"""

from __future__ import annotations

import hashlib
import json
import shlex
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import typer

from dsgd.cli import output
from dsgd.cli.info.doctor import warn_of_gpu
from dsgd.cli.results.sweep_tables import csv_of_runs, csv_of_table, in_print, run_row, table_of
from dsgd.cli.train.run import check_machine
from dsgd.config import BESIDE_RUN, ConfigError, content_of, load
from dsgd.config.overrides import with_overrides
from dsgd.config.sweeps import file_name_of, label_of, read_sweep
from dsgd.recording.display.progress import Together, study_progress
from dsgd.recording.recorded import warn_of_large_files
from dsgd.recording.same_run import distinct_folders
from dsgd.recording.signals import status_of, terminable
from dsgd.storage import host, run_folder
from dsgd.storage.files import disk_error, writable, write_atomically
from dsgd.storage.locks import Busy, locked, refuse_busy
from dsgd.study.analysis.loading import SWEEP as MARK
from dsgd.study.sweeps.store import RUNS_A_WORKER, KeptRuns, StudyError, default_workers, is_unwritten
from dsgd.training.engine.workload import workloads
from dsgd.training.provenance.fingerprint import key
from dsgd.training.provenance.plugins import named
from dsgd.training.validation.data_line import data_lines
from dsgd.training.validation.same_graphs import same_graphs_lines

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dsgd.config import Config
    from dsgd.config.sweeps import Choice, Sweep

__all__ = ["MARK", "Asked", "conduct", "read_sweep"]

FINISHED = ("ok", "diverged")


@dataclass(frozen=True)
class Asked:
    """The arguments of a sweep: values, configuration file, output folder, and number of processes (0: automatic)."""

    sweep: Sweep
    path: Path | None
    out: Path | None = None
    workers: int = 0

    def command(self) -> str:
        """Return the command that continues the sweep."""
        words = [*([str(self.path)] if self.path else []), *self.sweep.words]
        return shlex.join(["dsgd", "run", *words, *(["--out", str(self.out)] if self.out else []), *named()])

    def folder(self, name: str) -> Path:
        """Return `--out`, or a folder in `runs` whose name depends on the swept parameters, not on their values."""
        if self.out is not None:
            return self.out
        given = {} if self.path is None else content_of(self.path)
        given, _ = with_overrides(given, self.sweep.fixed())
        told = {name: value for name, value in given.items() if name not in BESIDE_RUN}
        digest = hashlib.sha256(json.dumps([told, sorted(self.sweep.swept)], sort_keys=True).encode()).hexdigest()
        return Path("runs") / run_folder.valid_name(f"sweep-{name[:80]}-{digest[:8]}")


@dataclass(frozen=True)
class Point:
    """One combination: its values as text, and the resulting configuration."""

    choice: Choice
    config: Config

    @property
    def label(self) -> str:
        return label_of(self.choice)


def points_of(asked: Asked) -> list[Point]:
    """Return all combinations. Raise ConfigError for any invalid one, and for two that are the same run."""
    points, problems = list[Point](), dict[str, str]()
    for choice in asked.sweep.choices():
        try:
            points.append(Point(choice, load(asked.path, asked.sweep.overrides(choice))))
        except ConfigError as error:
            problems |= {problem: label_of(choice) for problem in reversed(error.problems) if problem not in problems}
    if problems:
        lines = (f"{problem} (at {label}){_for_one_part(problem, asked.sweep)}" for problem, label in problems.items())
        raise ConfigError(*lines)
    _refuse_equal(points)
    return points


def _for_one_part(problem: str, sweep: Sweep) -> str:
    """Return the remedy if the problem is a parameter that some of the swept parts lack."""
    key, unknown, _ = problem.partition(": unknown key")
    part, _, parameter = key.rpartition(".")
    if not unknown or part not in sweep.swept:
        return ""
    return f"; give it only to those that have it: '{part}=ONE,{{name: OTHER, {parameter}: VALUE}}'"


def _refuse_equal(points: Sequence[Point]) -> None:
    seen: dict[str, str] = {}
    for point in points:
        if (other := seen.setdefault(repr(point.config.run), point.label)) != point.label:
            raise ConfigError(
                f"got {other} and {point.label}, which are the same run; expected different runs: another override "
                "sets the same parameter"
            )


def conduct(asked: Asked, as_json: bool) -> None:
    """Train the missing runs and print the table.

    Raises:
        typer.Exit: A signal ended the sweep.
        StudyError: The folder cannot be written, or some runs failed; the others are finished first.
    """
    points = points_of(asked)
    config = points[0].config
    folder = asked.folder(config.name)
    _refuse_foreign(folder)
    differing = {repr(replace(point.config.run, seed=0)): point.config for point in points}
    for one in differing.values():
        check_machine(one)
    warn_of_gpu(points[0].config.backend)
    warn_of_large_files([*differing.values()], folder)
    runs = [point.config.run for point in points]
    output.say(*data_lines(runs), *same_graphs_lines(runs), *workloads(runs))
    try:
        with terminable(), locked(folder):
            failed = _trained(asked, points, folder, as_json)
    except Busy as error:
        raise ConfigError(str(error)) from None
    except KeyboardInterrupt as error:
        output.say(_interrupted(points, folder, asked.command()))
        raise typer.Exit(status_of(error)) from None
    except OSError as error:
        if not is_unwritten(error, folder):
            raise
        raise StudyError(f"{disk_error(folder, error)}, then {asked.command()}") from None
    if failed:
        raise StudyError(failed)


def _interrupted(points: Sequence[Point], folder: Path, command: str) -> str:
    """Say which runs are kept, since those of a sweep have no checkpoints, and how to continue."""
    finished = sum(run_row("", {}, path)["status"] in FINISHED for path in folders_of(points, folder).values())
    then = "to print the table" if finished == len(points) else "to train the others"
    return f"interrupted; {finished} of {len(points)} runs are finished; {then}: {command}"


def _trained(asked: Asked, points: Sequence[Point], folder: Path, as_json: bool) -> str:
    """Train the runs and write the tables; return a sentence about failed runs, or an empty text."""
    began, backend = time.perf_counter(), points[0].config.backend
    folders = folders_of(points, folder)
    runs = {point.label: point.config.run for point in points}
    _write(folder, {"command": asked.command(), "finished": False})
    with study_progress() as count:
        meter = Together(count)
        kept = KeptRuns(
            folder,
            backend,
            (),
            meter,
            key,
            asked.workers or default_workers(backend),
            accepts_divergence=True,
            runs_a_worker=1 if asked.workers else RUNS_A_WORKER,
            advanced=meter.advanced,
        )
        try:
            trained, error = kept.train_missing(runs, folders), ""
        except StudyError as failed:
            trained, error = None, str(failed)
    rows = [run_row(p.label, asked.sweep.values(p.choice), folders[p.label]) for p in points]
    facts = {"trained": trained, "seconds": time.perf_counter() - began}
    summary = _summary(asked, folder, rows) | facts
    _write(folder, summary, csv_of_runs(rows), csv_of_table(summary["table"]))
    output.show(summary, in_print(summary), as_json)
    return error or _failures(rows)


def folders_of(points: Sequence[Point], folder: Path) -> dict[str, Path]:
    """Return each run's folder, named by its values and the digest of the run."""
    named = {p.label: folder / "runs" / f"{file_name_of(p.choice)}-{key(p.config.run)[:8]}" for p in points}
    return distinct_folders({p.label: p.config.run for p in points}, named)


def _summary(asked: Asked, folder: Path, rows: list[dict[str, Any]]) -> dict[str, Any]:
    swept = {name: [row["values"][name] for row in rows] for name in asked.sweep.swept}
    distinct = {name: [v for i, v in enumerate(values) if v not in values[:i]] for name, values in swept.items()}
    summary: dict[str, Any] = run_folder.jsonable(
        {
            "folder": folder,
            "command": asked.command(),
            "finished": all(row["status"] in FINISHED for row in rows),
            "swept": distinct,
            "versions": host.versions(),
            "git": host.git_commit(),
            "table": table_of(rows),
            "runs": rows,
        }
    )
    return summary


def _failures(rows: Sequence[dict[str, Any]]) -> str:
    ill = [row for row in rows if row["status"] != "ok"]
    if not ill:
        return ""
    return f"{len(ill)} of {len(rows)} runs, first {ill[0]['label']}: {ill[0].get('error', ill[0]['status'])}"


def _write(folder: Path, summary: dict[str, Any], runs: str = "", table: str = "") -> None:
    """Write the sweep's files, each whole or not at all; leave out empty CSV files."""
    for name, text in {"runs.csv": runs, "table.csv": table}.items():
        if text:
            write_atomically(folder / name, text)
    write_atomically(folder / MARK, run_folder.to_json(summary, indent=2) + "\n")


def _refuse_foreign(folder: Path) -> None:
    """Raise ConfigError unless the folder is writable, and new, empty or a sweep's."""
    try:
        refuse_busy(folder)
        if folder.is_symlink() or not (folder / MARK).is_file():
            run_folder.refuse_occupied(folder)
    except OSError as error:
        raise ConfigError(f"--out: {error}, or that of a sweep") from None
    if not writable(folder):
        raise ConfigError(f"--out: got {folder}, which cannot be written; expected a folder with write access")
