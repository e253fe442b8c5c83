"""List the last measurements of several runs in the fixed columns that scripts read from `dsgd table`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dsgd.reports.formatting import written
from dsgd.reports.pages import Table
from dsgd.reports.settings import as_typed
from dsgd.statistics import mean_over_seeds
from dsgd.study.analysis.arms import SEED
from dsgd.study.analysis.keys import released
from dsgd.study.analysis.outcomes import Outcome, diverged, main_column, outcome

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from dsgd.study.analysis.histories import History
    from dsgd.study.analysis.keys import Key


def listing(results: Mapping[Key, History], measured: Sequence[str]) -> Table:
    """Return a row for the runs that differ in the seed alone: the settings that vary, the runs, and the means.

    Unlike a table for a paper, it has no column or unit that depends on the numbers. The names of a factory's
    keywords come last, so that they move no column.
    """
    outcomes = [outcome(results.values(), name) for name in measured or [main_column(results.values())]]
    names = dict.fromkeys(name for key in results for name, _ in released(key).shown if name != SEED)
    added = dict.fromkeys(name for key in results for name, _ in key.shown if name not in (SEED, *names))
    groups: dict[tuple[Any, ...], list[Key]] = {}
    for key in results:
        groups.setdefault(tuple(map(dict(released(key).shown).get, names)), []).append(key)
    lines: list[list[str | int]] = []
    for values, keys in groups.items():
        runs = [results[key] for key in keys]
        ended = sum(not diverged(rows) for rows in runs)
        count: str | int = ended if ended == len(runs) else f"{ended} of {len(runs)}"
        labels = map(dict(keys[0].shown).get, added)
        lines.append([*map(_text, values), count, *(_mean(runs, one) for one in outcomes), *map(_text, labels)])
    return Table("Results", [*names, "runs", *(one.name for one in outcomes), *added], lines)


def _text(value: Any) -> str:
    return "" if value is None else as_typed(value)


def _mean(runs: Sequence[History], one: Outcome) -> str:
    """Format the mean with half the width of its 95 % interval, over the runs that have a number."""
    mean = mean_over_seeds(map(one.of, runs)).interval
    if not mean.n:
        return "–"
    text = written({"estimate": mean.estimate, "ci": [mean.lo, mean.hi]})
    return f"{text['estimate']} ± {text['half_width']}" if text["half_width"] else text["estimate"]
