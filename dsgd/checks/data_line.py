"""The line that says which data a run reads, so that its user sees a file that was read in another way than meant."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.checks.fit import sampler_of
from dsgd.data.groups import column_of
from dsgd.data.overview import overview
from topologies.arguments import about

if TYPE_CHECKING:
    from collections.abc import Iterable

    from dsgd.settings.spec import RunSpec

MOST_LINES = 5  # for the runs of a sweep


def data_line(run: RunSpec) -> str:
    """Return rows, inputs, classes and shares of a run. Its data set is in memory already, or stays there."""
    with about("task"):
        data = run.task.data.load()
    return overview(data, sampler_of(run, data).shards, column_of(run.task.partition))


def data_lines(runs: Iterable[RunSpec]) -> list[str]:
    """Return a line to print for each of the first data sets of several runs. The replicas' shares are left out."""
    sources = [*{repr(run.task.data): run.task.data for run in runs}.values()]
    lines = [*dict.fromkeys(f"data: {overview(source.load())}" for source in sources[:MOST_LINES])]
    return lines + [f"data: and {len(sources) - MOST_LINES} more"] * (len(sources) > MOST_LINES)
