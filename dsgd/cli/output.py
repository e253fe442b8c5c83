"""Format the output of commands: one JSON object, or aligned text for the terminal."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from shutil import get_terminal_size
from textwrap import fill, wrap
from typing import TYPE_CHECKING, Any

from dsgd.diagnosis import Symptom
from dsgd.errors import one_line
from dsgd.recording.display.console import say as say
from dsgd.reports.formatting import CONTROLS, plain_lines, written
from dsgd.reports.selection import Selection, reported_columns, selection_notes
from dsgd.reports.workers import COLUMNS, worker_rows
from dsgd.result_columns import SUMMARY_COLUMNS
from dsgd.storage.run_folder import to_json
from dsgd.storage.safe_yaml import flat

if TYPE_CHECKING:
    from pathlib import Path

    from dsgd.cli.info.list import Entry

OF_TWINS = ("_test_accuracy", "_distance")  # the ends of the names of a reference model's main metrics
OF_ACCURACY = ("train_", "test_", "generalization_")  # the other metrics of accuracy
MOST_OTHERS = 12  # of the numbers of other metrics; metrics.jsonl has them all


def show(value: Any, text: str, as_json: bool) -> None:
    """Print `value` as JSON without NaN, or else its `text` form, with terminal control characters escaped."""
    print(CONTROLS.sub(_in_json, to_json(value, indent=2)) if as_json else plain_lines(text), flush=True)


def _in_json(found: re.Match[str]) -> str:
    return f"\\u{ord(found[0]):04x}"


def columns(rows: Sequence[Sequence[str]]) -> str:
    """Align rows of cells in columns; return an empty text for no rows.

    Cells may contain anything, also line breaks.
    """
    lines = [list(map(one_line, row)) for row in rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("  ".join(cell.ljust(w) for cell, w in zip(row, widths, strict=True)).rstrip() for row in lines)


def pairs(values: Mapping[str, Any]) -> str:
    """Return a line for each name and value; nested names are joined by dots."""
    return columns([(name, cell(value)) for name, value in flat(values).items()])


def cell(value: Any) -> str:
    """Format a value briefly; a missing one is a dash."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list | tuple):
        return ", ".join(map(cell, value)) or "none"
    return f"{value:.5g}" if isinstance(value, float) else str(value)


def of_run(summary: Mapping[str, Any]) -> str:
    """Format a run's folder, speed, number of workers, main metrics, a dozen others, and the step of an early end."""
    row = summary["metrics"]
    told = ("status", "stopped_early", "run_dir", "steps", "planned_steps", "seconds", "replica_steps_per_second")
    pace = {name: summary[name] for name in (*told, "quarantined_nodes", "traceback") if name in summary}
    if "execution" in summary and summary.get("kernels") in ("vmapped", "in_turn", "plain"):
        pace["execution"] = summary["execution"]
    early = {"metrics_as_of_step": row["step"]} if row and summary["status"] != "ok" else {}
    names = dict.fromkeys([*SUMMARY_COLUMNS, *(name for name in row if name.endswith(OF_TWINS))])
    shared = {name: summary[name] for name in ("places", "bytes_crossed", "dropped", "best") if name in summary}
    others = [name for name, value in row.items() if isinstance(value, float) and not name.startswith(OF_ACCURACY)]
    names |= dict.fromkeys([name for name in others if name not in ("lr", *names)][:MOST_OTHERS])
    selections = [Selection.from_fields(summary)]
    values = row | summary.get("derived", {})
    shown = reported_columns([name for name in names if row.get(name) is not None], selections, [values])
    text = pairs(pace | early | shared | {name: values[name] for name in shown})
    text = with_notes(with_workers(text, summary), selection_notes(shown, selections))
    return with_warnings(text, (Symptom(**one) for one in summary.get("symptoms", ())))


def with_workers(text: str, summary: Mapping[str, Any]) -> str:
    """Append the table of a run's workers, if it had any."""
    rows = [[*map(cell, cells)] for cells in worker_rows(summary)]
    return f"{text}\n\nseconds of each worker:\n{columns([COLUMNS, *rows])}" if rows else text


def with_notes(text: str, notes: Sequence[str]) -> str:
    """Append a paragraph with a line for each note, if there are any."""
    return "\n".join([text, "", *map(one_line, notes)]) if notes else text


def with_warnings(text: str, warnings: Iterable[object]) -> str:
    """Append a paragraph with a line for each warning, if there are any."""
    lines = "".join(f"\nwarning: {one}" for one in warnings)
    return f"{text}\n{lines}" if lines else text


def symptom_fields(symptoms: Sequence[Symptom]) -> dict[str, Any]:
    """Return the key `symptoms` of a run's JSON object. A healthy run has no such key."""
    return {"symptoms": [asdict(one) for one in symptoms]} if symptoms else {}


def of_study(summary: Mapping[str, Any], folder: Path) -> str:
    """Format a study's question, answer and setting, then its verdicts and details, and the path of the report."""
    from dsgd.study.report import headline, paragraphs, warnings_of

    rows = [
        (c["verdict"], c["kind"], c["name"], written(c)["estimate"], written(c)["interval"]) for c in summary["claims"]
    ]
    answer = paragraphs(summary.get("answer", ""))
    opening = [*warnings_of(summary), summary.get("question", ""), *answer[:1], summary.get("setting", "")]
    counts = headline(summary["claims"], seeds=summary.get("seeds", 1))
    parts = [*(fill(text, 100) for text in opening), "\n".join(counts)]
    parts += [*(fill(text, 100) for text in answer[1:]), columns(rows), f"report: {folder / 'report.html'}"]
    return "\n\n".join(filter(None, parts))


def of_studies(found: Mapping[str, Mapping[str, str]]) -> str:
    """Format each study's question, and the time that its presets take."""
    lines = [
        line for name, says in found.items() for line in ((name, says["question"]), ("", says["takes"])) if line[1]
    ]
    return columns(lines)


def wrapped(rows: Sequence[tuple[str, str]]) -> str:
    """Align names and texts in two columns, with the texts wrapped to the terminal. Empty texts are left out."""
    width = max(20, get_terminal_size().columns - max(len(name) for name, _ in rows) - 2)
    lines = [(name, wrap(one_line(text), width, break_on_hyphens=False)) for name, text in rows]
    return columns([("" if i else name, line) for name, some in lines for i, line in enumerate(some)])


def of_table(entries: Sequence[Entry]) -> str:
    """Format a table of parts: name, summary, cost, parameters and defaults."""
    rows = [("name", "description, parameters and defaults")]
    for entry in entries:
        rows += [(entry.name, (entry.summary or "-") + f" (cost {entry.cost})" * bool(entry.cost))]
        rows += [("", " ".join([*entry.required, *map(_spelled, entry.knobs.items())]))]
    return wrapped(rows)


def of_entry(entry: Entry, description: str) -> str:
    """Format all that is known of one component."""
    known = {"name": [entry.name], "description": description.splitlines(), "required": entry.required}
    known |= {"defaults": [*map(_spelled, entry.knobs.items())], "paper": [entry.paper]}
    known |= {"cost": [entry.cost], "properties": entry.facts}
    return wrapped([("" if i else name, line) for name, lines in known.items() for i, line in enumerate(lines)])


def _spelled(knob: tuple[str, Any]) -> str:
    name, default = knob
    return f"{name}={default if isinstance(default, str) else to_json(default)}"


def spelled(part: Any) -> str:
    """Format a part of a configuration on one line: its name and parameters, inner parts by name alone."""
    if not isinstance(part, dict):
        return _brief(part)
    knobs = {name: value for name, value in part.items() if name not in ("name", "sha256") and value is not None}
    words = (f"{name}={_brief(value)}" for name, value in knobs.items())
    return " ".join([*([str(part["name"])] if "name" in part else []), *words])


def _brief(value: Any) -> str:
    if isinstance(value, dict) and "name" in value:
        return str(value["name"])
    return f"[{', '.join(map(_brief, value))}]" if isinstance(value, list) else cell(value)
