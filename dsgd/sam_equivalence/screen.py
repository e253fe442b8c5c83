"""Fit the findings on one screen of a terminal: the answer, one table, and the caveats. The report has the rest."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from textwrap import wrap
from typing import Any

from dsgd.reports.display import next_lines
from dsgd.sam_equivalence.answer import sentences_of
from dsgd.sam_equivalence.assumptions import TITLES
from dsgd.sam_equivalence.clauses import WIDTH, lines_of

HEIGHT = 38  # lines; up to two more tell the reused runs and the data before the training
LEAST_TABLE = 8  # lines that no caveat takes from the table
LEGEND = "The SAM twin is one model perturbed like the replicas. Brackets and ± are 95 % confidence intervals."
# The commands that draw more of a folder. Only the plane of eigenvectors shows the sharpness that the answer compares.
NEXT = {"landscape": ("--kind", "eigenvectors", "--out", "landscapes.pdf"), "spectrum": ("--out", "spectra.pdf")}


def in_text(summary: Mapping[str, Any]) -> str:
    """Format a folder's summary for a reader who has not just typed its settings."""
    commands = []
    if (folder := summary["folder"]) and any(arm["values"] for arm in summary["arms"]):
        place = f"./{folder}" if str(folder).startswith("-") else str(folder)
        commands = [shlex.join(["dsgd", name, place, *options]) for name, options in NEXT.items()]
    return screen_of(summary, commands, recap=[LEGEND, *wrap(summary["setting"], WIDTH, max_lines=2)])


def screen_of(summary: Mapping[str, Any], calls: Sequence[str] = (), recap: Sequence[str] = ()) -> str:
    """Return a summary in at most `HEIGHT` lines, with a `recap` below the table and the next `calls` at the end.

    The answer is never cut.
    """
    answer = [line for sentence in sentences_of(summary["answer"]) for line in lines_of(sentence)]
    context = [*recap]
    if summary["assumptions"]:
        titles = ", ".join(TITLES.get(name, name) for name in summary["assumptions"])
        context += wrap(f"The theorem does not cover: {titles}.", WIDTH, max_lines=2)
    ending = next_lines(calls)
    if folder := summary["folder"]:
        ending.insert(0, f"report: {Path(folder, 'report.html')}")
    elsewhere = "the report" if folder else "found.table and found.notes"

    table = _table(summary)
    room = HEIGHT - len(answer) - len(context) - len(ending) - 3  # an empty line follows all parts but the last
    notes = []
    # A folder of dsgd 0.7 or earlier does not tell its caveats from its other notes.
    for note in summary.get("caveats", summary["notes"]):
        notes += lines_of(f"Note: {note}")
    notes = _cut(notes, room - min(len(table), LEAST_TABLE), elsewhere)
    table = _cut(table, room - len(notes), elsewhere)
    return "\n\n".join("\n".join(part) for part in (answer, table, [*context, *notes], ending) if part)


def _table(summary: Mapping[str, Any]) -> list[str]:
    """Return the main numbers of a summary, or the whole table of a stored one that has no `overview`."""
    if "overview" in summary:
        return str(summary["overview"]).splitlines()
    widths = [max(map(len, column)) for column in zip(*summary["table"], strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in summary["table"]]


def _cut(lines: list[str], most: int, elsewhere: str) -> list[str]:
    """Return the lines that fit, but no part of a wrapped sentence."""
    if len(lines) <= most:
        return lines
    end = max(0, most - 1)
    while end and lines[end].startswith(" "):
        end -= 1
    return [*lines[:end], f"... see {elsewhere} for the rest"]
