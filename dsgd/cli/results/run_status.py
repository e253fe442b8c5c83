"""Find the folders of runs, sweeps and studies, and determine their status and the next commands.

It trains, loads and writes nothing: configurations, summaries and metrics are read as plain values.
"""

from __future__ import annotations

import os
import re
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from dsgd.cli.output import say, symptom_fields
from dsgd.cli.plugins import recorded_options
from dsgd.cli.results.next_commands import argument, rebuildable_requests, stored_command
from dsgd.cli.results.sweep_tables import counted_runs, is_finished
from dsgd.config_parsing.program_parts import program_parts
from dsgd.diagnosis import diagnose
from dsgd.recording.display.advice import resume_call
from dsgd.settings.problems import ConfigError, one_line
from dsgd.storage.added_metrics import with_added
from dsgd.storage.files import json_in, read_if_intact
from dsgd.storage.host import project_in
from dsgd.storage.integrity import damaged_files, finished_runs, is_checkpoint
from dsgd.storage.locks import is_locked
from dsgd.storage.log_check import check_log
from dsgd.storage.run_folder import (
    LONGER,
    METRICS,
    SUMMARY,
    has_config,
    has_longer,
    has_summary,
    home_of,
    length_words,
    read_config,
    read_environment,
    read_events,
    read_history,
    read_summary,
    steps_of,
)
from dsgd.storage.run_index import INDEX, Request
from dsgd.storage.run_record import is_running
from dsgd.storage.run_state import state_of, status_word
from dsgd.study.runner import MARK as STUDY
from dsgd.study.runner import how_begun
from dsgd.sweeps.results.job_kinds import KINDS
from dsgd.sweeps.results.loading import EQUIVALENCE, SWEEP, left_out
from dsgd.sweeps.results.run_store import (
    RESULTS,
    is_only_tuned,
    is_tuning_run,
    job_kind,
    kind_of,
    listed_runs,
    read_requests,
    read_store,
)

BREAKS = re.compile(r"[\n\r]")
DEEPEST = 4  # levels below the listed folder
WRITTEN = (SUMMARY, SWEEP, EQUIVALENCE, METRICS)  # files whose age is that of the folder

Facts = dict[str, Any]


def listed(root: Path) -> list[Facts]:
    """Return the status of each run, sweep and study below `root`, the latest last; in a sweep or a study, of its runs.

    Raises:
        ConfigError: There is no such folder.
    """
    if not root.is_dir():
        raise ConfigError(f"{root}: no such folder; expected one that holds runs (dsgd run writes into runs/)")
    start = root / "runs" if kind_of(root) in KINDS else root
    busy = start != root and is_locked(root)
    now = time.time()  # one for all, or a pause between two folders would change their order
    of_whole = cache(_status)  # each unfinished run asks for the command of its sweep
    found = [_status(folder, busy, now, of_whole) for folder in _folders(start, DEEPEST)] if start.is_dir() else []
    # Only the store knows which runs were replaced, and which have no folder yet.
    by_path = {Path(one["folder"]): one for one in found}
    for whole in {root, *(path.parent.parent for path in by_path)}:
        if job_kind(whole):
            store = read_store(whole)
            for run in (run for run in store.runs if run.path in by_path):
                by_path[run.path]["state"] = run.state
            if whole == root:
                absent = [run for run in store.runs if run.path not in by_path]
                say(*(f"warning: {one_line(text)}" for text in store.warnings + left_out(root, absent, store.runs)))
    return sorted(found, key=lambda one: -one["age_seconds"])


def _folders(folder: Path, depth: int) -> Iterator[Path]:
    """Yield the folders of runs, sweeps and studies, without those inside another one. Follow no links."""
    if kind_of(folder) or (depth < DEEPEST and is_only_tuned(folder) and rebuildable_requests(folder, "tuning")):
        yield folder
    elif depth:
        for inside in sorted(os.scandir(folder), key=lambda entry: entry.name):
            if inside.is_dir(follow_symlinks=False) and not inside.name.startswith("."):
                yield from _folders(Path(folder, inside.name), depth - 1)


def facts(folder: Path) -> Facts:
    """Return the status of a folder, with a warning for each damaged array file of its finished runs."""
    found = _status(folder)
    with suppress(OSError, ValueError):  # a damaged env.json hides no result
        runs = [folder, *(run.path for run in listed_runs(folder, read_requests(folder)[0]) if not run.replaced)]
        found["project_commit"] = project_in(map(read_environment, filter(has_config, runs)))
    for run in finished_runs(folder):
        for file, message in damaged_files(run).items():
            found.setdefault("warnings", []).append(message)
            if run == folder and found["status"] == "ok" and not is_checkpoint(run, file):
                found["status"] = "damaged"
                found |= {"error": message, "next": [], "next_in_python": []}
    return found


def _status(
    folder: Path, busy: bool = False, now: float | None = None, of_whole: Callable[[Path], Facts] | None = None
) -> Facts:
    """Return the status of a folder, and its age at the time `now`.

    Set `busy` if a process that trains its runs has locked a parent folder. `of_whole` returns that folder's facts.
    """
    kind = kind_of(folder) or job_kind(folder) or ("tuning" if is_only_tuned(folder) else None)
    known = {"run": _of_run, "sweep": _of_sweep, "study": _of_study, "equivalence": _of_equivalence}
    if kind is None:
        raise ConfigError(
            f"{folder}: got no run, sweep or study; expected the folder of one (dsgd runs lists those that are there)"
        )
    found: Facts = {"folder": str(folder), "kind": kind, "age_seconds": _age(folder, now or time.time())}
    try:
        found |= known[kind](folder) if kind in known else _of_runs(folder / KINDS[kind].subfolder)
    except (OSError, ValueError, TypeError, KeyError, AttributeError) as error:
        found |= {"status": "damaged", "error": str(error), "metrics": {}}
    if found["status"] == "unfinished" and (busy or is_running(folder)):
        found["status"] = "running"
    commands, calls = _next(folder, found, of_whole or _status)
    # A line break inside quotes would show the rest of the word as a command of its own.
    found["next"] = [command for command in commands if not BREAKS.search(command)]
    found["next_in_python"] = calls
    if kind == "study" and found["status"] == "unfinished" and not found["next"]:
        found["note"] = how_begun(folder, str(found["study"]))
    return found


def _of_run(folder: Path) -> Facts:
    ended = has_summary(folder)  # before the log, since the run may end meanwhile
    asked, rows = read_config(folder), read_history(folder)
    measured = [row for row in rows if "diverged" not in row]
    total = asked["steps"] or steps_of(folder)
    found: Facts = {"config": asked, "of_steps": total, "metrics": measured[-1] if measured else {}}
    found |= symptom_fields(diagnose(rows, asked)) | ({"validation": True} if is_tuning_run(folder, asked) else {})
    found |= _extensions(folder)
    if is_running(folder) or not ended:
        return {"status": "unfinished", "steps": rows[-1]["step"] if rows else 0} | found
    check_log(folder, summary := read_summary(folder), rows)
    if measured and (added := with_added(folder, summary, rows)) is not rows:
        found["metrics"] = added[-1]
    told = ("seconds", "replica_steps_per_second", "error", "diverged_after", "resumed_at", "bytes_crossed", "dropped")
    texts = ("data", "execution", "stopped_early", "quarantined_nodes", "traceback", "workers")
    found |= {name: summary[name] for name in (*told, *texts) if name in summary}
    done = summary.get("steps", summary.get("diverged_after", rows[-1]["step"] if rows else 0))
    return {"status": status_word(state_of(summary, planned_steps=total)), "steps": done} | found


def _extensions(folder: Path) -> Facts:
    """Describe a longer run that has not finished, and an extension whose past steps were not compared."""
    found = {}
    if has_longer(folder):
        longer = _status(folder / LONGER)
        status = "running" if is_running(folder) else longer["status"]
        length = " ".join(length_words(folder / LONGER))
        found["longer_run"] = f"{length}: {status} at step {longer.get('steps', 0)}, in {folder / LONGER}"
    events = read_if_intact(read_events, folder) or []
    if any(event.get("event") == "extended" and not event.get("same_steps") for event in events):
        found["extended"] = f"without a check; the learning rates in {METRICS} may differ from the schedule below"
    return found


def _of_sweep(folder: Path) -> Facts:
    """Return the facts of a sweep, with its `stored_runs` from which `dsgd show` makes the table."""
    last = json_in(folder / SWEEP) if (folder / SWEEP).is_file() else {"finished": True}
    store = read_store(folder)
    counted = counted_runs(store.runs)
    finished = is_finished(counted)
    if not (folder / INDEX).is_dir():  # then only the command knows of runs that have not started
        finished = finished and last["finished"]
    found: Facts = {"status": "ok" if finished else "unfinished", "runs": len(counted), "metrics": {}}
    found |= {"summary": last, "stored_runs": store.runs}
    left = [run for run in store.runs if run.state not in RESULTS]
    said = store.warnings + left_out(folder, left, store.runs)
    return found | ({"warnings": said} if said else {})


def _of_runs(folder: Path) -> Facts:
    states = [run.state for run in read_store(folder).runs if not run.replaced]
    status = "running" if "running" in states else "ok" if {*states} <= {*RESULTS} else "unfinished"
    return {"status": status, "runs": len(states), "metrics": {}}


def _is_digest(run: Path) -> bool:
    return re.fullmatch("[0-9a-f]{20}", run.name) is not None


def _commands(folder: Path, kind: str) -> list[str]:
    """Return the commands whose runs count, the latest last."""
    store = folder / KINDS[kind].subfolder
    counted = {id(run.request): run.request for run in listed_runs(store, read_requests(store)[0]) if not run.replaced}
    newest = sorted(counted.values(), key=lambda request: -request.order)
    commands = dict.fromkeys(shlex.join(stored_command(folder, kind, request)) for request in newest)
    return [*filter(None, reversed(commands))]


def _of_study(folder: Path) -> Facts:
    told: Facts = {"metrics": {}, **json_in(folder / STUDY)}
    if is_running(folder) or not has_summary(folder):
        return told | {"status": "unfinished", "runs": _count(folder)}
    summary = read_summary(folder)
    return told | {"status": "ok", "runs": summary["runs"], "summary": summary}


def _of_equivalence(folder: Path) -> Facts:
    summary = json_in(folder / EQUIVALENCE)
    status = "ok" if summary["finished"] else "unfinished"
    return {"status": status, "runs": summary.get("runs") or _count(folder), "metrics": {}, "summary": summary}


def _count(folder: Path) -> int:
    return sum(kind_of(inside) == "run" for inside in (folder / "runs").glob("*"))


def _next(folder: Path, found: Facts, of_whole: Callable[[Path], Facts]) -> tuple[list[str], list[str]]:
    """Return the commands that continue or show it, and the Python calls that do so where no command can."""
    if found["status"] == "running":
        return [], []
    if found["kind"] != "run":
        return _next_for_job(folder, found["kind"], found["status"])
    if found["status"] == "ok":
        return _closer(folder, found)
    if found["status"] not in ("interrupted", "unfinished", "failed"):
        return [], []
    if kind_of(whole := folder.parent.parent) in KINDS or (folder.parent.name == "runs" and _is_digest(folder)):
        outer = of_whole(whole)
        return outer["next"], outer["next_in_python"]
    if program_parts(found["config"]):
        return [], [resume_call(folder)]
    return [" ".join(["dsgd resume", argument(home_of(folder)), *length_words(folder)]) + _plugins(found)], []


def _next_for_job(folder: Path, kind: str, status: str) -> tuple[list[str], list[str]]:
    requests, _ = read_requests(folder / KINDS[kind].subfolder)
    last = requests[-1] if requests else Request()
    lists_all = (KINDS[kind].shared and status == "ok") or (kind == "tuning" and not last.configs)
    if lists_all and (commands := _commands(folder, kind)):
        return commands, []
    command = shlex.join(stored_command(folder, kind, last))
    needs_program = any(one.callbacks or any(program_parts(e.config) for e in one.entries) for one in requests)
    # The last command of a sweep continues only its own runs, and a configuration file may have changed.
    if kind == "sweep":
        needs_resume = len(requests) > 1 or not command
    else:
        needs_resume = not command and kind != "study" and bool(rebuildable_requests(folder, kind))
    if status == "unfinished" and (last.configs or (last.order and needs_resume and not needs_program)):
        config = next((entry.config for entry in last.entries if entry.config), {})
        command = f"dsgd resume {argument(folder)}{_plugins({'config': config})}"
    if command or kind == "study" or (status == "ok" and kind != "tuning"):
        return [command] if command else [], []
    return [], [KINDS[kind].call.format(str(folder))]


def _closer(folder: Path, found: Facts) -> tuple[list[str], list[str]]:
    """Return the commands and calls that look at the replicas of a finished run."""
    name, own, topology = argument(folder), _plugins(found), found["config"].get("topology")
    # The probe refuses replicas that are all the same.
    alone = isinstance(topology, dict) and topology.get("n") == 1
    spread = not alone and found["config"].get("algorithm") != "centralized"
    spread = spread and found["metrics"].get("consensus_distance") != 0
    if program_parts(found["config"]):
        result = f"dsgd.load({str(folder)!r}, run)"
        return [f"dsgd report {name}"], [f"{result}.probe()"] * spread + [f"{result}.measure('landscape')"]
    return [f"dsgd probe {name}{own}"] * spread + [f"dsgd landscape {name} --out landscape.svg{own}"], []


def _plugins(found: Facts) -> str:
    """Return the options that load a run's plug-ins."""
    return "".join(f" {shlex.quote(word)}" for word in recorded_options(found.get("config", {})))


def _age(folder: Path, now: float) -> float:
    """Return the seconds since the folder was last written."""
    times = [path.stat().st_mtime for name in WRITTEN if (path := folder / name).is_file()]
    return max(0.0, now - max(times, default=folder.stat().st_mtime))
