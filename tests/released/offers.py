"""What dsgd offers to programs: documented names with their parameters, commands with their options, and parts.

    python -m tests.released.offers NAMES > tests/released/VERSION/offers.json

It takes the entries of the API reference, and the further dotted names that the manual teaches from the file NAMES.
The files of earlier releases keep their own names.
"""

from __future__ import annotations

import inspect
import json
import re
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import typer

PLAIN = (type(None), bool, int, float, str)


def found(name: str) -> Any:
    """What a dotted name stands for: modules as far as there are any, then attributes."""
    parts = name.split(".")
    for end in range(len(parts), 0, -1):
        try:
            value = import_module(".".join(parts[:end]))
        except ModuleNotFoundError:
            continue
        for part in parts[end:]:
            value = getattr(value, part)
        return value
    raise ModuleNotFoundError(name)


def described(value: Any) -> dict[str, Any]:
    """The parameters of a function or of a class, and those of the class's public methods."""
    if not inspect.isclass(value):
        return {"parameters": parameters(value)} if callable(value) else {}
    own = [vars(kind) for kind in value.__mro__ if kind.__module__.partition(".")[0] in ("dsgd", "topologies")]
    methods = {
        name: getattr(value, name)
        for name in sorted(set().union(*own))
        if not name.startswith("_") and documented(getattr(value, name))
    }
    fields = [name for name in getattr(value, "__dataclass_fields__", ()) if not name.startswith("_")]
    return {
        "parameters": parameters(value),
        "fields": fields,
        "methods": {name: parameters(one) if callable(one) else None for name, one in methods.items()},
    }


def documented(value: Any) -> bool:
    return bool(getattr(value, "__doc__", None)) and (inspect.isroutine(value) or isinstance(value, property))


def parameters(function: Any) -> list[list[Any]]:
    """Name, kind and default of each; a default that is no plain value is `...`."""
    try:
        given = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):  # of a class in C, or one that says nothing of its own
        return []
    return [[one.name, one.kind.name, *_default(one.default)] for one in given]


def _default(value: Any) -> list[Any]:
    if value is inspect.Parameter.empty:
        return []
    return [value if isinstance(value, PLAIN) else "..."]


def commands() -> dict[str, dict[str, Any]]:
    """Each command's arguments, and its options with whether a value follows."""
    from dsgd.cli import app

    return dict(_commands("", typer.main.get_command(app)))


def _commands(path: str, command: Any) -> Any:
    for name, one in getattr(command, "commands", {}).items():
        yield from _commands(f"{path} {name}".strip(), one)
    if not hasattr(command, "commands"):
        options = {name: one.is_flag for one in command.params if hasattr(one, "is_flag") for name in one.opts}
        arguments = [one.name for one in command.params if not hasattr(one, "is_flag")]
        yield path, {"arguments": arguments, "options": options}


def parts() -> dict[str, dict[str, Any]]:
    """The names that a configuration can give to each kind of part, with their parameters and defaults."""
    from dsgd.cli.catalogue import TABLES, entries

    return {
        table: {
            one.name: {knob: default if isinstance(default, PLAIN) else "..." for knob, default in one.knobs.items()}
            | dict.fromkeys(one.required, "required")
            for one in entries(table)
        }
        for table in TABLES
    }


def written(offers: dict[str, dict[str, Any]]) -> str:
    """JSON with a line for each name, command and kind of part."""
    tables = (
        f"{json.dumps(table)}: {{\n" + ",\n".join(f"{json.dumps(k)}: {json.dumps(v)}" for k, v in rows.items()) + "\n}"
        for table, rows in offers.items()
    )
    return "{\n" + ",\n".join(tables) + "\n}\n"


def documented_names() -> dict[str, dict[str, Any]]:
    """The entries of the API reference, without the members and constructors that it hides."""
    from docs.extension import api

    names = {}
    for page in sorted(api.FOLDER.glob("*.md")):
        for entry in api.page_entries(page.name):
            offer = names[entry.name] = described(found(entry.name))
            if "methods" not in offer:
                continue
            shown = {member.name for member in entry.members} | set(re.findall(r"(?m)^    (\w+): ", entry.docstring))
            offer["methods"] = {name: method for name, method in offer["methods"].items() if name in shown}
            if entry.is_result:
                offer["fields"] = [name for name in offer["fields"] if name in shown]
                del offer["parameters"]
    return names


if __name__ == "__main__":
    names = Path(sys.argv[1]).read_text("utf-8").split()
    taught = {name: described(found(name)) for name in names}
    offers = {"names": taught | documented_names(), "commands": commands(), "parts": parts()}
    sys.stdout.write(written(offers))
