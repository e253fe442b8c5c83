"""The line that tells a sweep over seeds that its random schedule draws the same graphs for all of them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields, is_dataclass

from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from topologies.schedules import gossips


def same_graphs_lines(runs: Iterable[RunSpec]) -> list[str]:
    """Return a line to print if runs of several seeds share the seed of a random schedule; else none."""
    seeds: dict[type, set[tuple[int, str]]] = {}
    for run in runs:
        schedule = gossips(run.schedule, 0)[1]
        if is_dataclass(schedule):
            for own in (repr(getattr(schedule, one.name)) for one in fields(schedule) if one.name == "seed"):
                seeds.setdefault(type(schedule), set()).add((run.seed, own))
    same = [kind for kind, pairs in seeds.items() if len(pairs) > 1 and len({own for _, own in pairs}) == 1]
    names = ", ".join(name_of(kind) for kind in same)
    line = f"graphs: all seeds share one random sequence in {names}; topology.schedule.seed draws another"
    return [line] if same else []
