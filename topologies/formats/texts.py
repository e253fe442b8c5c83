"""Read a text file in the encoding that its byte-order mark names, else as UTF-8."""

from __future__ import annotations

import codecs
import json
from typing import TYPE_CHECKING, Any

from topologies.arguments import InputError

if TYPE_CHECKING:
    from pathlib import Path

MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",  # before UTF-16, whose mark is the start of this one
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


def encoding_of(file: Path) -> str:
    """Return the codec that a file's byte-order mark names, else that of UTF-8. Each drops the mark."""
    with file.open("rb") as opened:
        start = opened.read(4)
    return next((name for mark, name in MARKS.items() if start.startswith(mark)), "utf-8-sig")


def read_text(file: Path) -> str:
    """Read a file's text. Raise ValueError if it is not in the encoding that it marks, else UTF-8."""
    try:
        return file.read_text(encoding_of(file))
    except UnicodeDecodeError:
        raise InputError("got another encoding; expected UTF-8 text: save it as UTF-8") from None


def read_json(file: Path) -> Any:
    """Read the value in a JSON file. Raise ValueError if that fails."""
    text = read_text(file)
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:
        raise InputError(f"got text that is not JSON ({first_line(error)}); expected JSON") from None
    except RecursionError, ValueError:
        raise InputError("got JSON that is too deep or has too large numbers; expected a graph or matrix") from None


def first_line(error: Exception) -> str:
    """Return the first line of an error's message."""
    return (str(error).splitlines() or [type(error).__name__])[0]
