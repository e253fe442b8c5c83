"""Fill the marked parts of the pages with what the code says.

A part begins with the line `<!-- made: NAME ARGUMENTS -->` and ends with `<!-- end of made -->`. Between them stands
the Markdown that `MAKERS[NAME](*ARGUMENTS)` returns. The same code gives the same text on every machine.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from docs.extension import (
    api,
    commands,
    configuration,
    drawings,
    gallery,
    glossary,
    methods,
    outcomes,
    parameters,
    setting_lists,
    signatures,
)
from docs.extension.source import ROOT

COMMAND = "python -m docs.extension"
NOTICE = f"<!-- `{COMMAND}` writes this part. Change the code, not the text. -->"
PART = re.compile(r"^(<!-- made: ([^>]+?) -->)\n.*?^(<!-- end of made -->)$", re.MULTILINE | re.DOTALL)
SHEET = ROOT / "docs" / "pictures" / "graphs.svg"
MODULES = {
    setting_lists.PATH: setting_lists.module,
    setting_lists.FIRST_DEFAULTS: setting_lists.first_defaults,
    signatures.ARGUMENTS: signatures.arguments_module,
    signatures.STUB: signatures.stub,
}


def example(name: str) -> str:
    """Return a script of docs/examples as a block of code."""
    return f"```python\n{(ROOT / 'docs' / 'examples' / name).read_text(encoding='utf-8')}```"


MAKERS: dict[str, Callable[..., str]] = {
    "example": example,
    "overview": methods.overview,
    "facts": methods.facts,
    "parts": methods.parts,
    "docstrings": methods.docstrings,
    "component": parameters.description,
    "objects": api.objects,
    "internal": api.internal_traits,
    "summaries": api.summaries,
    "commands": commands.commands,
    "outcomes": outcomes.table,
    "terms": glossary.terms,
    "keys": configuration.keys,
    "topology": configuration.topology,
    "gallery": gallery.overview,
    "descriptions": gallery.graphs,
    "rules": gallery.rules,
    "solved": gallery.solved,
    "schedules": gallery.schedules,
}


def outdated(solve: bool) -> dict[Path, str]:
    """Return the new text of each file that differs from what the code says.

    The part `solved` takes seconds and needs cvxpy, so it stays as it is without `solve` or without cvxpy.
    """
    kept = () if solve and find_spec("cvxpy") else ("solved",)
    old = {page: page.read_text(encoding="utf-8") for page in sorted((ROOT / "docs").rglob("*.md"))}
    new = {page: filled(text, kept) for page, text in old.items()} | {SHEET: drawings.sheet()}
    old[SHEET] = SHEET.read_text(encoding="utf-8") if SHEET.is_file() else ""
    for path, write in MODULES.items():
        old[path] = path.read_text(encoding="utf-8")
        new[path] = write()
    return {path: text for path, text in new.items() if text != old[path]}


def filled(text: str, kept: tuple[str, ...] = ()) -> str:
    """Return a page with its parts made anew, except those named in `kept`."""
    return PART.sub(partial(_part, kept), text)


def _part(kept: tuple[str, ...], found: re.Match[str]) -> str:
    name, *arguments = found[2].split()
    if name in kept:
        return found[0]
    return f"{found[1]}\n{NOTICE}\n\n{MAKERS[name](*arguments).strip()}\n\n{found[3]}"
