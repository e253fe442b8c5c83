"""Recognize the directory in which a command has started, so that `dsgd resume` can return to it."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection, Iterable
from pathlib import Path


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
