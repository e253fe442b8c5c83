"""The index of a folder of many runs: each command or call records which runs it has requested.

    FOLDER/run_index/1f3a9c2e5b70/{request.json, job.json, named.json}   FOLDER/runs/NAME

Each request has a file and a lock of its own, so several jobs can fill one folder, also from different machines. A
request holds its lock while it trains, which reserves its unfinished runs: a lock per run would need thousands of open
files.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dsgd.errors import InputError
from dsgd.storage.files import json_in, write_atomically
from dsgd.storage.locks import LOCK, Busy, refuse_busy

INDEX, REQUEST, JOB = "run_index", "request.json", "job.json"
NAMED = "named.json"  # beside the request's file, whose keys are fixed
TUNING = "tuning"  # a folder of their own keeps validation scores out of the tables of a sweep with the same `out`


@dataclass(frozen=True)
class Entry:
    """One run of a request.

    Args:
        name: Its folder in `runs`; empty for a combination of settings that is not supported.
        label: Its name in messages.
        key: The swept settings with their values; empty for a run that was given in a list.
        digest: Identifies all that decides its result; empty for a run that no index lists.
        config: Its full configuration.
        excluded: The reason why it is not supported, or why its request has not counted it.
        code_digest: Identifies its code, data and files, without its settings.
        scheme: The version of these digests. Those of another version say nothing.
        classes: The digests of the custom components' classes by name, by which tables tell versions apart.
    """

    name: str
    label: str
    key: dict[str, Any] = field(default_factory=dict)
    digest: str = ""
    config: dict[str, Any] = field(default_factory=dict)
    excluded: str = ""
    code_digest: str = ""
    scheme: int = 0
    classes: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Request:
    """The runs of one command or call.

    Args:
        entries: The runs.
        fixed: The settings that a command line gives to all of them, except their length.
        command: The command line; empty for a call from Python.
        callbacks: True if the runs need callbacks that can stop them, which only their program has.
        order: The position among the folder's requests. Runs that were there before the index have 0.
        trains: The names of the runs that were unfinished when it started.
        options: The backend, the checkpoint settings and the experiment loggers, for `dsgd resume`.
        directory: The digest of the working directory. This and the following are empty if the file lacks them.
        configs: The contents of the command's configuration file, by its name.
        files: The SHA-256 of each graph, matrix, weights or network file that the runs read, by its name.
        plugins: The names and hashes of the Python files that the command has loaded, also that of a study.
        named: The settings whose names in the keys take precedence over recorded values, as those of `dsgd.named` do.
        tuned: The values that a tuning has chosen beside the learning rate, by the runs' labels, for tables.
    """

    entries: Sequence[Entry] = ()
    fixed: dict[str, Any] = field(default_factory=dict)
    command: str = ""
    callbacks: bool = False
    order: int = 0
    trains: list[str] = field(default_factory=list)
    options: dict[str, Any] = field(default_factory=dict)
    directory: str = ""
    configs: dict[str, Any] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)
    plugins: list[Any] = field(default_factory=list)
    named: list[str] = field(default_factory=list)
    tuned: dict[str, Any] = field(default_factory=dict)

    def place_in(self, folder: Path) -> Path:
        """Return the folder of its file and lock. A repeated request has the same one."""
        runs = json.dumps([[entry.name, entry.label, entry.digest] for entry in self.entries])
        return folder / INDEX / hashlib.sha256(runs.encode()).hexdigest()[:12]

    def write(self, folder: Path, job: JobRecord | None = None) -> None:
        """Record the request in a folder of many runs, after the job that has made it."""
        (place := self.place_in(folder)).mkdir(parents=True, exist_ok=True)
        if job:
            write_atomically(place / JOB, json.dumps(vars(job)) + "\n")
        content = vars(self) | {"entries": [*map(vars, self.entries)]}
        names = {"settings": content.pop("named"), "tuned": content.pop("tuned")}
        if any(names.values()):
            write_atomically(place / NAMED, json.dumps(names) + "\n")
        write_atomically(place / REQUEST, json.dumps(content) + "\n")


@dataclass(frozen=True)
class JobRecord:
    """The kind and the description of the job behind a request, and the words of its command, which never runs."""

    kind: str
    command: list[str]
    description: dict[str, Any]
    defaults: dict[str, Any] = field(default_factory=dict)  # those that differed from the first ones when it began


def read_job(folder: Path, request: Request) -> JobRecord | None:
    """Return the job behind a request; None if its file is missing or damaged."""
    with suppress(OSError, ValueError, TypeError, KeyError):
        content = json_in(request.place_in(folder) / JOB)
        kind, command = str(content["kind"]), [*map(str, content["command"])]
        return JobRecord(kind, command, dict(content["description"]), dict(content.get("defaults", {})))
    return None


def read_request(file: Path) -> Request:
    """Read a request's file. Raise ValueError if it is damaged, or OSError."""
    content = json_in(file)
    with suppress(OSError, ValueError, TypeError, KeyError):
        names = json_in(file.with_name(NAMED))
        content["named"] = [*map(str, names["settings"])]
        content["tuned"] = {label: dict(values) for label, values in dict(names["tuned"]).items()}
    with suppress(TypeError, KeyError):
        entries = content["entries"] = [Entry(**entry) for entry in content["entries"]]
        request = Request(**content)
        pairs = [(request, Request([])), *((entry, Entry("", "")) for entry in entries)]
        typed = all(type(value) is type(vars(blank)[name]) for one, blank in pairs for name, value in vars(one).items())
        # Anybody may have written the folder, and dsgd removes the folders of damaged runs.
        if typed and all(entry.name == Path(entry.name).name != ".." for entry in entries):
            return request
    raise InputError(f"{file}: got other content; expected a list of runs, as dsgd wrote it")


def names_in(folder: Path) -> list[str]:
    """Return the visible names in a folder, sorted; none if it cannot be listed. For thousands, a glob is slow."""
    try:
        return sorted(name for name in os.listdir(folder) if not name.startswith("."))
    except OSError:
        return []


def is_indexed(path: Path) -> bool:
    """Return True if a command or call has requested the run in this folder as one of many."""
    whole = path.resolve()
    for file in (whole.parent.parent / INDEX).glob(f"*/{REQUEST}"):
        with suppress(OSError, ValueError):
            if any(entry.digest and entry.name == whole.name for entry in read_request(file).entries):
                return True
    return False


def live_requests(folder: Path, but: Path | None = None) -> Iterator[tuple[Request, Busy]]:
    """Yield the requests that a process is training now, each with the error that names the process."""
    index = folder / INDEX
    for lock in (index / name / LOCK for name in names_in(index) if os.path.exists(f"{index}/{name}/{LOCK}")):
        if lock.parent == but:
            continue
        with suppress(OSError, ValueError):  # a request that has no file yet has started no run
            try:
                refuse_busy(lock.parent)
            except Busy as busy:
                yield read_request(lock.with_name(REQUEST)), busy


def refuse_reserved(path: Path) -> None:
    """Raise Busy if a live request trains runs in this folder, or has not yet ended the run that it holds."""
    for _, busy in live_requests(path):
        raise Busy(path, busy.holder)
    if not (path / "summary.json").is_file():
        whole = path.resolve()
        for request, busy in live_requests(whole.parent.parent):
            if whole.name in request.trains:
                raise Busy(path, busy.holder)
