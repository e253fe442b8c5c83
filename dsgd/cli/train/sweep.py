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
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.analysis.keys import Key
from dsgd.backends.preflight import check_model
from dsgd.checks.graph_sizes import check_graph_sizes
from dsgd.cli import output
from dsgd.cli.results.next_commands import argument
from dsgd.cli.results.sweep_tables import (
    SweepOutcome,
    cached_summary,
    csv_of_runs,
    csv_of_table,
    read_outcome,
    run_row,
    with_contents,
)
from dsgd.cli.train.dry_run import show_sweep
from dsgd.cli.train.jobs import command_words, job_errors, typed_execution
from dsgd.config_parsing import BESIDE_RUN, ConfigError
from dsgd.config_parsing.download import fixed_settings, refuse_swept_download
from dsgd.config_parsing.sweeps import file_name_of, key_of, label_of
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.errors import Problem, UnknownKey
from dsgd.recording.recorded import warn_of_large_files
from dsgd.settings.registry import name_of
from dsgd.storage import host, run_folder
from dsgd.storage.files import write_atomically
from dsgd.storage.run_index import INDEX
from dsgd.sweeps import StudyError
from dsgd.sweeps.jobs import execute
from dsgd.sweeps.results.run_store import LENGTHS, listed_runs, read_requests
from dsgd.sweeps.results.run_store import SWEEP as MARK
from dsgd.sweeps.sweep import SweepJob, Swept

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dsgd.config_parsing import Config
    from dsgd.config_parsing.sweeps import Choice, Sweep


def default_folder(typed: TypedSettings, name: str) -> Path:
    """Return a folder in `runs` whose name depends on the swept parameters, not on their values."""
    told = {name: value for name, value in fixed_settings(typed).items() if name not in BESIDE_RUN}

    def named(settings: Mapping[str, Any]) -> Path:
        digest = hashlib.sha256(json.dumps([settings, sorted(typed.sweep.swept)], sort_keys=True).encode())
        return Path("runs") / run_folder.valid_name(f"sweep-{name[:80]}-{digest.hexdigest()[:8]}")

    # The name covers the length. A longer sweep goes to the folder of the shorter one.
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


def points_of(
    settings: TypedSettings,
    skip_unsupported: bool | None,
    choices: Iterable[Choice] | None = None,
    *,
    is_stored: bool = False,
) -> tuple[list[Point], list[dict[str, Any]]]:
    """Return the combinations to train, and the table's rows for those that are skipped; None has no such option.

    `choices` replace those of the sweep. They may lack swept settings, which are then left out. A command that
    `is_stored` in a folder continues with the sizes of its graphs.

    Raises:
        ConfigError: A combination is invalid and cannot be skipped, or two are the same run.
    """
    refuse_swept_download(settings)
    points, skipped, problems = list[Point](), list[dict[str, Any]](), dict[Problem, str]()
    cause: BaseException | None = None
    for choice in settings.sweep.choices() if choices is None else choices:
        try:
            config = settings.config(dict.fromkeys(settings.sweep.swept) | choice)
            if skip_unsupported:
                check_model(config.run)
            points.append(Point(choice or {"seed": str(config.run.seed)}, config))
        except ConfigError as error:
            cause = cause or error.__cause__
            problems |= {problem: label_of(choice) for problem in reversed(error.problems) if problem not in problems}
            row = {"label": label_of(choice), "values": settings.sweep.values(choice), "folder": ""}
            skipped.append(row | {"status": "unsupported", "error": "; ".join(error.problems), "metrics": {}})
    if problems and not (points and skip_unsupported):
        lines = []
        for problem, label in problems.items():
            lines.append(
                problem.reworded(f"{problem}{label and f' (at {label})'}{_for_one_part(problem, settings.sweep)}")
            )
        if points and skip_unsupported is False:
            lines[-1] = lines[-1].reworded(f"{lines[-1]}; --skip-unsupported trains the other runs")
        raise ConfigError(*lines) from cause
    _refuse_equal(points)
    if not is_stored:
        check_graph_sizes([point.config.run for point in points], settings.sweep.swept)
    output.say(*(f"skipped {row['label']}: {row['error']}" for row in skipped))
    return points, skipped


def _for_one_part(problem: Problem, sweep: Sweep) -> str:
    """Return the remedy if the problem is a parameter that some of the swept parts lack."""
    part, _, parameter = problem.key.rpartition(".")
    if not isinstance(problem, UnknownKey) or part not in sweep.swept:
        return ""
    return f"; give it only to those that have it: '{part}=ONE,{{name: OTHER, {parameter}: VALUE}}'"


def _refuse_equal(points: Sequence[Point]) -> None:
    seen: dict[str, Point] = {}
    for point in points:
        if (other := seen.setdefault(repr(point.config.run), point)).label != point.label:
            got = f"{other.label} and {point.label}, which are the same run"
            raise ConfigError(f"got {got}; expected different runs: {_why_equal(other, point)}")


def _why_equal(first: Point, second: Point) -> str:
    schedule = name_of(first.config.run.topology)
    if schedule != "static" and schedule in (first.choice.get("topology"), second.choice.get("topology")):
        return f"a graph keeps the schedule {schedule}; to vary it, give topology.schedule=static,{schedule}"
    return "these values leave the same settings, or another override sets the same parameter"


def job_of(settings: TypedSettings, points: Sequence[Point], skipped: Sequence[Mapping[str, Any]]) -> SweepJob:
    """Return the job of a command. Every setting that is typed, but the length, is a part of its runs' keys."""
    typed = {key_of(word): word.partition("=")[2] for word in settings.sweep.fixed()}
    typed = {key: text for key, text in typed.items() if key.partition(".")[0] not in (*BESIDE_RUN, *LENGTHS)}
    fixed = settings.sweep.values(typed) | ({"file": settings.file} if settings.file else {})
    runs = {point.label: point.config.run for point in points}
    keys = {point.label: Key(**settings.sweep.values(point.choice)) for point in points}
    keys |= {row["label"]: Key(**row["values"]) for row in skipped}
    prefixes = {point.label: file_name_of(point.choice) for point in points}
    return SweepJob(runs, keys, {row["label"]: row["error"] for row in skipped}, prefixes, {"fixed": fixed})


def sweep_command(settings: TypedSettings, out: Path | None, **flags: Any) -> list[str]:
    """Return the words of the command that trains or continues a sweep."""
    flags["workers"] = flags["workers"] or None
    return command_words("run", settings, sweep=not settings.sweep.swept, **flags, out=out)


@job_errors(refusals=())
def conduct(
    settings: TypedSettings, flags: dict[str, Any], out: Path | None, storage: str | None, dry_run: bool, as_json: bool
) -> None:
    """Train the missing runs and print the table. Raise StudyError if some failed, after the others are finished."""
    points, skipped = points_of(settings, flags["skip_unsupported"])
    job, configs = job_of(settings, points, skipped), [point.config for point in points]
    folder = out or default_folder(settings, configs[0].name)

    def show(swept: Swept) -> None:
        outcome = read_outcome(folder, [*map(with_contents, listed_runs(folder, [swept.request]))])
        details = _details(settings, shlex.join(command), outcome.summary["runs"])
        details |= {"trained": swept.trained, "seconds": time.perf_counter() - began}
        show_table(outcome, details, swept.error, as_json, not flags["no_csv"])

    if dry_run:
        rows = [run_row(label, dict(job.keys[label]), path) for label, path in job.place(folder).folders.items()]
        show_sweep(rows, configs, as_json)
        output.say(*job.remarks())
        return
    command = sweep_command(settings, out, **flags)
    execution = typed_execution(settings, flags["workers"], track=flags["track"], storage=storage, command=command)
    warn_of_large_files([config for config in configs if config.run.inputs()], folder)
    began = time.perf_counter()
    execute(job, folder, execution, show)


def show_table(
    outcome: SweepOutcome, details: dict[str, Any], error: StudyError | None, as_json: bool, csv: bool = True
) -> None:
    """Write and print a command's table; the CSV files have all runs that count. Raise StudyError if some failed."""
    summary = run_folder.jsonable(outcome.summary | details)
    folder = Path(summary["folder"])
    others = 0
    if csv:
        others = _write_csv_files(folder, summary)
    else:
        for outdated in ("runs.csv", "table.csv"):
            (folder / outdated).unlink(missing_ok=True)
    write_atomically(folder / MARK, run_folder.to_json(summary, indent=2) + "\n")
    output.show(summary, str(outcome), as_json)
    if others > 0:
        output.say(f"the folder has {others} more run{'s' * (others > 1)}; to see all: dsgd table {argument(folder)}")
    if error:
        raise error
    if failed := _failures(summary["runs"]):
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


def _details(settings: TypedSettings, command: str, rows: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the keys of sweep.json that describe the command."""
    swept = {name: [row["values"][name] for row in rows] for name in settings.sweep.swept}
    distinct = {name: [v for i, v in enumerate(values) if v not in values[:i]] for name, values in swept.items()}
    return {"command": command, "swept": distinct, "versions": host.versions(), "git": host.git_commit()}


def _failures(rows: Sequence[dict[str, Any]]) -> str:
    ill = [row for row in rows if row["status"] not in ("ok", "unsupported", "running")]
    if not ill:
        return ""
    return f"{len(ill)} of {len(rows)} runs, first {ill[0]['label']}: {ill[0].get('error', ill[0]['status'])}"
