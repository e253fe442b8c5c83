"""Describe the machine and the software that compute a run: what `env.json` records."""

from __future__ import annotations

import os
import platform
import subprocess
import sys
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Any

from dsgd._version import __version__
from dsgd.ensemble.threads import usable_cores

RECORDED_VERSIONS = ("dsgd", "torch", "numpy", "networkx", "scipy", "numba", "ray")
NO_COMMIT = "not recorded"
NO_CODE = ("events.jsonl", "run_index", "pyvenv.cfg")  # mark a run, a sweep and a virtual environment


def environment(device: str = "auto") -> dict[str, Any]:
    """Describe what on this machine can affect results. No environment variables, paths or host names are included."""
    import torch

    return {**machine(), "threads": torch.get_num_threads(), "device": _device_name(device), "versions": versions()} | {
        "git": git_commit()
    }


def machine() -> dict[str, Any]:
    """Return Python's version, the platform, and the usable CPUs, without importing torch."""
    return {"python": platform.python_version(), "platform": platform.platform(), "cpus": usable_cores()}


def versions() -> dict[str, str | None]:
    """Return the installed versions of packages that affect results; None for one that runs from its sources."""
    return {"python": platform.python_version(), **{name: _version(name) for name in RECORDED_VERSIONS}}


@cache
def git_commit() -> str | None:
    """Return the commit of dsgd's source checkout, with `-dirty` if it was changed; None without a checkout."""
    root = checkout()
    return commit_of(root) if root else None


def commit_of(folder: Path = Path()) -> str | None:
    """Return the commit of the repository around a folder, with `-dirty` if it was edited; None without a commit."""
    git = ["git", "--no-optional-locks", "-C", str(folder)]  # `describe --dirty` would rewrite the user's index
    head = _answered([*git, "rev-parse", "--show-toplevel", "HEAD"])
    changed = _answered([*git, "status", "--porcelain", "-z", "--no-renames", "--untracked-files=normal"])
    if head is None or changed is None:
        return None
    top, _, commit = head.rpartition("\n")
    for entry in filter(None, changed.split("\0")):
        status, _, name = entry.lstrip().partition(" ")
        path = Path(name.lstrip())  # of an untracked folder, git lists no files: it may hold a million images
        if status == "??" and not (name.endswith((".py", ".ipynb")) or any((top / path).glob("*.py"))):
            continue
        if not any(os.path.exists(top / parent / file) for parent in path.parents[:-1] for file in NO_CODE):
            return f"{commit}-dirty"
    return commit


def project_in(environments: Iterable[Mapping[str, Any]]) -> str:
    """Name the commits of the user's project that runs have recorded."""
    commits = dict.fromkeys(str(one.get("project") or NO_COMMIT) for one in environments)
    return "; ".join(commits).replace("-dirty", " with uncommitted edits") or NO_COMMIT


def git_ignore_files(top: Path) -> list[Path]:
    """Return the user's global ignore file, and `info/exclude` of the repository in `top`. They need not exist."""
    git = ["git", "-C", str(top)]
    of_user = _answered([*git, "config", "--path", "core.excludesFile"])
    if of_user is None:
        of_user = os.path.join(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "git", "ignore")
    of_repository = _answered([*git, "rev-parse", "--git-path", "info/exclude"])  # a worktree keeps it elsewhere
    if of_repository is None:
        of_repository = ".git/info/exclude"
    return [top / of_user, top / of_repository]


def _answered(command: list[str]) -> str | None:
    """Return the output of a command, or None if it fails."""
    try:
        done = subprocess.run(command, capture_output=True, timeout=10, check=True)
        return done.stdout.decode(errors="replace").strip()
    except OSError, subprocess.SubprocessError:
        return None


def checkout() -> Path | None:
    """Return the project's folder if dsgd runs from its sources, None for a wheel."""
    root = Path(__file__).resolve().parents[2]
    return root if (root / "pyproject.toml").is_file() and (root / "experiments").is_dir() else None


def _version(package: str) -> str | None:
    if package == "dsgd":  # the metadata of an editable install keep the version of its day
        return __version__
    return _installed(package) or getattr(sys.modules.get(package), "__version__", None)


@cache
def _installed(package: str) -> str | None:
    """Read a package's version from its metadata. Every run of a sweep asks, and parsing them takes milliseconds."""
    from importlib import metadata  # commands that only read start without it

    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return None


def _device_name(device: str) -> str:
    import torch

    if device == "cpu" or not torch.cuda.is_available():
        return "cpu"
    return f"cuda ({torch.cuda.get_device_name(None if device in ('auto', 'cuda') else device)})"
