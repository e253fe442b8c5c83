"""Folders with a manifest of checksums, written atomically, so that damaged checkpoints are detected.

A flipped bit inside a safetensors file loads without an error, so a folder is checked before any of its files is
parsed.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import shutil
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from dsgd.errors import InputError
from dsgd.storage.files import check_plain, flush_file, flush_folder, json_of, patiently, text_of

MANIFEST = "MANIFEST.json"


class Damaged(InputError):
    """A file does not match its hash, or a folder its manifest; the message says how."""


@contextlib.contextmanager
def sealing(path: Path, note: Mapping[str, Any]) -> Iterator[Path]:
    """Yield a temporary folder that becomes `path`, flushed to disk, if the block succeeds.

    Its manifest contains `note`, and the size and SHA-256 of each file.
    """
    temporary = _aside(path)
    try:
        temporary.mkdir(parents=True)
        yield temporary
        files = {file.name: _facts(file) for file in sorted(temporary.iterdir())}
        (temporary / MANIFEST).write_text(_text({**note, "files": files}), encoding="utf-8")
        for file in temporary.iterdir():
            flush_file(file)
        flush_folder(temporary)
        if path.exists():
            remove(path)
        patiently(temporary.rename, path)
        flush_folder(path.parent)
    finally:
        shutil.rmtree(temporary, ignore_errors=True)


def manifest_of(path: Path) -> dict[str, Any]:
    """Read and check the manifest of a folder. Raise Damaged if it has changed."""
    try:
        text = text_of(path / MANIFEST)
        content = json_of(text, path / MANIFEST)
        intact = text == _text({name: value for name, value in content.items() if name != "sha256"})
    except OSError as error:
        raise Damaged(f"{path / MANIFEST} cannot be read ({error.strerror or error})") from None
    except ValueError, AttributeError:
        intact = False
    if not intact:
        raise Damaged(f"{path / MANIFEST} is not as it was written")
    found: dict[str, Any] = content
    return found


def check_files(path: Path, manifest: Mapping[str, Any], names: Iterable[str]) -> None:
    """Raise Damaged naming the first of these files that does not match the manifest."""
    for name in names:
        expected = manifest.get("files", {}).get(name, {"bytes": 0})
        try:
            check_plain(path / name)
            found = _facts(path / name)
        except (OSError, ValueError) as error:
            raise Damaged(f"{path / name} cannot be read ({getattr(error, 'strerror', None) or error})") from None
        if found["bytes"] != expected["bytes"]:
            raise Damaged(f"{path / name} has {found['bytes']} bytes of {expected['bytes']}")
        if found != expected:
            raise Damaged(f"{path / name} has other bytes than were written")


def remove(path: Path) -> None:
    """Remove a folder such that no part of it is ever left under its name."""
    with contextlib.suppress(OSError):
        shutil.rmtree(path.rename(_aside(path, ".old")))


def _aside(path: Path, mark: str = "") -> Path:
    return path.with_name(f"{path.name}{mark}.tmp-{os.getpid()}")


def _facts(file: Path) -> dict[str, Any]:
    return {"bytes": file.stat().st_size, "sha256": file_digest(file)}


def file_digest(file: Path) -> str:
    """Return the SHA-256 of a file."""
    with file.open("rb") as content:
        return hashlib.file_digest(content, "sha256").hexdigest()


def _text(content: Mapping[str, Any]) -> str:
    """Return the manifest with its own hash, so that it can be checked too."""
    own = hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()
    return json.dumps({**content, "sha256": own}, sort_keys=True, indent=2) + "\n"
