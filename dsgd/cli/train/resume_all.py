"""`dsgd resume` for a folder of many runs: continue those that are unfinished, or give one or all more steps."""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from dsgd.backends.session import reusing_workers
from dsgd.cli import output
from dsgd.cli.results.next_commands import stored_command
from dsgd.cli.results.run_status import call_for_all
from dsgd.cli.results.sweep_tables import summary_of
from dsgd.cli.train.checks import as_options, check_machine
from dsgd.cli.train.recorded_request import recorded_command, require_entry
from dsgd.cli.train.resume import CHANGEABLE, refuse_other_settings
from dsgd.cli.train.sweep import ending_sweep, show_table, train_placed, trainer_for
from dsgd.config import Config, ConfigError, load
from dsgd.config.program_parts import program_parts
from dsgd.config.sweeps import file_name_of, key_of
from dsgd.recording.recorded import resume_command
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.policy import require_files
from dsgd.storage import host
from dsgd.storage.later_settings import OF_SINGLE_RUNS
from dsgd.storage.launch import Launch
from dsgd.storage.locks import refuse_busy
from dsgd.storage.run_folder import jsonable, unit_of
from dsgd.storage.run_index import refuse_reserved
from dsgd.study.analysis.keys import Key
from dsgd.study.run_store import LENGTHS, RESULTS, StoredRun, is_sweep, read_store
from dsgd.study.sweeps import StudyError
from dsgd.study.sweeps.placement import place


@as_options()
def resume_all(
    folder: Path,
    overrides: Sequence[str],
    as_json: bool,
    track: Sequence[str],
    only: str = "",
    study: str | None = None,
) -> tuple[list[str], Launch] | None:
    """Train the runs from the configurations in the folder's index, and print the table of a sweep.

    With `only`, the name of a run's folder in a sweep, the other runs stay as they are. `study` is the file of the
    user's own study.

    Returns:
        The arguments and the state of the command that has to do this instead: it writes the report of an equivalence
        or a study, and it alone knows the runs of a tuning or of a sweep of dsgd 0.3. None if all is done.
    """
    began, sweep, longer = time.perf_counter(), is_sweep(folder), any(key_of(word) in LENGTHS for word in overrides)
    refuse_other_settings(
        overrides,
        [key for key in CHANGEABLE if key not in OF_SINGLE_RUNS and (sweep or key not in LENGTHS)],
    )
    resumed = folder / "runs" / only if only else folder
    with ending_sweep(folder, shlex.join([*shlex.split(resume_command(resumed)), *overrides])):
        refuse_busy(folder)
        refuse_reserved(folder)
        runs = read_store(folder).runs
        if only:
            runs = [run for run in runs if run.entry.name == only]
        else:
            runs = [run for run in runs if run.state not in ("replaced", "unsupported")]
        indexed = any(run.entry.digest for run in runs)
        if not (sweep and indexed) and (recorded := recorded_command(folder, study)):
            words, launch = recorded
            if longer:  # a sweep of dsgd 0.3 then asks for new runs
                launch.check = None
            options = [*(f"--track={name}" for name in track), *["--json"] * as_json]
            return [*_overridden(words, overrides), *options], launch
        if not indexed:
            raise ConfigError(f"{folder}: got no list of its runs; {_repeat_call(folder)}")

        requests: dict[int, list[StoredRun]] = {}
        for run in sorted(runs, key=lambda run: run.request.order):
            requests.setdefault(id(run.request), []).append(run)
        wanted = [some for some in requests.values() if longer or track or any(r.state not in RESULTS for r in some)]
        # All are checked before the first is trained.
        for some in wanted:
            # An edited plug-in is refused below, where its runs can name the edit.
            require_files(Evidence(folder, request=some[0].request), _repeat_request(some[0]), has_plugins=False)
        configs = [{run.entry.label: _config(run, overrides) for run in some} for some in wanted]
        jobs = []
        for some, by_label in zip(wanted, configs, strict=True):
            request, first = some[0].request, next(iter(by_label.values()))
            check_machine(first)
            keys = {run.entry.label: Key(**run.entry.key) for run in some}
            prefixes = {run.entry.label: file_name_of(run.entry.key) for run in some} if request.command else None
            command = _next_command(some[0], overrides, alone=bool(only))
            own = {label: config.run for label, config in by_label.items()}
            placed = place(folder, own, keys, prefixes, fixed=request.fixed, command=command, configs=request.configs)
            trainer = trainer_for(
                folder, first, request.options.get("workers", 0), track or request.options.get("track", ())
            )
            trainer.record(placed)  # after an interruption, all runs must have the new length
            if only:
                output.say(*(f"the longer run has its own folder: {path}" for path in placed.folders.values()))
            jobs.append((trainer, placed))
        with reusing_workers():
            outcomes = [train_placed(*job) for job in jobs]

        error = next((error for _, error in outcomes if error), "")
        if sweep:
            trained = None if error else sum(count or 0 for count, _ in outcomes)
            told: dict[str, Any] = {"command": resume_command(folder), "versions": host.versions(), "trained": trained}
            told["seconds"] = time.perf_counter() - began
            store = read_store(folder)
            output.say(*(f"warning: {sentence}" for sentence in store.warnings))
            show_table(folder, jsonable(summary_of(folder, store) | told), error, as_json)
        elif error:
            raise StudyError(error)
        else:
            done = f"the runs of {folder} are finished; for the report, {_repeat_call(folder)}"
            output.show({"folder": str(folder), "note": done}, done, as_json)
    return None


def _overridden(words: Sequence[str], overrides: Sequence[str]) -> list[str]:
    """Append overrides to a stored command. As in a file, a new `backend=` discards the stored `backend.device=`."""
    replaced = tuple(f"{key_of(word)}." for word in overrides)
    kept = [word for word in words if not ("=" in word and word.startswith(replaced))]
    return [*kept, *overrides]


def _next_command(run: StoredRun, overrides: Sequence[str], alone: bool) -> str:
    """Return the command that repeats a run's request, or that run alone, with overrides; empty for a Python call."""
    try:
        words = shlex.split(run.request.command)
    except ValueError:  # anybody may have written it, and no reader shows such a command
        return run.request.command
    if not words:
        return ""
    if alone:
        chosen = {key: f"{key}={json.dumps(value)}" for key, value in run.entry.key.items()}
        words = [chosen.get(key_of(word), word) if "=" in word else word for word in words]
        if "--sweep" not in words:
            words.append("--sweep")
        if "--out" not in words:
            words += ["--out", str(run.path.parents[1])]
    return shlex.join(_overridden(words, overrides))


def _repeat_call(folder: Path) -> str:
    call = call_for_all(folder)
    return f"repeat the call in Python{f': {call}' if call else ''}"


def _repeat_request(run: StoredRun) -> str:
    command = stored_command(run.request.command, "sweep", run.path.parents[1])
    return f"repeat {command}" if command else _repeat_call(run.path.parents[1])


def _config(run: StoredRun, overrides: Sequence[str]) -> Config:
    """Return the configuration of a stored run. Raise ConfigError if it does not give the same run here."""
    entry, request = run.entry, run.request
    again = _repeat_request(run)
    if own := [*program_parts(entry.config), *["callbacks"] * request.callbacks]:
        raise ConfigError(f"{run.path}: got a run whose {' and '.join(own)} only your program has; {again}")
    given = entry.config | {name: value for name, value in request.options.items() if name not in ("track", "workers")}
    stored = load(given)
    require_entry(run.path.parents[1], request, entry, stored.run, again)
    config, unit = load(given, overrides) if overrides else stored, unit_of(entry.config)
    for word in (word for word in overrides if key_of(word) in LENGTHS):
        if key_of(word) != unit or unit in entry.key or config.run.steps < stored.run.steps:
            wanted = (
                f"a sweep that does not vary the {unit}"
                if unit in entry.key
                else f"at least {entry.config[unit]} {unit}"
            )
            raise ConfigError(f"{word}: got runs with {unit}={entry.config[unit]}; expected {wanted}")
    return config
