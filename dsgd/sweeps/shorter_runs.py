"""Start the new runs of a sweep from the saved state of shorter runs."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from dsgd.recording.checkpoints import FOLDER as CHECKPOINTS
from dsgd.recording.checkpoints import generations, step_of
from dsgd.recording.extension import copy_run
from dsgd.recording.longer_runs import OTHER_EVALUATIONS, why_steps_differ
from dsgd.recording.stored.policy import is_reusable
from dsgd.storage.run_folder import unit_of
from dsgd.storage.run_index import Entry
from dsgd.storage.run_record import is_running
from dsgd.storage.snapshots import FOLDER as SNAPSHOTS
from dsgd.sweeps.placement import Placed, _latest, is_recorded_run
from dsgd.sweeps.results.run_store import LENGTHS, settings_text
from dsgd.training.run import Run

OTHER_CODE = "its code or its data differ"  # true of a replaced run, so the reason of a current one comes first


def start_from_shorter(placed: Placed, labels: Iterable[str]) -> list[str]:
    """Give new runs a copy of the log and the checkpoints of a shorter run, where that has taken the same steps.

    Returns:
        Sentences that say how many runs continue so, and why others cannot.
    """
    new = {label for label in labels if not placed.folders[label].exists()}
    shorter = defaultdict(list)
    lengths = {_length(entry) for entry in placed.request.entries if entry.label in new}
    for entry in _latest(placed.earlier):
        if lengths - {_length(entry)}:
            shorter[settings_text(entry.config, LENGTHS)].append(entry)
    outcomes: Counter[str] = Counter()
    for entry in (entry for entry in placed.request.entries if shorter and entry.label in new):
        run, path, unit = placed.runs[entry.label], placed.folders[entry.label], unit_of(entry.config)
        alike = [one for one in shorter[settings_text(entry.config, LENGTHS)] if path.with_name(one.name).is_dir()]
        alike = [one for one in alike if 0 < (one.config.get(unit) or 0) < entry.config[unit]]
        reasons = []
        for one in sorted(alike, key=lambda one: -one.config[unit]):
            source = path.with_name(one.name)
            reasons.append(_obstacle(run, {unit: one.config[unit]}, one, source))
            if not reasons[-1]:
                copy_run(source, path, CHECKPOINTS, SNAPSHOTS)
                break
        if reasons:
            reason = next((reason for reason in reasons if reason != OTHER_CODE), OTHER_CODE)
            anew = f"from step 0, although a shorter run exists: {reason}"
            outcomes[anew if reasons[-1] else "from the saved state of a shorter run"] += 1
    return [f"{count} run{'s start' if count > 1 else ' starts'} {how}" for how, count in outcomes.items()]


def _length(entry: Entry) -> str:
    return repr([entry.config.get(unit) for unit in LENGTHS])


def _obstacle(run: Run, length: Mapping[str, Any], entry: Entry, source: Path) -> str:
    """Return the reason why a run cannot continue a stored one of this length; empty if it can."""
    try:
        short = replace(run, **length)
        same = is_recorded_run(source.parents[1], entry, short) and is_reusable(source, short)
    except ValueError:
        same = False
    if not same:
        return OTHER_CODE
    saved = generations(source)
    if reason := why_steps_differ(run, short, step_of(saved[-1]) if saved else short.steps):
        return reason
    # A sweep can start anew by itself, so it also keeps the evaluations of its runs alike.
    if run.measure_every != short.measure_every:
        return OTHER_EVALUATIONS
    if is_running(source):
        return "it is still running"
    return "" if saved else "it has kept no training state (see final_state_mb)"
