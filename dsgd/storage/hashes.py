"""Give a file of arrays its own SHA-256, and check it.

The hash is part of the file, so no crash or copy separates the two. It is that of the whole file with zeros in place of
its digits. It stands between two markers near the file's start or end, where the format allows a comment. One damaged
byte leaves one marker, so the file never passes for one without a hash, as other programs write them.
"""

from __future__ import annotations

import hashlib
import os
import shlex
from pathlib import Path
from typing import BinaryIO

from dsgd.storage.manifest import Damaged

OPENING = b"<dsgd-sha256>"
CLOSING = b"</dsgd-sha256>"
ZEROS = b"0" * 64
PLACEHOLDER = OPENING + ZEROS + CLOSING
HASH_ENTRY = {"hash": PLACEHOLDER.decode()}  # the first entry of a JSON object
MARGIN = 256  # bytes at each end of a file that may hold the hash
PIECE = 2**18  # bytes


def embed_hash(path: Path) -> None:
    """Fill in the placeholder of a file that has just been written."""
    with path.open("rb+") as file:
        offset = _find_digits(file)
        assert offset is not None
        digits = _digest(file, offset)
        file.seek(offset)
        file.write(digits)


def check_hash(path: Path) -> bool:
    """Raise Damaged if a file does not match its hash. Return False if it has none."""
    with path.open("rb") as file:
        offset = _find_digits(file)
        if offset is None:
            return False
        file.seek(offset)
        if file.read(len(ZEROS)) != _digest(file, offset):
            raise damaged(path, "its SHA-256 differs")
    return True


def damaged(path: Path, reason: object) -> Damaged:
    """Return the error for a damaged file."""
    return Damaged(f"{path}: got a damaged file ({reason}); expected the one that dsgd wrote: {remedy_for(path)}")


def remedy_for(path: Path) -> str:
    """Say how to get a damaged or missing file back."""
    folder = path.parent
    if folder.name == "snapshots":
        folder = folder.parent
    if not (folder / "config.yaml").is_file():
        return "copy it again from its source"
    call = "in Python dsgd.train with this out and resume=True"
    return f"restore it by dsgd resume {shlex.quote(str(folder))} ({call}), or from a backup"


def _find_digits(file: BinaryIO) -> int | None:
    size = file.seek(0, os.SEEK_END)
    for start in (0, max(0, size - MARGIN)):
        file.seek(start)
        margin = file.read(MARGIN)
        if OPENING in margin:
            return start + margin.index(OPENING) + len(OPENING)
        if CLOSING in margin:
            return max(0, start + margin.index(CLOSING) - len(ZEROS))
    return None


def _digest(file: BinaryIO, offset: int) -> bytes:
    digest = hashlib.sha256()
    file.seek(0)
    for start in range(0, offset, PIECE):
        digest.update(file.read(min(PIECE, offset - start)))
    digest.update(ZEROS)
    file.seek(offset + len(ZEROS))
    while piece := file.read(PIECE):
        digest.update(piece)
    return digest.hexdigest().encode()
