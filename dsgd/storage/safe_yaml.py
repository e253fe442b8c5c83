"""Read untrusted YAML as plain values: YAML 1.2's core schema (yaml.org/spec/1.2.2, chapter 10.3), and no more.

Differences: numbers are decimal and finite. Numbers with a leading zero are refused (YAML 1.1 reads 012 as 10, 1.2 as
12), as are tags, anchors, aliases and repeated keys. Keys are strings. Reading never runs code.
"""

from __future__ import annotations

import math
import re
import unicodedata
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import yaml

from dsgd.errors import MAX_DIGITS, InputError, MissingFile, dotted

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

MAX_BYTES = 2**20
MAX_DEPTH = 32
MAX_NODES = 50_000

NULLS = ("", "~", "null", "Null", "NULL")
BOOLEANS = {"true": True, "True": True, "TRUE": True, "false": False, "False": False, "FALSE": False}
INTEGER = re.compile(r"[-+]?(0|[1-9][0-9]*)")
NUMBER = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
ZERO_PADDED = re.compile(r"[-+]?0[0-9]+")
NOT_FINITE = re.compile(r"[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)")

NOT_UTF_8 = re.compile("[\ud800-\udfff]")  # the form in which Python reads other bytes in a file name
_ODD = "\u00a0\u1680\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff"
ODD_SPACE = re.compile(f"(?:^|(?<=[ \t:,?-]))[{_ODD}]|[{_ODD}](?=$|#)")  # unless it is a letter of a name

_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


def read_file(path: Path) -> Any:
    """Read the value in a file. Raise ValueError, with the position, for any error in it."""
    if not path.exists():
        raise InputError(MissingFile(f"{path}: no such file; expected a YAML file"))
    if not path.is_file():
        raise InputError(f"{path}: not a file; expected a YAML file")
    return read_text(_text(path), str(path))


def read_text(text: str, name: str, prefix: str = "") -> Any:
    """Read one YAML document; None if it is empty. Errors name `name`, or `prefix` and the key inside."""
    if NOT_UTF_8.search(text):
        raise InputError(f"{name}: got {text[:60]!r}; expected UTF-8 text: rename the file, or write the text in UTF-8")
    try:
        events = _events(text, name)
        first = next(events, None)
        value = None if first is None else _value(first, events, prefix or name, prefix, 0)
        if next(events, None) is not None:
            raise InputError(f"{name}: got more than one YAML document; expected one")
        return value
    except (yaml.YAMLError, UnicodeError) as error:
        raise InputError(f"{name}: {_reason(error, text)}") from None


def to_text(value: Any) -> str:
    """Write YAML that `read_text` reads back to an equal value."""
    try:
        text: str = yaml.dump(
            value, Dumper=_Dumper, sort_keys=False, allow_unicode=False, default_flow_style=None, width=120
        )
    except UnicodeEncodeError as error:
        raise InputError(f"got {error.object[:60]!r}; expected UTF-8 text: rename the file") from None
    return text


def flat(values: Mapping[str, Any], above: str = "") -> dict[str, Any]:
    """Flatten nested mappings to dotted names."""
    found: dict[str, Any] = {}
    for name, value in values.items():
        found |= flat(value, f"{above}{name}.") if isinstance(value, Mapping) else {f"{above}{name}": value}
    return found


def _text(path: Path) -> str:
    try:
        with path.open("rb") as file:
            content = file.read(MAX_BYTES + 1)
    except OSError as error:
        raise InputError(f"{path}: cannot be read ({error.strerror})") from None
    if len(content) > MAX_BYTES:
        raise InputError(f"{path}: got more than {MAX_BYTES} bytes; expected a configuration, which is smaller")
    other_encoding = f"{path}: got another encoding; expected UTF-8 text: save it as UTF-8"
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise InputError(other_encoding) from None
    if "\0" in text:  # UTF-16 and UTF-32 without a byte-order mark can be valid UTF-8
        raise InputError(other_encoding)
    return text


def _reason(error: Exception, text: str) -> str:
    """Describe a syntax error with its line, and name characters that an editor does not show."""
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return f"not valid YAML ({str(error).splitlines()[0]})"
    line, column = error.problem_mark.line, error.problem_mark.column
    lines = text.split("\n")
    if "tab character" in str(error.problem) or (line < len(lines) and lines[line][column : column + 1] == "\t"):
        return f"line {line + 1} has a tab where YAML needs spaces; indent by spaces"
    # A no-break space before a colon hides the key, which the parser reports a line or two later.
    if space := _odd_space(lines, max(0, line - 2), line):
        return space
    return f"not valid YAML (line {line + 1}, column {column + 1}: {error.problem})"


def _odd_space(lines: Sequence[str], first: int, last: int) -> str:
    """Describe the first space in these lines that YAML treats as a letter; empty if there is none."""
    found = (
        (line, ODD_SPACE.search(lines[line].partition(" #")[0])) for line in range(first, min(last + 1, len(lines)))
    )
    return next((_odd(line, space[0]) for line, space in found if space), "")


def _odd(line: int, space: str) -> str:
    kind = unicodedata.name(space, "odd space").lower()
    return f"line {line + 1} has a {kind} where YAML needs an ordinary one; type it anew, or quote the text"


def _events(text: str, name: str) -> Iterator[yaml.Event]:
    """Yield the parser's events that open or close a value, with a limit on their number. Refuse anchors and tags."""
    nodes = 0
    event: Any  # the type stubs lack tags and anchors
    for event in yaml.parse(text, Loader=_LOADER):
        if isinstance(event, yaml.AliasEvent) or getattr(event, "anchor", None) is not None:
            raise InputError(
                f"{name}: got an anchor or alias (& or *), which are not read; expected the value written out, or "
                "quoted"
            )
        if getattr(event, "tag", None) is not None:
            raise InputError(f"{name}: got the tag !{event.tag.lstrip('!')}; expected plain values")
        if isinstance(event, yaml.NodeEvent):
            nodes += 1
        if isinstance(event, yaml.ScalarEvent) and event.implicit[0] and (space := ODD_SPACE.search(event.value)):
            line = event.start_mark.line if event.start_mark else 0
            raise InputError(f"{name}: {_odd(line, space[0])}")
        if nodes > MAX_NODES:
            raise InputError(f"{name}: got more than {MAX_NODES} values; expected a configuration, which is smaller")
        if isinstance(event, yaml.NodeEvent | yaml.CollectionEndEvent):
            yield event


def _value(event: yaml.Event, events: Iterator[yaml.Event], where: str, path: str, depth: int) -> Any:
    """Return the value that `event` opens; `where` is the position for errors, `path` the dotted key."""
    if depth > MAX_DEPTH:
        raise InputError(f"{where[:100]}: got more than {MAX_DEPTH} levels; expected a configuration, which is flatter")
    if isinstance(event, yaml.ScalarEvent):
        return _scalar(event.value, where) if event.implicit[0] else event.value
    if isinstance(event, yaml.SequenceStartEvent):
        items = ((f"{path}[{i}]", item) for i, item in enumerate(_items(events)))
        return [_value(item, events, key, key, depth + 1) for key, item in items]
    return _mapping(events, where, path, depth)


def _mapping(events: Iterator[yaml.Event], where: str, path: str, depth: int) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for opening in _items(events):
        if not isinstance(opening, yaml.ScalarEvent):
            raise InputError(f"{where}: got a key that is a list or a mapping; expected a name")
        key = dotted(path, opening.value)
        if opening.value in found:
            raise InputError(f"{key}: got it twice; expected it once")
        found[opening.value] = _value(next(events), events, key, key, depth + 1)
    return found


def _items(events: Iterator[yaml.Event]) -> Iterator[yaml.Event]:
    """Yield the events that open the items of the current collection."""
    while not isinstance(event := next(events), yaml.CollectionEndEvent):
        yield event


def _scalar(text: str, where: str) -> str | float | bool | None:
    if text in NULLS:
        return None
    if text in BOOLEANS:
        return BOOLEANS[text]
    if NOT_FINITE.fullmatch(text):
        raise InputError(f"{where}: got {text}; expected a finite number")
    if ZERO_PADDED.fullmatch(text):
        raise InputError(f"{where}: got {text[:40]}; expected a number without leading zeros, or quotes around it")
    if INTEGER.fullmatch(text):
        return _integer(text, where)
    return _number(text, where) if NUMBER.fullmatch(text) else text


def _integer(text: str, where: str) -> int:
    if len(text.lstrip("+-")) > MAX_DIGITS:
        raise InputError(f"{where}: got {text[:40]}; expected at most {MAX_DIGITS} digits")
    return int(text)


def _number(text: str, where: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise InputError(f"{where}: got {text[:40]}; expected a finite number")
    return number


class _Dumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper)):  # type: ignore[misc]  # libyaml is optional
    """Quote every string that this module, or a YAML 1.1 reader, would read as another type."""

    def ignore_aliases(self, data: Any) -> bool:
        return True


_Dumper.add_implicit_resolver("tag:yaml.org,2002:float", NUMBER, list("-+.0123456789"))
