"""Write a component's description and its one table of parameters, with the meanings that its docstring lists.

A docstring lists a parameter as "- `name`: meaning", and related ones as "- `first`, `second`: meaning".
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from inspect import getdoc
from typing import Any

from docs.extension.knobs import Knob, knobs, names
from docs.extension.prose import markdown, table
from dsgd.cli.info.list import NOT_KNOBS, TABLES

HEADER = ("parameter", "values", "default", "meaning")
ITEM = re.compile(r"^- ((?:`\w+`(?:, )?)+): (.*(?:\n  .*)*)\n?", re.MULTILINE)
LIST_TITLE = re.compile(r"^Parameters:$", re.MULTILINE)
CHOICES = re.compile(r"\w+(?:(?:, | or )\w+)+")
NUMBER = re.compile(r"^a (?:whole )?number(?:,| of)?(?: |$)")  # the type says so already


@dataclass(frozen=True)
class Meaning:
    """An item of a docstring's list: the names of parameters, and what they mean."""

    names: tuple[str, ...]
    text: str


def section(kind: str, name: str, source: str = "", examples: bool = True) -> str:
    """Return a component's heading, description, table of parameters and source.

    Args:
        kind: The name of a table of `dsgd list`, such as "gradients".
        name: The component's name in that table.
        source: Markdown that ends the section.
        examples: False leaves out the docstring's examples.
    """
    return "\n\n".join(filter(None, [f"### {name}", description(kind, name, examples), source])) + "\n"


def description(kind: str, name: str, examples: bool = False) -> str:
    """Return a component's description and its table of parameters, for a page that has the heading."""
    docstring = getdoc(TABLES[kind][name]) or ""
    if not examples:
        docstring = docstring.partition(">>>")[0]
    text = LIST_TITLE.sub("", ITEM.sub("", docstring))
    text = re.sub(r"\n{3,}", "\n\n", text).strip()
    return f"{markdown(text)}\n\n{parameter_table(kind, name)}".strip()


def parameter_table(kind: str, name: str) -> str:
    """Return the table of a component's parameters. That of a preset has only the defaults that it changes."""
    component = TABLES[kind][name]
    parameters = {knob.name: knob for knob in knobs(component, NOT_KNOBS.get(kind, ()))}
    if not parameters:
        return ""

    meanings = _meanings(component)
    if not meanings and (base := _base(kind, component)):
        base_defaults = {knob.name: knob.default for knob in knobs(TABLES[kind][base])}
        changed = [knob for knob in parameters.values() if knob.default != base_defaults[knob.name]]
        header = (f"parameter of [`{base}`](#{base})", f"default in `{name}`")
        return table(header, [(f"`{knob.name}`", knob.default) for knob in changed])

    listed = [parameter for meaning in meanings for parameter in meaning.names]
    if sorted(listed) != sorted(parameters):
        expected = f'one line "- `NAME`: meaning" for each of {list(parameters)}'
        raise LookupError(f"{kind} {name}: got a docstring that lists {listed}; expected {expected}")
    return table(HEADER, [_row(meaning, parameters) for meaning in meanings])


def _meanings(component: Any) -> list[Meaning]:
    items = ITEM.findall(getdoc(component) or "")
    return [Meaning(tuple(re.findall(r"\w+", listed)), " ".join(text.split())) for listed, text in items]


def _base(kind: str, component: Any) -> str | None:
    """Return the name of the registered component from which this one inherits its parameters."""
    bases = getattr(component, "__bases__", ())
    return next((name for name, other in TABLES[kind].items() if other in bases), None)


def _row(meaning: Meaning, parameters: dict[str, Knob]) -> tuple[str, ...]:
    values = {name: _values(parameters[name]) for name in meaning.names}
    defaults = [parameters[name].default for name in meaning.names]
    if len(set(values.values())) == 1:
        values_cell = values[meaning.names[0]]
    else:
        values_cell = ". ".join(f"`{name}`: {text}" for name, text in values.items())
    return names(meaning.names), values_cell, ", ".join(defaults), markdown(meaning.text)


def _values(knob: Knob) -> str:
    """Return type and bounds as one text, without what both say."""
    if knob.kind == "true, false":
        return knob.kind
    if CHOICES.fullmatch(knob.allowed):
        choices = names(re.split(", | or ", knob.allowed))
        return f"{choices} or null" if knob.kind.endswith(" or null") else choices
    bounds = NUMBER.sub("", knob.allowed)
    return f"{knob.kind}; {bounds}" if bounds else knob.kind
