"""Hold a resumed sweep, tuning, equivalence or study to its recorded request, and name what has changed since."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from dsgd.cli.results.next_commands import BEGUN_BY, CODE_OPTIONS, programs_in, stored_command
from dsgd.config.plugins import ADD_OPTIONS, changed_plugins
from dsgd.errors import ConfigError
from dsgd.recording.same_run import name_inputs
from dsgd.storage.files import json_in
from dsgd.storage.inputs import copy_of
from dsgd.storage.launch import Launch
from dsgd.storage.manifest import file_digest
from dsgd.storage.run_index import TUNING, Entry, Request
from dsgd.study.discovery import study_files
from dsgd.study.run_store import EQUIVALENCE, differing_settings, read_requests
from dsgd.study.sweeps.placement import Placed
from dsgd.training.provenance.plugins import named
from dsgd.training.run import Run


def refuse_changed_files(folder: Path, request: Request, remedy: str) -> None:
    """Raise ConfigError, naming each file, if the loaded code or an input file differs from that of a request."""
    plugins = request.plugins
    if not plugins and request.entries:  # dsgd 0.4 has recorded them only with each run
        plugins = request.entries[0].config.get("plugins", [])
    changes = changed_plugins({"plugins": plugins})
    for name, sha256 in request.files.items():
        if not Path(name).is_file():
            change = f"{name} is missing in {Path.cwd()}"
        elif file_digest(Path(name)) != sha256:
            change = f"{name} has changed"
        else:
            continue
        copies = (copy_of(folder / "runs" / entry.name, name) for entry in request.entries)
        if copy := next(filter(Path.is_file, copies), None):
            change += f" (the original is at {copy})"
        changes.append(change)
    if changes:
        raise ConfigError(*(f"{folder}: {change}; restore it, or {remedy}" for change in changes))


def other_inputs(path: Path, run: Run, remedy: str) -> ConfigError:
    """Return the error for a run that has its recorded settings, but not its recorded digest."""
    return ConfigError(
        f"{path}: got other data, files or plug-ins than it has begun with, or a release of dsgd that corrects its "
        f"numbers. It reads {name_inputs(run)}; restore them, or {remedy}"
    )


def recorded_command(folder: Path, study: str | None) -> tuple[list[str], Launch] | None:
    """Return the arguments and the recorded state of the command that has filled a folder; None if a program has.

    Raises:
        ConfigError: A file has changed, or the command runs Python files that the user has not named.
    """
    kind = next((kind for kind in BEGUN_BY if (folder / f"{kind}.json").is_file()), "tuning")
    store = folder / TUNING if kind == "tuning" else folder
    requests, _ = read_requests(store)
    if kind == "tuning":
        requests = [request for request in requests if request.command]
        text = requests[-1].command if requests else None
    else:
        text = json_in(folder / f"{kind}.json").get("command")
    command = stored_command(text, kind, folder)
    if not command:
        return None

    words = _with_named_code(shlex.split(command), study)
    if "--out" not in words:
        words.append(f"--out={folder}")
    remedy = f"train with the present files by: {shlex.join(words)}"
    if not requests:
        raise ConfigError(f"{folder}: got no record of its runs; {remedy}")
    refuse_changed_files(store, requests[-1], remedy)
    # A tuning or a study requests its runs in several rounds, but an equivalence all at once.
    if (folder / EQUIVALENCE).is_file():
        requests = requests[-1:]
    configs = {name: content for name, content in requests[-1].configs.items() if isinstance(content, dict)}
    # The last `--out` counts, so a stranger's command cannot write elsewhere.
    return [*words[1:], f"--out={folder}"], Launch(configs, partial(_refuse_new_runs, store, requests, remedy))


def _with_named_code(words: Sequence[str], study: str | None) -> list[str]:
    """Replace a command's Python files by those of the same names that the user gives. A folder never runs code."""
    given = {Path(value).name: value for value in named()[1::2]}
    if study:
        given[Path(study).name] = study
    programs = programs_in([shlex.join(words)])
    # A study that is not one of dsgd's own is a Python file, whatever its name.
    if words[1] == "study":
        programs += [word for word in words[2:3] if word not in study_files()]

    replaced: list[str] = []
    options: list[str] = []
    for word in words:
        option, _, value = word.partition("=")
        if option in CODE_OPTIONS and value:
            replaced.append(option)
            word = value
        if word in programs:
            options += [replaced[-1] if replaced[-1] in CODE_OPTIONS else "--study", word]
            word = given.get(Path(word).name, word)
        replaced.append(word)
    if any(Path(program).name not in given for program in programs):
        raise ConfigError(ADD_OPTIONS + shlex.join(options))
    return replaced


def _refuse_new_runs(folder: Path, requests: Sequence[Request], remedy: str, placed: Placed) -> None:
    """Raise ConfigError unless the folder has requested each of these runs before."""
    refuse_changed_files(folder, requests[-1], remedy)  # a study's own file is loaded only now
    recorded = [entry for request in requests for entry in request.entries]
    names = {entry.name for entry in recorded}
    by_label: dict[str, Entry] = {entry.label: entry for entry in recorded}
    source = ", ".join(placed.request.configs) or "its command"
    for entry in placed.request.entries:
        if entry.name in names:
            continue
        old = by_label.get(entry.label)
        # dsgd 0.3 has recorded only the runs that had started, and no digests.
        is_complete = bool(requests[-1].order)
        if old is None and is_complete:
            raise ConfigError(f"{folder}: {source} now asks for another run, {entry.label}; restore it, or {remedy}")
        if old and (settings := differing_settings(old, entry)):
            raise ConfigError(f"{folder}: {source} now gives another {', '.join(settings)}; restore it, or {remedy}")
        if is_complete:
            raise other_inputs(folder, placed.runs[entry.label], remedy)
