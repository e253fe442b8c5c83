"""Write the pages of methods: each with its formula, source, cost and parameters, from its docstring."""

from __future__ import annotations

import sys
from inspect import getdoc
from typing import Any

from docs.extension.parameters import section
from docs.extension.prose import markdown, table
from dsgd.algorithms.traits import traits_of
from dsgd.cli.info.list import TABLES, entries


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
    """Return a section per method, which ends with its source and cost."""
    sections = []
    for entry in entries(name):
        source = _source(TABLES[name][entry.name], entry.cost) if entry.cost else ""
        sections.append(section(name, entry.name, source))
    return "\n".join(sections)


def docstrings(name: str) -> str:
    """Return a section per component, without the examples of its Python class."""
    return "\n".join(section(name, component, examples=False) for component in TABLES[name])


def _source(part: Any, cost: str) -> str:
    """The head of the part's file, which has the paper and where it is departed from; and what a step costs."""
    module = sys.modules[part.__module__]
    said = markdown(getdoc(module) or "")
    file = f"{module.__name__.replace('.', '/')}.py"
    return f"{said}\n\nMini-batch gradients per step: {cost}. Source: [{file}](../../{file})"
