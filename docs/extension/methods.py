"""Write the pages of methods: each with its formula, source, cost and parameters, from its docstring."""

from __future__ import annotations

import sys
from dataclasses import is_dataclass
from inspect import getdoc
from typing import Any

from docs.extension.knobs import knobs
from docs.extension.prose import documentation, markdown, table
from dsgd.algorithms.traits import traits_of
from dsgd.cli.info.list import TABLES, entries

HEADER = ("parameter", "type", "default", "allowed")


def overview(name: str) -> str:
    """One row a part: what it does, and what that costs in gradients of the mini-batch."""
    rows = [(f"[`{one.name}`](#{one.name})", markdown(one.summary), one.cost) for one in entries(name)]
    return table(("name", "description", "gradients per step"), rows)


def facts(name: str) -> str:
    """One row an algorithm: what it needs of W, sends and remembers, if it is exact, and how it was checked."""
    known = [(name_of, its) for name_of, part in TABLES[name].items() if (its := traits_of(part).facts)]
    rows = [
        (f"[`{one}`](#{one})", its.needs, str(its.sends), str(its.memory), "yes" * its.exact, its.checked)
        for one, its in known
    ]
    return table(("name", "works with", "sends", "state", "exact", "checked against"), rows)


def parts(name: str) -> str:
    """A section a part."""
    return "\n".join(_section(name, one.name, one.cost) for one in entries(name))


def docstrings(name: str) -> str:
    """Return a section per component with its docstring, without the examples of its Python class."""
    sections = []
    for component_name, component in TABLES[name].items():
        text = (getdoc(component) or "").partition(">>>")[0]
        sections.append(f"### {component_name}\n\n{markdown(text.strip())}")
    return "\n\n".join(sections)


def _section(table_name: str, name: str, cost: str) -> str:
    part = TABLES[table_name][name]
    own = is_dataclass(part) and knobs(part)
    lines = [f"### {name}", "", documentation(part), ""]
    lines += [_source(part, cost), ""] if cost else []
    lines += [table(HEADER, [knob.row for knob in own])] if own else []
    return "\n".join(lines)


def _source(part: Any, cost: str) -> str:
    """The head of the part's file, which has the paper and where it is departed from; and what a step costs."""
    module = sys.modules[part.__module__]
    said = markdown(getdoc(module) or "")
    file = f"{module.__name__.replace('.', '/')}.py"
    return f"{said}\n\nMini-batch gradients per step: {cost}. Source: [{file}](../../{file})"
