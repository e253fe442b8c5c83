"""Tell the user which settings a table needs, in a form that can be pasted into the command line."""

from __future__ import annotations

import json
import re
import shlex
import sys
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from dsgd.ensemble.process_state import PROCESS_STATE
from dsgd.errors import LONGEST_SENTENCE, InputError, KnobError

PLAIN = re.compile(r"(?!(true|false|null)$)[a-z_][\w.-]*( [\w.-]+)*|0|-?[1-9]\d{0,8}|\.", re.IGNORECASE)  # in YAML
LISTED = 12  # names in a message
MOST_WARNINGS = 10
ROOM = LONGEST_SENTENCE - 40  # the command line puts a key before a message, and cuts the middle out of a longer one


@dataclass(frozen=True)
class Need:
    """Something in a table that takes settings to read.

    Args:
        found: The finding, such as "line 5: got '' in column 'age'".
        settings: The parameters of `Table` that deal with it. A tuple of columns adds to those that are set.
        knob: The parameter that the finding is about; empty if it is about the file.
        stops: False if the data are right without the settings, which are only advice.
    """

    found: str
    settings: Mapping[str, Any]
    knob: str = ""
    stops: bool = True


class Unreadable(InputError):
    """A table that cannot be read further without the settings of `needs`."""

    def __init__(self, *needs: Need) -> None:
        super().__init__(needs[0].found)
        self.needs = needs


def spelling_need(doubt: str) -> Need:
    """Ask whether the texts of `Spellings.doubt` are one value."""
    return Need(f"{doubt} (if they do, task.letter_case=ignore)", {"letter_case": "keep"})


def settings_for(needs: Sequence[Need], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parameters that meet all needs; lists begin with the columns that are `given` already."""
    settings: dict[str, Any] = {}
    for need in needs:
        for key, value in need.settings.items():
            if isinstance(value, tuple):
                settings.setdefault(key, [*given[key]]).extend(value)
            else:
                settings[key] = value
    return {key: tuple(dict.fromkeys(value)) if isinstance(value, list) else value for key, value in settings.items()}


def as_overrides(settings: Mapping[str, Any]) -> str:
    """Return parameters as words of a command line, quoted for YAML and for the shell."""

    def as_yaml(value: Any) -> str:
        if isinstance(value, tuple):
            return f"[{','.join(map(as_yaml, value))}]"
        return value if isinstance(value, str) and PLAIN.fullmatch(value) else json.dumps(value, ensure_ascii=False)

    return " ".join(shlex.quote(f"task.{key}={as_yaml(value)}") for key, value in settings.items())


def refusal(file: str, needs: Sequence[Need], given: Mapping[str, Any]) -> InputError:
    """Return the error that names all settings, and as many of the findings as there is room for."""
    remedy = f"; expected a corrected file, or the settings {as_overrides(settings_for(needs, given))}"
    first, *others = needs
    found = first.found if first.knob else f"{file}: {first.found}"
    for shown, need in enumerate(others):
        if len(found) + len(need.found) + len(remedy) > ROOM:
            found += f"; and {len(others) - shown} more"
            break
        found += f"; {need.found}"
    return KnobError(first.knob, found + remedy) if first.knob else InputError(found + remedy)


def listed(names: Sequence[str]) -> str:
    """Return the first few names, and the number of the others."""
    return ", ".join(names[:LISTED]) + (f" and {len(names) - LISTED:,} more" if len(names) > LISTED else "")


@contextmanager
def held_warnings() -> Iterator[list[warnings.WarningMessage]]:
    """Collect the block's warnings instead of showing them."""
    with PROCESS_STATE, warnings.catch_warnings(record=True) as held:  # noqa: TID251 (filtered_warnings keeps none)
        warnings.simplefilter("always", UserWarning)
        yield held


def warn_at_caller(held: Sequence[warnings.WarningMessage]) -> None:
    """Show warnings at the line of the user's program that called dsgd: a line of dsgd's source would say nothing."""
    level, frame = 1, sys._getframe()
    # The command line prints the warnings that are raised inside dsgd as plain lines.
    while frame.f_back and re.match(r"dsgd\.(?!cli\b)|contextlib$", frame.f_globals.get("__name__", "")):
        if frame.f_globals["__name__"] == "dsgd.backends.worker":  # the process that started it has warned already
            return
        level, frame = level + 1, frame.f_back
    different = [*{str(one.message): one.category for one in held}.items()]
    for message, category in different[:MOST_WARNINGS]:
        warnings.warn(message, category, stacklevel=level)
    if len(different) > MOST_WARNINGS:
        warnings.warn(f"the table causes {len(different) - MOST_WARNINGS:,} more warnings", stacklevel=level)
