"""Give the hints at a wrong key or name that need the registry: which component or setting has that word."""

from __future__ import annotations

import re
from collections.abc import Collection
from inspect import signature
from typing import Any

from dsgd.errors import dotted
from dsgd.glossary import Hint, Row, hint_for, rows_for, same_word
from dsgd.optim.learning_rates import added_parameters
from dsgd.settings.registry import KINDS

INSIDE = {"graph": "topology", "schedule": "topology", "partition": "task", "compressor": "algorithm"}
UNLISTED = ("weights", "source", "augmentation", "metric")  # kinds whose names and parameters give no hints
TABLES = {dotted(INSIDE.get(name, ""), name): kind.table for name, kind in KINDS.items() if name not in UNLISTED}


def key_hint(path: str, allowed: Collection[str], value: Any = None) -> Hint:
    """Return the setting that an unknown key stands for, or else the components that have such a parameter."""
    above, _, key = path.rpartition(".")
    if rows := rows_for("settings", path):
        return hint_for(key, allowed, [_with_value(row, value) for row in rows])
    if any(hint := hint_for(key, allowed)):
        return hint
    notes = {kind: note for kind in TABLES if (note := _owners_note(kind, key))}
    nearby = [note for kind, note in notes.items() if f"{kind}.".startswith(f"{above}.")]
    return Hint(note=" ".join(notes.values() if len(notes) == 1 else nearby))


def name_hint(path: str, allowed: Collection[str], name: str) -> Hint:
    """Return the allowed name that a wrong one stands for, or else the setting to which it belongs."""
    if path == "topology.graph":  # a schedule may stand in the place of a graph
        allowed = [*allowed, *TABLES["topology.schedule"]]
    rows = rows_for("values", re.sub(r"^.*\.|:.*", "", name))  # of a file, its ending counts
    homes = [kind for kind, table in TABLES.items() if name in table and name != "none"]
    for row in rows:
        is_term = not homes or name in row.terms.split()  # the gradient dp_sgd is no spelling of d_psgd
        if is_term and path.startswith(row.name) and (meant := row.ours.partition("=")[2]) in allowed:
            return Hint(meant, row.note)
    notes = [row for row in rows if not row.ours and re.split(r"\W", path)[0] in row.note]
    if len(homes) == 1 and not (notes or same_word(name, allowed)):
        return Hint(note=f"{name} belongs to another setting: {homes[0].removesuffix('.graph')}={name}")
    return hint_for(name, allowed, notes)


def _with_value(row: Row, value: Any) -> Row:
    """Put a value into a row if it is one word, and add the components that have the row's setting."""
    if row.ours.startswith("--"):  # other commands may lack the option, and files and Python have none
        return Row(row.terms, "", f"dsgd run has the option {row.name}.")
    text = str(value).lower() if isinstance(value, bool) else str(value)
    pattern = r"[-\w./]{1,60}" if row.ours.endswith("={}") else r"[\d.]+"  # {}ms takes a number
    ours = row.ours.replace("{}", text) if value is not None and re.fullmatch(pattern, text) else row.name
    kind, _, parameter = row.name.rpartition(".")
    return Row(row.terms, ours, f"{row.note} {_owners_note(kind, parameter)}".strip())


def _owners_note(kind: str, parameter: str) -> str:
    """Name the components of a kind that have a parameter; empty if none has it."""
    owners = []
    for name, part in TABLES.get(kind, {}).items():
        added = added_parameters(part) if kind == "learning_rate" else ()
        if parameter in {*signature(part).parameters, *added} - {"n", "topology"}:  # the run supplies these two
            owners.append(name)
    listed = ", ".join(owners[:4]) + (" and others" if len(owners) > 4 else "")
    return f"{kind}.{parameter} is a parameter of {listed}." if owners else ""
