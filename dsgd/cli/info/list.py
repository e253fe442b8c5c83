"""`dsgd list`: show the parts that a configuration can name, each with its summary and parameters."""

from __future__ import annotations

import re
import sys
from dataclasses import MISSING, dataclass, fields, is_dataclass
from inspect import Parameter, getdoc, signature
from typing import TYPE_CHECKING, Any

from dsgd.algorithms.traits import traits_of
from dsgd.backends import BACKENDS
from dsgd.declarations import declared
from dsgd.gradients import SpectralSam
from dsgd.gradients.gradient import GradientTraits
from dsgd.metrics.landscape import KINDS as PLANES
from dsgd.settings.registry import KINDS, PARTS
from dsgd.settings.twins import TWINS

if TYPE_CHECKING:
    from collections.abc import Mapping

TABLES: dict[str, Mapping[str, Any]] = {
    **{kind.plural or f"{name}s": kind.table for name, kind in KINDS.items()},
    "landscapes": {name: kind.directions for name, kind in PLANES.items()},
    "twins": {**TWINS, "spectral_sam": SpectralSam},
    "backends": BACKENDS,
}
LISTED = {name: [name] for name in TABLES} | {"topologies": ["graphs", "schedules"]}
AUTHORS = r"[A-Z]\w+(?:, [A-Z]\w+)*(?: & [A-Z]\w+)?(?: et al\.)?"
NOT_KNOBS = {
    "graphs": ("n",),
    "weights": ("graph",),
    "schedules": ("topology", "n"),
    "landscapes": ("around", "replicas", "count", "seed"),
}


@dataclass(frozen=True)
class Entry:
    """One row of a table. `knobs` maps parameters to defaults; `required` names those without one.

    A gradient method also has its `paper`, from the docstring of its file, and its `cost` in mini-batch gradients. An
    algorithm has its paper and `facts`, by which users choose.
    """

    name: str
    summary: str
    knobs: dict[str, Any]
    required: tuple[str, ...]
    paper: str = ""
    cost: str = ""
    facts: tuple[str, ...] = ()


def entries(table: str) -> list[Entry]:
    """Return the rows of one of TABLES."""
    return [_entry(name, part, NOT_KNOBS.get(table, ())) for name, part in TABLES[table].items()]


def description(table: str, name: str) -> str:
    """Return a component's docstring without its examples, with one line for each paragraph, list item or equation."""
    text = (getdoc(TABLES[table][name]) or "").partition(">>>")[0].strip()
    return "\n\n".join(map(_unwrapped, text.split("\n\n")))


def _unwrapped(paragraph: str) -> str:
    if paragraph.startswith("    "):  # a block of equations
        return paragraph
    return re.sub(r"(?<=\S)\n(?!- | +\w+: ) *", " ", paragraph)


def _entry(name: str, part: Any, hidden: tuple[str, ...]) -> Entry:
    found = _field_defaults(part) if is_dataclass(part) else _argument_defaults(part)
    knobs = {knob: default for knob, default in found.items() if knob not in hidden}
    required = tuple(knob for knob, default in knobs.items() if default in (MISSING, Parameter.empty))
    summary = (getdoc(part) or "").partition("\n")[0]
    plain = {knob: _plain(value) for knob, value in knobs.items() if knob not in required}
    cost = declared(GradientTraits, part).cost
    known = traits_of(part).facts if isinstance(part, type) else None
    paper = known.paper if known else paper_of(part) if cost else ""
    return Entry(name, summary, plain, required, paper, cost, known.in_words() if known else ())


def paper_of(part: Any) -> str:
    """Return the first paper cited in the docstring of the file of `part`: authors, year and arXiv id."""
    head = " ".join((sys.modules[part.__module__].__doc__ or "").split())
    found = re.search(rf"({AUTHORS} \d{{4}}, (?:JMLR [\w -]+, )?arXiv \d{{4}}\.\d{{5}})", head)
    return found[1] if found else ""


def _field_defaults(kind: Any) -> dict[str, Any]:
    return {f.name: f.default if f.default_factory is MISSING else f.default_factory() for f in fields(kind)}


def _argument_defaults(function: Any) -> dict[str, Any]:
    return {p.name: p.default for p in signature(function).parameters.values()}


def _plain(default: Any) -> Any:
    """Return a default as it is written in a configuration."""
    return list(default) if isinstance(default, tuple) else PARTS.get(type(default), default)
