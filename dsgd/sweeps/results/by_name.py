"""The results of a dict of runs, which keep that dict's keys."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from dsgd.analysis.histories import History
from dsgd.analysis.keys import RUN, Key
from dsgd.sweeps.results.results import Results


@Results.register
class ResultsByName(Mapping[Any, History]):
    """A mapping from the runs' names to their histories. All else is that of `results`, whose setting is `run`."""

    def __init__(self, results: Results) -> None:
        self._results = results

    def __getitem__(self, name: Any) -> History:
        return self._results[name if isinstance(name, Key) else Key(run=name)]

    def __iter__(self) -> Iterator[Any]:
        return (dict(key.settings)[RUN] for key in self._results)

    def __len__(self) -> int:
        return len(self._results)

    def __getattr__(self, name: str) -> Any:
        if name == "_results" or name.startswith("__"):  # pickle and copy ask before there are results
            raise AttributeError(name)
        return getattr(self._results, name)

    def __dir__(self) -> list[str]:
        return dir(self._results)

    def __repr__(self) -> str:
        return repr(self._results)
