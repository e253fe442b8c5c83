"""Hyper-parameter sweeps: `dsgd run` with several values trains every combination and prints a table.

    sweep.json  runs.csv  table.csv  run_index/  runs/n-8_seed-0-1f3a9c2e ...

A run's folder is named by the values that differ and by a digest of all that decides its result. A finished run is
therefore reused exactly when the same run is asked for again.
"""

from __future__ import annotations

import hashlib
import json
import shlex
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import typer

from dsgd.cli import output
from dsgd.cli.info.doctor import warn_of_gpu
from dsgd.cli.plugins import typed_overrides
from dsgd.cli.results.next_commands import argument
from dsgd.cli.results.sweep_tables import cached_summary, csv_of_runs, csv_of_table, in_print, run_row, table_of
from dsgd.cli.train.checks import as_options, check_machine
from dsgd.config import BESIDE_RUN, ConfigError, content_of, load
from dsgd.config.checks import check_model
from dsgd.config.overrides import with_overrides
from dsgd.config.sweeps import file_name_of, key_of, label_of, read_sweep
from dsgd.recording.display.progress import study_progress
from dsgd.recording.recorded import resume_command, warn_of_large_files
from dsgd.recording.signals import status_of, terminable
from dsgd.storage import host, run_folder
from dsgd.storage.files import disk_error, is_unwritten, write_atomically
from dsgd.storage.launch import current_launch
from dsgd.storage.locks import Busy
from dsgd.storage.mirror import mirrored, storage_option
from dsgd.storage.run_index import INDEX
from dsgd.study.analysis.keys import Key
from dsgd.study.run_store import LENGTHS, RESULTS, read_requests, read_store, refuse_foreign
from dsgd.study.run_store import SWEEP as MARK
from dsgd.study.sweeps import RUNS_A_WORKER, StudyError
from dsgd.study.sweeps.placement import Placed, place
from dsgd.study.sweeps.trainer import KeptRuns, default_workers
from dsgd.study.sweeps.upgrade import index_old_runs
from dsgd.training.engine.workload import workloads
from dsgd.training.provenance.plugins import named
from dsgd.training.validation.data_line import data_lines
from dsgd.training.validation.few_points import few_points_lines
from dsgd.training.validation.same_graphs import same_graphs_lines

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dsgd.config import Config
    from dsgd.config.sweeps import Choice, Sweep

__all__ = ["MARK", "Asked", "conduct", "read_sweep"]

FINISHED = ("ok", "diverged", "unsupported")


@dataclass(frozen=True)
class Asked:
    """The arguments of a sweep: values, configuration file, output folder, and number of processes (0: automatic)."""

    sweep: Sweep
    path: Path | None
    out: Path | None = None
    workers: int = 0
    track: tuple[str, ...] = ()
    skip_unsupported: bool = False
    storage: str | None = None
    csv: bool = True

    def command(self) -> str:
        """Return the command that continues the sweep."""
        words = [*([str(self.path)] if self.path else []), *typed_overrides(self.sweep.words)]
        words += ["--sweep"] * (not self.sweep.swept) + ["--skip-unsupported"] * self.skip_unsupported
        words += [] if self.csv else ["--no-csv"]
        words += ["--workers", str(self.workers)] if self.workers else []
        words += [word for name in self.track for word in ("--track", name)]
        return shlex.join(["dsgd", "run", *words, *(["--out", str(self.out)] if self.out else []), *named()])

    def folder(self, name: str) -> Path:
        """Return `--out`, or a folder in `runs` whose name depends on the swept parameters, not on their values."""
        if self.out is not None:
            return self.out
        given = {} if self.path is None else content_of(self.path)
        given, _ = with_overrides(given, self.sweep.fixed())
        told = {name: value for name, value in given.items() if name not in BESIDE_RUN}

        def named(settings: Mapping[str, Any]) -> Path:
            digest = hashlib.sha256(json.dumps([settings, sorted(self.sweep.swept)], sort_keys=True).encode())
            return Path("runs") / run_folder.valid_name(f"sweep-{name[:80]}-{digest.hexdigest()[:8]}")

        # The name covers the length, as in all releases. A longer sweep goes to the folder of the shorter one.
        unit = run_folder.unit_of(told)
        for other in () if named(told).exists() else sorted(Path("runs").glob(f"sweep-{name[:80]}-*/{INDEX}")):
            stored = {entry.config.get(unit) or 0 for one in read_requests(other.parent)[0] for entry in one.entries}
            lengths = [*stored, *map(int, stored)]  # epochs=2 is stored as 2.0
            others = {key: value for key, value in told.items() if key != unit}
            if other.parent in (named(others), *(named(others | {unit: length}) for length in lengths)):
                return other.parent
        return named(told)


@dataclass(frozen=True)
class Point:
    """One combination: its values as text, and the resulting configuration."""

    choice: Choice
    config: Config

    @property
    def label(self) -> str:
        return label_of(self.choice)


def points_of(asked: Asked, can_skip: bool = True) -> tuple[list[Point], list[dict[str, Any]]]:
    """Return the combinations to train, and the table's rows for those that are skipped, if the command can.

    Raises:
        ConfigError: A combination is invalid and cannot be skipped, or two are the same run.
    """
    points, skipped, problems = list[Point](), list[dict[str, Any]](), dict[str, str]()
    for choice in asked.sweep.choices():
        try:
            config = load(asked.path, asked.sweep.overrides(choice))
            if asked.skip_unsupported:
                check_model(config.run)
            points.append(Point(choice or {"seed": str(config.run.seed)}, config))
        except ConfigError as error:
            problems |= {problem: label_of(choice) for problem in reversed(error.problems) if problem not in problems}
            row = {"label": label_of(choice), "values": asked.sweep.values(choice), "folder": ""}
            skipped.append(row | {"status": "unsupported", "error": "; ".join(error.problems), "metrics": {}})
    if problems and not (points and asked.skip_unsupported):
        lines = [
            f"{one}{label and f' (at {label})'}{_for_one_part(one, asked.sweep)}" for one, label in problems.items()
        ]
        lines[-1] += "; --skip-unsupported trains the other runs" if points and can_skip else ""
        raise ConfigError(*lines)
    _refuse_equal(points)
    output.say(*(f"skipped {row['label']}: {row['error']}" for row in skipped))
    return points, skipped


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


@as_options()
def conduct(asked: Asked, as_json: bool) -> None:
    """Train the missing runs and print the table.

    Raises:
        typer.Exit: A signal ended the sweep.
        StudyError: The folder cannot be written, or some runs failed; the others are finished first.
    """
    points, skipped = points_of(asked)
    config = points[0].config
    folder = asked.folder(config.name)
    refuse_foreign(folder, MARK, "a sweep")
    differing = {repr(replace(point.config.run, seed=0)): point.config for point in points}
    for one in differing.values():
        check_machine(one)
    trainer = trainer_for(folder, config, asked.workers, asked.track)
    warn_of_gpu(points[0].config.backend)
    warn_of_large_files([*differing.values()], folder)
    runs = [point.config.run for point in points]
    output.say(*data_lines(runs), *same_graphs_lines(runs), *workloads(runs), *few_points_lines(runs))
    with ending_sweep(folder, asked.command()), mirrored(folder, asked.storage, "sweep"):
        began, placed = time.perf_counter(), place_points(asked, points, folder)
        (folder / INDEX).mkdir(parents=True, exist_ok=True)  # first, so that other jobs know the folder for a sweep's
        index_old_runs(folder, placed.earlier)  # before the file below is replaced
        write_atomically(folder / MARK, run_folder.to_json({"command": asked.command(), "finished": False}) + "\n")
        keys = {row["label"]: Key(**row["values"]) for row in skipped}
        trained, error = train_placed(
            trainer, placed.with_unsupported({row["label"]: row["error"] for row in skipped}, keys)
        )
        rows = [*(run_row(p.label, asked.sweep.values(p.choice), placed.folders[p.label]) for p in points), *skipped]
        facts = {"trained": trained, "seconds": time.perf_counter() - began}
        show_table(folder, _summary(asked, folder, rows) | facts, error, as_json, asked.csv)


def trainer_for(folder: Path, config: Config, workers: int, track: Sequence[str]) -> KeptRuns:
    """Return the trainer of a command's runs. They save by steps only if the configuration asks for it."""
    keeping = config.keeping if config.names_checkpoints else replace(config.keeping, checkpoint_every=0)
    processes = (workers, 1) if workers else (default_workers(config.backend), RUNS_A_WORKER)
    return KeptRuns(folder, config.backend, *processes, keeping, track=track, accepts_divergence=True)


def place_points(asked: Asked, points: Sequence[Point], folder: Path) -> Placed:
    """Return the runs with their folders. Every setting that is typed, but the length, is a part of their keys."""
    typed = {key_of(word): word.partition("=")[2] for word in asked.sweep.fixed()}
    typed = {key: text for key, text in typed.items() if key.partition(".")[0] not in (*BESIDE_RUN, *LENGTHS)}
    fixed = asked.sweep.values(typed) | ({"file": str(asked.path)} if asked.path else {})
    keys = {point.label: Key(**asked.sweep.values(point.choice)) for point in points}
    prefixes = {point.label: file_name_of(point.choice) for point in points}
    return place(folder, {p.label: p.config.run for p in points}, keys, prefixes, fixed=fixed, command=asked.command())


def train_placed(trainer: KeptRuns, placed: Placed) -> tuple[int | None, str]:
    """Train the missing runs, with progress; return their number, or None and a sentence about failed runs."""
    with study_progress() as count:
        try:
            return replace(trainer, progress=count).train_missing(placed), ""
        except StudyError as failed:
            return None, str(failed)


def continuing_command(folder: Path, command: str) -> str:
    """Return the command that continues this one: itself, unless it would read a file that the user may edit."""
    launch = current_launch()
    return resume_command(folder) if launch.configs and launch.recorded else command


@contextmanager
def ending_sweep(folder: Path, command: str, out: Path | None = None) -> Iterator[None]:
    """Say how to continue if a signal or a disk error ends the block. The `out` of a tuning holds its folder."""
    out = out or folder
    try:
        with terminable():
            yield
    except Busy as error:
        raise ConfigError(str(error)) from None
    except KeyboardInterrupt as error:
        states = [run.state for run in read_store(folder).runs if run.state not in ("replaced", "unsupported")]
        command = continuing_command(out, command)
        finished = sum(state in RESULTS for state in states)
        output.say(
            f"interrupted; {finished} of {len(states)} runs are finished; to continue: {command}" + storage_option(out)
        )
        raise typer.Exit(status_of(error)) from None
    except OSError as error:
        if not is_unwritten(error, folder):
            raise
        raise StudyError(f"{disk_error(folder, error)}, then {continuing_command(out, command)}") from None


def show_table(folder: Path, summary: dict[str, Any], error: str, as_json: bool, csv: bool = True) -> None:
    """Write and print a command's table; the CSV files have all runs that count. Raise StudyError if some failed."""
    others = 0
    if csv:
        others = _write_csv_files(folder, summary)
    else:
        for outdated in ("runs.csv", "table.csv"):
            (folder / outdated).unlink(missing_ok=True)
    write_atomically(folder / MARK, run_folder.to_json(summary, indent=2) + "\n")
    output.show(summary, in_print(summary), as_json)
    if others > 0:
        output.say(f"the folder has {others} more run{'s' * (others > 1)}; to see all: dsgd table {argument(folder)}")
    if failed := error or _failures(summary["runs"]):
        raise StudyError(failed)


def _write_csv_files(folder: Path, summary: dict[str, Any]) -> int:
    """Write the files of all runs that count, and return the number of those that the command's summary lacks."""
    requests, _ = read_requests(folder)
    whole = cached_summary(folder, requests) if len(requests) > 1 else summary
    others = len(whole["runs"]) - len(summary["runs"])
    whole = whole if others > 0 else summary
    write_atomically(folder / "runs.csv", csv_of_runs(whole["runs"]))
    write_atomically(folder / "table.csv", csv_of_table(whole["table"]))
    return others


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
    ill = [row for row in rows if row["status"] not in ("ok", "unsupported", "running")]
    if not ill:
        return ""
    return f"{len(ill)} of {len(rows)} runs, first {ill[0]['label']}: {ill[0].get('error', ill[0]['status'])}"
