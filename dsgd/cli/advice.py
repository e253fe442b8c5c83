"""Spell the Python arguments that messages advise as the settings of a command."""

from __future__ import annotations

import re

from dsgd.provenance.plugins import loaded

READER_OPTION = re.compile(r"(?<![\w.`(])(labels|tokens|classes|lazy|pad_id|limit)=(?:'(\w+)'|(\w*))")
READER = re.compile(r" (in|to) the reader| in from_torch|(?<=give) the reader")
NAMED_PART = re.compile(r'\b(\w+)=\{"name": "(\w+)", "(\w+)": "(\w+)"\}')
VALIDATION = "dsgd.data.with_validation(data, 500) or the task validated"


def for_command(message: str) -> str:
    """Return a message whose advice can be typed: `labels='numbers'` becomes `task.reader.labels=numbers`."""
    message = NAMED_PART.sub(r"\1=\2 \1.\3=\4", message)
    instead = " in place of --loss" if any("loss" in dict(plugin.parts) for plugin in loaded()) else ""
    message = re.sub(r"\bloss='(\w+)'", rf"loss=\1{instead}", message)
    message = re.sub(r"\bloss=(nn\.\w+\(.*?\))", r"--loss FILE.py:NAME, with NAME = \1 in that file", message)
    files = [plugin for plugin in loaded() if "data" in dict(plugin.parts)]
    # A file that calls the reader itself needs Python's spelling.
    if not files or re.search(rb"\b(from_torch|per_replica|from_hugging_face)\(", files[0].source):
        return message
    message = message.replace(VALIDATION, "a --data function that returns (train, validation, test)")
    return READER_OPTION.sub(_as_setting, READER.sub("", message))


def _as_setting(option: re.Match[str]) -> str:
    value = option[2] or option[3].lower() or "NUMBER"
    return f"task.reader.{option[1]}={value}"
