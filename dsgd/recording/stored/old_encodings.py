"""Read the copies in `inputs/` that dsgd 0.7 and earlier took in other encodings than UTF-8.

These releases read UTF-16 and UTF-32 by the byte-order mark, and GraphML in the encoding that it declares. Such a copy
stays as it is. The run reads its text from a UTF-8 file in the user's cache, ~/.cache/dsgd.
"""

from __future__ import annotations

import atexit
import codecs
import hashlib
import os
import re
import shutil
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

from dsgd.introspection.versions import release_numbers
from dsgd.recording.stored.evidence import Evidence
from dsgd.storage.files import write_atomically
from dsgd.storage.input_hashes import check_copy, input_copies
from dsgd.storage.inputs import CONVERTED, FOLDER, copy_of, renamed
from dsgd.storage.manifest import file_digest

MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",  # before UTF-16, whose mark is the start of this one
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
XML_STARTS = {b"<\0": "utf-16-le", b"\0<": "utf-16-be"}  # by which the XML parser knew UTF-16 without a mark
DECLARATION = re.compile(r"""\A(<\?xml[^>]*encoding=["'])([^"']+)""")
HEAD_BYTES = 200  # in which those releases looked for the declaration

# The parameters whose files dsgd reads as text, beside the `file` of index lists. A custom component reads its own.
OF_GRAPHS = ("topology", "graph", "name", "weights")
OF_TABLES = ("nodes", "latency", "link_bandwidth", "absent_in", "present_in")


def with_utf8_inputs(evidence: Evidence, settings: dict[str, Any]) -> dict[str, Any]:
    """Return settings that name a UTF-8 file in place of each copy in another encoding.

    Raises:
        Damaged: Such a copy differs from its recorded hash.
    """
    named = {*_text_files(settings)}
    converted = {}
    for copy, content in _utf8_contents(evidence).items():
        if str(copy) in named:
            check_copy(evidence.path, copy)
            converted[str(copy)] = str(_cached_file(copy.relative_to(evidence.path / FOLDER), content))
    return renamed(settings, converted) if converted else settings


def former_hashes(evidence: Evidence) -> dict[str, str]:
    """Map the SHA-256 of each such copy's text in UTF-8, also with a byte-order mark, to that of the copy."""
    hashes = {}
    for copy, content in _utf8_contents(evidence).items():
        for mark in (b"", codecs.BOM_UTF8):
            hashes[hashlib.sha256(mark + content).hexdigest()] = file_digest(copy)
    return hashes


def holds_text(evidence: Evidence, name: str, file: Path) -> bool:
    """Return True if the folder's copy for a name has a file's text, in another encoding."""
    content = _utf8_contents(evidence).get(copy_of(evidence.path, name))
    return content is not None and content == file.read_bytes()


def _text_files(settings: Mapping[str, Any]) -> Iterator[str]:
    """Yield the values that may name a text file."""
    for key, value in settings.items():
        names_text = key in (*OF_GRAPHS, *OF_TABLES) or settings.get("name") == "index_lists"
        for item in value if isinstance(value, list | tuple) else [value]:
            if isinstance(item, Mapping):
                yield from _text_files(item)
            elif isinstance(item, str) and names_text:
                yield item


def _utf8_contents(evidence: Evidence) -> dict[Path, bytes]:
    """Return the text in UTF-8 of each copy that has another encoding; none for a folder of a later release."""
    if release_numbers(evidence.version_of("dsgd")) >= (0, 8):
        return {}
    contents = {}
    for copy in input_copies(evidence.path):
        try:
            if encoding := _encoding_of(copy):
                text = copy.read_bytes().removeprefix(codecs.BOM_UTF8).decode(encoding)
                contents[copy] = DECLARATION.sub(r"\1utf-8", text).encode()
        except OSError, LookupError, UnicodeError:  # its reader reports a file that is no text
            continue
    return contents


def _encoding_of(copy: Path) -> str | None:
    """Return the encoding in which those releases read a file; None for UTF-8."""
    with copy.open("rb") as file:
        head = file.read(HEAD_BYTES)
    for mark, encoding in MARKS.items():
        if head.startswith(mark):
            return encoding
    if copy.suffix.lower() != ".graphml":
        return None
    declaration = DECLARATION.match(head.removeprefix(codecs.BOM_UTF8).decode("latin-1"))
    if declaration is None:
        return XML_STARTS.get(head[:2])
    if declaration[2].lower().startswith("utf") or copy.read_bytes().isascii():
        return None
    return declaration[2]


def _cached_file(name: Path, content: bytes) -> Path:
    """Return a file with this name and content. Its path stays the same, since jobs and pickled runs record it."""
    inside = Path(hashlib.sha256(content).hexdigest()[:16], CONVERTED, name)
    try:
        folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "dsgd")
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)  # the run's folder may be private
        return _ensure_file(folder / inside, content)
    except OSError, RuntimeError:  # the home folder is read-only, or there is none
        return _ensure_file(_temporary_folder() / inside, content)


def _ensure_file(file: Path, content: bytes) -> Path:
    if not file.is_file() or file.read_bytes() != content:
        file.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(file, content)
    return file


@cache
def _temporary_folder() -> Path:
    folder = mkdtemp(prefix="dsgd-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(folder)
