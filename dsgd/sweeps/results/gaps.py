"""Find the spectral gap of each run's topology, so that a figure can have it on the x-axis."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from pathlib import Path

from dsgd.analysis.arms import SEED
from dsgd.analysis.keys import Key
from dsgd.errors import InputError
from dsgd.recording.stored.opening import partial_run
from dsgd.training.run import Run
from topologies import Schedule, schedule_facts, spectral_gap

DIGITS = 12  # so that equal graphs have equal gaps


def gaps_of(keys: Iterable[Key], recorded: Mapping[Key, tuple[Path, Run | None]]) -> dict[Key, float]:
    """Return each run's gap per step, as `dsgd topology show` prints it. Raise InputError if one is unknown.

    Other topologies with an equal gap get the next floats, so that a curve has a point for each. Seeds share theirs.
    """
    gaps: dict[Key, float] = {}
    known: list[tuple[Schedule, float]] = []  # a custom schedule need not be hashable
    of_seeds: dict[tuple[Key, float], float] = {}
    for key in keys:
        if key not in recorded:
            raise InputError("got 'spectral_gap' for runs without folders; expected those of dsgd.sweep or load_runs")
        folder, run = recorded[key]
        topology = (run or partial_run(folder, ["topology"])).topology
        gap = next((gap for other, gap in known if other == topology), None)
        if gap is None:
            gap = gap_of(topology)
            while gap in gaps.values():
                gap = math.nextafter(gap, math.inf)
            known.append((topology, gap))
        seeds = [name for name, _ in key.settings if name.endswith(SEED)]  # also that of a random graph
        gaps[key] = of_seeds.setdefault((key.without(seeds), _rounded(gap)), gap)
    return gaps


def _rounded(gap: float) -> float:
    """Return a gap without the last digits, in which equal gaps may differ."""
    return round(gap, DIGITS)


def gap_of(topology: Schedule) -> float:
    """Return a topology's gap per step. Raise InputError if it is unknown."""
    if topology.period == 1:
        return _rounded(spectral_gap(topology(0).sparse()))
    kept: float | None = schedule_facts(topology)["spread_kept"]  # of the squared consensus distance
    if kept is None:
        raise InputError("got 'spectral_gap' for a time-varying topology whose rate is unknown; expected a setting")
    return _rounded(1 - float(kept**0.5))
