"""Start the new runs of a sweep from the saved state of shorter runs."""

from __future__ import annotations

import shutil
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from dsgd.declarations import declared
from dsgd.gradients.gradient import GradientTraits
from dsgd.recording.checkpoints import generations, step_of
from dsgd.recording.stored.policy import is_reusable
from dsgd.recording.trackers import IDS
from dsgd.storage.locks import LOCK
from dsgd.storage.mirror import mirror_of
from dsgd.storage.model_record import MODEL_RECORD
from dsgd.storage.run_folder import SUMMARY, TRAFFIC, unit_of
from dsgd.storage.run_index import Entry
from dsgd.storage.run_record import is_running
from dsgd.storage.snapshots import BEST, ENSEMBLE, TWINS
from dsgd.study.run_store import LENGTHS, settings_text
from dsgd.study.sweeps.placement import Placed, _latest, is_recorded_run
from dsgd.training import modifiers
from dsgd.training.constraints.baseline import uses_baseline
from dsgd.training.provenance.own_parts import mutable_parts, own_parts
from dsgd.training.run import Run
from dsgd.training.settings.twins import gradient_of

# The files that a longer run makes anew
OWN_FILES = (SUMMARY, ENSEMBLE, BEST, TWINS, MODEL_RECORD, TRAFFIC, LOCK, IDS, "tensorboard", "wandb")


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
            reasons.append(_obstacle(run, {unit: one.config[unit]}, one, source, placed.key))
            if not reasons[-1]:
                _copy(source, path)
                break
        if reasons:
            anew = f"from step 0, although a shorter run exists: {reasons[0]}"
            outcomes[anew if reasons[-1] else "from the saved state of a shorter run"] += 1
    return [f"{count} run{'s start' if count > 1 else ' starts'} {how}" for how, count in outcomes.items()]


def _length(entry: Entry) -> str:
    return repr([entry.config.get(unit) for unit in LENGTHS])


def _obstacle(run: Run, length: Mapping[str, Any], entry: Entry, source: Path, key: Callable[[Run], str]) -> str:
    """Return the reason why a run cannot continue a stored one of this length; empty if it can."""
    try:
        short = replace(run, **length)
        same = is_recorded_run(source.parents[1], entry, short) and is_reusable(source, short)
    except ValueError:
        same = False
    if not same:
        return "its code or its data differ"
    methods = (run.gradient, *(gradient_of(twin) for twin in run.twins))
    saved = generations(source)
    # A row that was written before a checkpoint has the learning rate of the next step.
    steps = range(min(short.steps, step_of(saved[-1]) + 1) if saved else short.steps)
    # Some components scale by the run's largest learning rate, and a few by its last one. A custom one may do either.
    reads_last = any(declared(GradientTraits, method).follows_lr for method in methods)
    reads_last |= any(part.sha256 is None for part in own_parts(run))
    span, shorter_span = ((at.lr_max, at.lr_last * reads_last) for at in (run.when(0), short.when(0)))
    if span != shorter_span or any(run.when(t).lr != short.when(t).lr for t in steps):
        return "the learning rate schedule depends on the length of the run"
    if run.measure_every != short.measure_every:
        return "with evaluation=light, the steps of the evaluations depend on the length of a short run"
    if uses_baseline(run):
        return "the bands of spectral_sam depend on the length of the run"
    if reason := modifiers.fixes_length(run):
        return reason
    if mutable := mutable_parts(run):
        return f"its {mutable[0]} is no frozen dataclass, and may have state that no checkpoint holds"
    if is_running(source):
        return "it is still running"
    return "" if saved else "it has kept no training state (see final_state_mb)"


def _copy(source: Path, path: Path) -> None:
    draft = path.with_name(f".{path.name}")
    shutil.rmtree(draft, ignore_errors=True)
    own = [*OWN_FILES, *(page.name for page in source.glob("*.html"))]
    shutil.copytree(source, draft, ignore=lambda inside, names: own if Path(inside) == source else ())
    if mirror := mirror_of(path):
        mirror.copy_shards(source, path)
    draft.rename(path)
