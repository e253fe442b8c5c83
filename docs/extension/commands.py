"""Write the page of the command line from each command's help. The layout of --help changes with typer's version."""

from __future__ import annotations

from inspect import cleandoc
from textwrap import dedent
from typing import Any

import typer

from docs.extension.prose import escaped, table
from dsgd.cli import app

HEADER = ("argument or option", "meaning", "default")


def commands() -> str:
    """Return a table of all commands, and a section for each."""
    found = _leaves("dsgd", typer.main.get_command(app))
    rows = [(f"[`{name}`](#{name.replace(' ', '-')})", _help(one).partition("\n")[0]) for name, one in found]
    return "\n".join([table(("command", "description"), rows), *(_section(name, one) for name, one in found)])


def _leaves(name: str, command: Any) -> list[tuple[str, Any]]:
    inner = getattr(command, "commands", {})
    return [leaf for word, one in inner.items() for leaf in _leaves(f"{name} {word}", one)] or [(name, command)]


def _help(command: Any) -> str:
    # Click does not wrap a paragraph that starts with \b.
    paragraphs = cleandoc(command.help).split("\n\n")
    return "\n\n".join(f"```text{dedent(one[1:])}\n```" if one[0] == "\b" else escaped(one) for one in paragraphs)


def _section(name: str, command: Any) -> str:
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    options = [one for one in command.params if one not in arguments and not one.hidden]
    usage = " ".join([name, *map(_argument, arguments), *["[OPTIONS]"] * bool(options)])
    rows = [(f"`{_argument(one)}`", escaped(one.help or ""), _default(one)) for one in arguments]
    rows += [(f"`{_option(one)}`", escaped(one.help or ""), _default(one)) for one in options]
    return f"## {name}\n\n```text\n{usage}\n```\n\n{_help(command)}\n\n{table(HEADER, rows)}"


def _argument(one: Any) -> str:
    name = one.metavar or one.name.upper()
    return name if one.required or name.startswith("[") else f"[{name}]"


def _option(one: Any) -> str:
    names = " / ".join([*one.opts, *one.secondary_opts])
    return names if one.is_flag else f"{names} {one.metavar or one.name.upper()}"


def _default(one: Any) -> str:
    if one.required:
        return "required"
    if one.secondary_opts and one.default is not None:
        return f"`{(one.opts if one.default else one.secondary_opts)[0]}`"
    return "" if one.default is None or one.default is False or one.default == "" else f"`{one.default}`"
