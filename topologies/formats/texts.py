"""Read a user's text file, which must be UTF-8."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from topologies.arguments import InputError

if TYPE_CHECKING:
    from pathlib import Path

OTHER_ENCODING = "got another encoding; expected UTF-8 text: save it as UTF-8"
NUL = "\0"  # UTF-16 and UTF-32 without a byte-order mark can be valid UTF-8, with this beside each ASCII character


def read_text(file: Path) -> str:
    """Read a file's text, without a byte-order mark. Raise ValueError if it is not UTF-8."""
    try:
        text = file.read_text(encoding="utf-8-sig")
    except UnicodeDecodeError:
        raise InputError(OTHER_ENCODING) from None
    if NUL in text:
        raise InputError(OTHER_ENCODING)
    return text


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
