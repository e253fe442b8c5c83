"""Notice that a user's data file has changed: between two runs of a program, or while a run reads it."""

from __future__ import annotations

import hashlib
import os
import re
from dataclasses import dataclass, fields, is_dataclass
from pathlib import Path, PurePath

from dsgd.errors import InputError
from topologies.formats.files import version

IN_ARCHIVE = re.compile(r"(.*\.npz):(.+)", re.IGNORECASE)

Versions = tuple[object, ...]


def file_and_member(text: str) -> tuple[str, str | None]:
    """Split `data.npz:x` into the file and the name of an array in it. Any other text is a file alone."""
    found = None if os.path.isfile(text) else IN_ARCHIVE.fullmatch(text)
    return (found[1], found[2]) if found else (text, None)


def files_of(source: object) -> list[str]:
    """List the existing files that the parameters of a data set name, also those of a data set inside it."""
    if isinstance(source, str | PurePath):
        file, _ = file_and_member(str(source))
        return [file] if os.path.isfile(file) else []
    inside = [getattr(source, f.name) for f in fields(source) if f.repr] if is_dataclass(source) else []
    return [*dict.fromkeys(file for value in inside for file in files_of(value))]


def versions_of(source: object) -> Versions:
    """Return what decides a data set beside its parameters. In the key of a cache, that keeps it from going stale.

    These are path, time and size of its files, and the methods `load` that a warm start has given to its sources.
    """
    files = [(Path(file).absolute(), version(Path(file))) for file in files_of(source)]
    return (*files, *_given_loads(source))


def _given_loads(source: object) -> list[object]:
    if not is_dataclass(source) or not hasattr(source, "load"):
        return []
    inside = [load for f in fields(source) for load in _given_loads(getattr(source, f.name))]
    return [getattr(source, "__dict__", {}).get("load"), *inside]


@dataclass(eq=False)
class HashedFile:
    """A file with the hash of its content, and the time and size that it had when that was last confirmed."""

    path: Path
    sha256: bytes
    seen: tuple[int, int] | None

    def check(self) -> None:
        """Raise InputError if the content has changed. Only a file with another time or size is read for that."""
        if (now := version(self.path)) == self.seen:
            return
        if now is None or hashed(self.path).sha256 != self.sha256:
            raise InputError(
                f"{self.path}: got a file that has changed since it was opened; expected it unchanged while it is in "
                "use: put it back, or start a new run"
            )
        self.seen = now


def hashed(path: Path) -> HashedFile:
    """Read a file once, for its hash."""
    seen = version(path)  # first, so that a change during the reading is noticed later
    with path.open("rb") as file:
        return HashedFile(path.absolute(), hashlib.file_digest(file, "sha256").digest(), seen)
