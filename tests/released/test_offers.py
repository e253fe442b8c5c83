"""What a release offered to programs is still there, called as it was."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.released.offers import commands, described, found, parts

OFFERS = {path.parent.name: json.loads(path.read_text("utf-8")) for path in Path(__file__).parent.glob("*/offers.json")}
NAMES = [(version, name) for version, offers in OFFERS.items() for name in offers["names"]]


def changed(old: list, now: list) -> list[str]:
    """How a call that was written for the old parameters fails, or means something else."""
    there = {name: (kind, default) for name, kind, *default in now}
    said = [f"{name} is gone" for name, *_ in old if name not in there]
    said += [
        f"{name} was {default[0]!r} unless given"
        for name, _, *default in old
        if default and name in there and there[name][1] != default
    ]
    said += [
        f"{name} must be given"
        for name, kind, *default in now
        if name not in dict(map(_first, old)) and _asked(kind, default)
    ]
    positional = [name for name, kind, *_ in old if kind.startswith("POSITIONAL")]
    placed = [name for name, kind, *_ in now if kind.startswith("POSITIONAL")]
    return said + [f"{name} has another place" for name, at in zip(positional, placed, strict=False) if name != at]


def _first(parameter: list) -> tuple[str, list]:
    return parameter[0], parameter


def _asked(kind: str, default: list) -> bool:
    return not default and not kind.startswith("VAR")


def test_a_changed_parameter_is_seen():
    old = [["a", "POSITIONAL_OR_KEYWORD"], ["b", "POSITIONAL_OR_KEYWORD", 1]]
    assert changed(old, [*old, ["c", "KEYWORD_ONLY", None], ["more", "VAR_KEYWORD"]]) == []
    assert changed(old, old[:1]) == ["b is gone"]
    assert changed(old, [old[0], ["b", "POSITIONAL_OR_KEYWORD", 2]]) == ["b was 1 unless given"]
    assert changed(old, [*old, ["c", "KEYWORD_ONLY"]]) == ["c must be given"]
    assert changed(old, old[::-1]) == ["a has another place", "b has another place"]


@pytest.mark.slow
@pytest.mark.parametrize(("version", "name"), NAMES)
def test_a_documented_name_is_called_as_before(version, name):
    old, now = OFFERS[version]["names"][name], described(found(name))
    if "parameters" in old:
        removed = ["key is gone"] if name.endswith(".conduct") and version < "0.6" else []  # see the changelog
        assert changed(old["parameters"], now.get("parameters", [])) == removed
    assert set(old.get("fields", ())) <= set(now.get("fields", ()))
    methods = {
        method: changed(asked or [], now["methods"][method] or []) for method, asked in old.get("methods", {}).items()
    }
    assert {method: said for method, said in methods.items() if said} == {}


@pytest.mark.parametrize("version", OFFERS)
def test_a_command_takes_its_old_arguments_and_options(version):
    now = commands()
    for command, old in OFFERS[version]["commands"].items():
        assert now[command]["arguments"][: len(old["arguments"])] == old["arguments"], command
        assert old["options"].items() <= now[command]["options"].items(), command


@pytest.mark.parametrize("version", OFFERS)
def test_a_configuration_names_its_old_parts_and_gets_the_old_defaults(version):
    now = parts()
    for kind, old in OFFERS[version]["parts"].items():
        for name, knobs in old.items():
            assert knobs.items() <= now[kind][name].items(), f"{kind}: {name}"
