"""Write a configuration as the shortest list of command-line overrides, without defaults."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from dsgd.config_parsing import Config, read, resolved
from dsgd.config_parsing.overrides import BARE, with_overrides
from dsgd.storage.run_folder import to_json
from dsgd.storage.safe_yaml import MAX_DEPTH, read_text

Path = tuple[str | int, ...]

WORD = re.compile(r"[A-Za-z_][\w./-]*")


def words(config: Config) -> list[str] | None:
    """Return `a.b=c` overrides from which `read` creates an equal configuration; None if there are none."""
    spelled = list(_spelled(_pruned(config), ""))
    given, problems = with_overrides({}, spelled)
    return spelled if not problems and _same(given, config) else None


def _pruned(config: Config) -> dict[str, Any]:
    """Remove every key that does not change the configuration, outer ones first."""
    left = resolved(config)
    for depth in range(1, MAX_DEPTH):
        for path in _paths(left, depth):
            without = _without(left, path)
            left = without if _same(without, config) else left
    return left


def _paths(node: Any, depth: int) -> list[Path]:
    """Return the paths of all mapping keys at a depth."""
    if depth == 1:
        return [(key,) for key in node] if isinstance(node, dict) else []
    inside = node.items() if isinstance(node, dict) else enumerate(node) if isinstance(node, list) else ()
    return [(key, *path) for key, value in inside for path in _paths(value, depth - 1)]


def _without(node: Any, path: Path) -> Any:
    key, *rest = path
    if isinstance(node, list):
        return [_without(item, tuple(rest)) if index == key else item for index, item in enumerate(node)]
    if not rest:
        return {name: value for name, value in node.items() if name != key}
    return {name: _without(value, tuple(rest)) if name == key else value for name, value in node.items()}


def _same(given: Mapping[str, Any], config: Config) -> bool:
    try:
        return read(given) == config
    except ValueError:
        return False


def _spelled(node: Mapping[str, Any], above: str) -> Iterator[str]:
    """Yield the overrides of a mapping, a part's name before its parameters."""
    for key, value in sorted(node.items(), key=lambda item: item[0] != BARE.get(above.rstrip("."), "name")):
        path = f"{above}{key}"
        if isinstance(value, dict) and isinstance(name := value.get("name"), str):
            yield f"{path}={_flow(name)}"
            yield from _spelled({knob: inner for knob, inner in value.items() if knob != "name"}, f"{path}.")
        elif isinstance(value, dict) and value:
            yield from _spelled(value, f"{path}.")
        else:
            yield f"{path}={_flow(value)}"


def _flow(value: Any) -> str:
    """Write a value as YAML on one line, with quotes only where needed, and a part without parameters as its name."""
    if isinstance(value, list):
        return f"[{', '.join(map(_flow, value))}]"
    if isinstance(value, dict) and value.keys() == {"name"}:
        return _flow(value["name"])
    if isinstance(value, dict):
        return f"{{{', '.join(f'{_flow(key)}: {_flow(inner)}' for key, inner in value.items())}}}"
    if isinstance(value, str) and WORD.fullmatch(value) and read_text(value, "") == value:
        return value
    return to_json(value)
