"""Record where a command has started and which configuration it has read, so that `dsgd resume` needs neither again."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any


@dataclass
class Launch:
    """The state of one command.

    Args:
        configs: The contents of its configuration file, by the file's name. The command reads the file only once.
        check: Holds each request of a resumed command to the folder's record, and returns it or raises ConfigError.
        recorded: Its folder has recorded a request of it.
    """

    configs: dict[str, dict[str, Any]] = field(default_factory=dict)
    check: Callable[[Any], Any] | None = None
    recorded: bool = False


_CURRENT: ContextVar[Launch] = ContextVar("launch")


@contextmanager
def launching(launch: Launch) -> Iterator[None]:
    """Run a command in the block."""
    token = _CURRENT.set(launch)
    try:
        yield
    finally:
        _CURRENT.reset(token)


def current_launch() -> Launch:
    """Return the state of the running command; an empty one in a Python program."""
    return _CURRENT.get(Launch())


def directory_digest(directory: Path = Path()) -> str:
    """Return a digest that recognizes a directory without revealing its path; empty if the directory is gone.

    It covers the inode, so a stranger's folder cannot pass a directory of its archive off as the user's own.
    """
    try:
        identity = os.fsencode(f"{directory.resolve()} {directory.stat().st_ino}")
    except OSError:
        return ""
    return hashlib.sha256(identity).hexdigest()[:16]


def find_directory(digests: Collection[str], paths: Iterable[Path]) -> Path | None:
    """Return the directory with one of these digests, if one of the paths lies inside it."""
    for path in paths:
        # `runs` is often a link to a larger disk.
        for directory in (*Path(os.path.abspath(path)).parents, *path.resolve().parents):
            digest = directory_digest(directory)
            if digest and digest in digests:
                return directory
    return None
