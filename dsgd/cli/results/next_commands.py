"""Make commands that are safe to paste out of what a folder says. Anybody may have written the folder."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

from dsgd.storage.files import json_in
from dsgd.storage.run_folder import read_summary
from dsgd.storage.run_index import Request, read_job
from dsgd.study.discovery import study_files
from dsgd.sweeps.results.job_kinds import KINDS
from dsgd.sweeps.results.run_store import read_requests

CODE_OPTIONS = ("--plugin", "--model", "--data", "--loss")


def argument(path: Path) -> str:
    """Quote a path as one word for the shell, which dsgd does not take for an option."""
    return shlex.quote(f"./{path}" if str(path).startswith("-") else str(path))


def rebuildable_requests(folder: Path, kind: str) -> list[Request]:
    """Return the requests whose job `dsgd resume` may build again. Other calls can have added runs to the folder."""
    store = folder / KINDS[kind].subfolder
    requests = []
    for request in read_requests(store)[0]:
        job = read_job(store, request)
        if (job.kind == kind and job.description) if job else stored_command(folder, kind, request):
            requests.append(request)
    return requests


def stored_command(folder: Path, kind: str, request: Request) -> list[str]:
    """Return the words of a request's command; none unless it is the dsgd command that makes such a folder."""
    job = read_job(folder / KINDS[kind].subfolder, request)
    words = job.command if job else _parse_command(folder, kind, request)
    if words[:2] != ["dsgd", KINDS[kind].command]:
        return []
    if kind == "study" and "--out" not in words:
        words += ["--out", ""]
    # The folder may have been moved.
    return [str(folder) if before == "--out" else word for before, word in pairwise(["", *words])]


def _parse_command(folder: Path, kind: str, request: Request) -> list[str]:
    """Split the command of a folder without job.json, which has it as a text in the request or in its mark."""
    try:
        is_in_request = KINDS[kind].shared and request.order
        text = request.command if is_in_request else json_in(folder / f"{kind}.json").get("command")
        if kind == "study" and not text:
            text = read_summary(folder).get("command")
        return shlex.split(text) if isinstance(text, str) else []
    except OSError, ValueError:
        return []


def programs_in(words: Sequence[str]) -> dict[str, str]:
    """Return the files that a command would run as Python, each with the option that names it in `dsgd resume`."""
    files = {}
    for before, word in pairwise(words):
        option, _, value = word.partition("=")
        if option in CODE_OPTIONS and value:
            files[value] = option
        elif before in CODE_OPTIONS:
            files[word] = before
        elif words[1] == "study" and (word.endswith(".py") or (word in words[2:3] and word not in study_files())):
            files[word] = "--study"
    return files
