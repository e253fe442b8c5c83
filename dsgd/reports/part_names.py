"""Name a run's links, attack, aggregation, network and compressor in a few words, such as `top_k 0.01`."""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dsgd.reports.settings import as_typed
from dsgd.result_columns import number_in
from dsgd.storage.first_defaults import FIRST_SETTINGS
from dsgd.storage.later_settings import OF_MESSAGES as OF_MESSAGES

NETWORK, COMPRESSOR = "network", "algorithm.compressor"
LONGEST = 24  # characters of a value; a longer one, such as a matrix, is named by its number among the others
AGGREGATION = "aggregation"
TOGETHER = "parts"  # the parameter of links that act together
GRAPH, SCHEDULE = "topology.graph.name", "topology.schedule"
# The settings that hold a networkx graph or an array
ENTRIES = re.compile(
    r"topology\.(graph\.(edge_list|annotations)|schedule(\.inner)*\.(rows|columns|weights|annotations))"
)
DIGITS = 8  # of a digest in a name
DIGEST = re.compile(r"(?<= )([0-9a-f]{8}$|\([0-9a-f]{8}\))")
# Only some schedules have these settings. At their defaults they would fill a legend, and tell nothing.
OF_SOME_SCHEDULES = {
    "topology.graph.seed": 0,
    "topology.schedule.seed": 0,
    "topology.weights": "auto",
    "topology.allow_disconnected": False,
}


def with_named_parts(
    differing: Mapping[str, Sequence[Any]], configs: Sequence[Mapping[str, Any]]
) -> dict[str, Sequence[Any]]:
    """Return the differing settings with one text in place of all settings of each of these parts."""
    found: dict[str, Sequence[Any]] = {}
    for name, values in _with_named_objects(differing, configs).items():
        if _goes_with_compressor(name, values, configs):
            continue
        if name in OF_SOME_SCHEDULES and all(value in (None, OF_SOME_SCHEDULES[name]) for value in values):
            continue
        path = next((path for path in (NETWORK, *OF_MESSAGES, COMPRESSOR) if f"{name}.".startswith(f"{path}.")), None)
        parts = [_at(config, path) for config in configs] if path else []
        # An algorithm of the user's may have a `compressor` that is no part.
        if path is None or not any(isinstance(part, dict) and "name" in part for part in parts):
            found[name] = values
        elif path not in found:
            found[path] = [None if part is None else part_name(part, parts, path == NETWORK) for part in parts]
    return found


def _with_named_objects(
    differing: Mapping[str, Sequence[Any]], configs: Sequence[Mapping[str, Any]]
) -> dict[str, Sequence[Any]]:
    """Return the differing settings with names in place of a module's digest and of a mixing matrix's entries."""
    found = dict(differing)
    if digests := found.pop("model.sha256", None):
        found["model.name"] = _told_apart([_at(config, "model.name") for config in configs], digests)

    graphs = [*map(_graph_in, configs)]
    held = {path for _, entries in graphs for path in entries}
    # A user's graph or schedule may have a parameter of such a name.
    for config, (_, entries) in zip(configs, graphs, strict=True):
        held -= {path for path in held if not entries and _at(config, path) is not None}
    if found.keys() & held:
        found = {name: values for name, values in found.items() if name not in held}
        found[GRAPH] = _told_apart([name for name, _ in graphs], [_digest(entries) for _, entries in graphs])
    return found


def _graph_in(config: Mapping[str, Any]) -> tuple[str | None, dict[str, Any]]:
    """Return the name of a run's graph, and the settings that hold it if it was given as an object."""
    if isinstance(text := _at(config, "topology.graph.edge_list"), str):
        paths = [f"topology.graph.{name}" for name in ("nodes", "edge_list", "directed", "annotations")]
        return f"{text.count('-')} edges", {path: _at(config, path) for path in paths}
    schedule = SCHEDULE
    while _at(config, f"{schedule}.inner"):
        schedule += ".inner"
    paths = [f"{schedule}.{name}" for name in ("rows", "columns", "weights", "annotations")]
    rows, columns = (_at(config, path) for path in paths[:2])
    if not (_at(config, f"{schedule}.name") == "explicit" and isinstance(rows, list) and isinstance(columns, list)):
        return _at(config, GRAPH), {}
    edges = {frozenset(pair) for pair in zip(rows, columns, strict=False) if pair[0] != pair[1]}
    return f"{len(edges)} edges", {path: _at(config, path) for path in paths}


def _digest(entries: Mapping[str, Any]) -> str | None:
    values = tuple(value for value in entries.values() if value is not None)
    return hashlib.sha256(repr(values).encode()).hexdigest() if values else None


def _told_apart(names: Sequence[str | None], digests: Sequence[str | None]) -> list[str | None]:
    """Add the beginning of its digest to each name that stands for several objects."""
    pairs = [*zip(names, digests, strict=True)]
    objects = Counter(name for name, _ in {*pairs})
    return [f"{name} {digest[:DIGITS]}" if digest and objects[name] > 1 else name for name, digest in pairs]


def is_opaque(path: str) -> bool:
    """Return True for a setting that tells a reader nothing: a digest, or the entries of a matrix."""
    return bool(ENTRIES.fullmatch(path)) or path.endswith("sha256")


def heading(name: str, path: str) -> str:
    """Return a setting's name for a table. The digest `optimizer.sha256` is the `optimizer variant`."""
    return f"{path.removesuffix('sha256').rstrip('._')} variant" if path.endswith("sha256") else name


def without_digests(path: str, values: Sequence[Any], versions: Mapping[str, str]) -> list[Any]:
    """Replace digests by their `versions`, or number them as the runs come: `Net (current)`, `24 edges #1`."""
    numbers: dict[str, int] = {}

    def number(text: str) -> str:
        if version := versions.get(text.strip("(")[:DIGITS]):
            return version if is_opaque(path) else f"({version})"
        return f"#{numbers.setdefault(text, len(numbers) + 1)}"

    if is_opaque(path):
        return [value and number(str(value)) for value in values]
    if path not in (GRAPH, "model.name", "plugins"):
        return [*values]
    return [DIGEST.sub(lambda match: number(match[0]), value) if isinstance(value, str) else value for value in values]


def _goes_with_compressor(name: str, values: Sequence[Any], configs: Sequence[Mapping[str, Any]]) -> bool:
    """True for a parameter that only compressing algorithms have, all with one value, such as the order of choco."""
    if not name.startswith("algorithm.") or name == "algorithm.name" or f"{name}.".startswith(f"{COMPRESSOR}."):
        return False
    having = [config for value, config in zip(values, configs, strict=True) if value is not None]
    kinds = [_at(config, "algorithm.name") for config in having]
    alike = {
        repr(value) for value, config in zip(values, configs, strict=True) if _at(config, "algorithm.name") in kinds
    }
    return len(alike) == 1 and all(map(compressor_in, having))


def part_name(part: Any, others: Sequence[Any] = (), by_name: bool = False) -> str:
    """Name a part of a configuration.

    Args:
        part: Its name and parameters.
        others: The parts of all runs. The name has the parameters in which those of one kind differ.
        by_name: The name says enough. Otherwise the first parameter follows it, if that is a number.

    >>> part_name({"name": "top_k", "share": 0.01, "block": 0})
    'top_k 0.01'
    """
    if not isinstance(part, dict):
        return as_typed(part)
    everyone = [one for other in others for one in _singles(other)]
    return " + ".join(_single_name(one, everyone, by_name) for one in _singles(part))


def named_in(config: Mapping[str, Any]) -> dict[str, str]:
    """Name a run's links, attack and aggregation by their keys, unless they are the default ones."""
    parts = {key: config[key] for key in OF_MESSAGES if config.get(key) and key in FIRST_SETTINGS}
    return {key: name for key, part in parts.items() if (name := part_name(part)) != part_name(FIRST_SETTINGS[key])}


def compressor_in(config: Mapping[str, Any]) -> str:
    """Name the compressor of a run's algorithm; empty if its configuration has none."""
    return part_name(part) if isinstance(part := _at(config, COMPRESSOR), dict) else ""


def _singles(part: Any) -> Iterator[Mapping[str, Any]]:
    if isinstance(part, dict) and isinstance(part.get(TOGETHER), list):
        yield from (one for inner in part[TOGETHER] for one in _singles(inner))
    elif isinstance(part, dict):
        yield part


def _single_name(part: Mapping[str, Any], everyone: Sequence[Mapping[str, Any]], by_name: bool) -> str:
    alike, words = [one for one in everyone if one.get("name") == part.get("name")], [str(part.get("name"))]
    numbers = [name for name, value in part.items() if number_in(value) is not None]
    # A parameter that is 0 stays the main one if other runs have set it, so that all their names have one form.
    numbers = [name for name in numbers if any(number_in(one.get(name)) for one in (*alike, part))]
    # The two lengths of `on_off` belong together, and each needs its name.
    main = [] if by_name else numbers[:2] if part.get("name") == "on_off" else numbers[:1]
    main = [] if by_name else ["attackers"] if "attackers" in part else main
    for place, (name, value) in enumerate(pair for pair in part.items() if pair[0] != "name"):
        kinds = [*dict.fromkeys(as_typed(one.get(name)) for one in (*alike, part))]
        text = as_typed(value) if len(as_typed(value)) <= LONGEST else f"#{kinds.index(as_typed(value)) + 1}"
        if not place and main == [name] and name != "attackers":
            words.append(text)
        elif value is not None and (len(kinds) > 1 or name in main or (name == "one_way" and value)):
            words.append(f"{name} {text}")
    return " ".join(words)


def _at(config: Mapping[str, Any], path: str) -> Any:
    found: Any = FIRST_SETTINGS | dict(config)
    for name in path.split("."):
        found = found.get(name) if isinstance(found, dict) else None
    return found
