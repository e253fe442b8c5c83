"""Make commands that are safe to paste out of what a folder says. Anybody may have written the folder."""

from __future__ import annotations

import shlex
from itertools import pairwise
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

# The subcommand of each kind of folder.
CODE_OPTIONS = ("--plugin", "--model", "--data", "--loss")
BEGUN_BY = {"sweep": "run", "study": "study", "equivalence": "equivalence", "tuning": "tune"}


def argument(path: Path) -> str:
    """Quote a path as one word for the shell, which dsgd does not take for an option."""
    return shlex.quote(f"./{path}" if str(path).startswith("-") else str(path))


def stored_command(text: object, kind: str, folder: Path) -> str | None:
    """Return a folder's command with each word quoted; None unless it is the dsgd command that makes such a folder."""
    try:
        words = shlex.split(text) if isinstance(text, str) else []
    except ValueError:
        return None
    # The folder may have been moved.
    words = [str(folder) if before == "--out" else word for before, word in pairwise(["", *words])]
    return shlex.join(words) if words[:2] == ["dsgd", BEGUN_BY[kind]] else None


def programs_in(commands: Sequence[str]) -> list[str]:
    """Return the files that the commands would run as Python: plug-ins, models, data, and a study given by its path."""
    files = []
    for words in map(shlex.split, commands):
        for before, word in pairwise(words):
            option, _, value = word.partition("=")
            if option in CODE_OPTIONS and value:
                files.append(value)
            elif before in CODE_OPTIONS or (words[1] == "study" and word.endswith(".py")):
                files.append(word)
    return list(dict.fromkeys(files))
