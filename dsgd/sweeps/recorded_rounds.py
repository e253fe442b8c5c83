"""Hold a resumed sweep, tuning, equivalence or study to its recorded request, and name what has changed since."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from dsgd.errors import ConfigError
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.kept_defaults import with_defaults
from dsgd.recording.stored.opening import OpenRun
from dsgd.recording.stored.policy import ONE_OF_MANY, Purpose, require, require_files
from dsgd.settings.named_settings import named_in
from dsgd.storage.run_index import Entry, Request
from dsgd.sweeps.placement import Placed, is_recorded_run, plain_settings
from dsgd.sweeps.results.run_store import differing_settings
from dsgd.training.run import Run


def require_entry(folder: Path, request: Request, entry: Entry, run: Run, remedy: str) -> None:
    """Raise ConfigError if a run has the settings of an entry, but may not continue it."""
    path = folder / "runs" / entry.name
    has_other_key = bool(entry.digest) and not is_recorded_run(folder, entry, run)
    opened = OpenRun(Evidence(path, request=request), run, has_other_key=has_other_key)
    require(opened, Purpose.CONTINUE, ONE_OF_MANY, remedy)


@dataclass
class RecordedRounds:
    """The requests of a resumed job.

    The first round must be a recorded one. Later rounds follow from results, so they may have new runs.
    """

    folder: Path
    requests: Sequence[Request]
    remedy: str
    source: str
    defaults: dict[str, Any] = field(default_factory=dict)  # of the `JobRecord`
    is_first: bool = True

    def with_defaults(self, key: object, run: Run) -> Run:
        """Return a run with the earlier defaults that its entry has. A new run gets those of the recorded runs."""
        entries = [entry for request in self.requests for entry in request.entries if entry.name]
        if own := [entry.config for entry in entries if entry.label == str(key)]:
            return with_defaults(run, self.defaults, own[-1:], named=())
        # An object does not tell which of its parameters the job has chosen, but the run's key does.
        named = [path for path in named_in(run) if "." not in path]
        named += [f"*.{name.split('.')[-1]}" for name in plain_settings(key)]
        return with_defaults(run, self.defaults, [entry.config for entry in entries], named)

    def check(self, placed: Placed) -> Placed:
        """Return a round at its recorded position. Raise ConfigError if it departs from the record."""
        if self.is_first:
            self._drop_earlier_commands(placed)
            for request in self.requests:
                require_files(Evidence(self.folder, request=request), self.remedy)
        recorded = [entry for request in self.requests for entry in request.entries]
        names = {entry.name for entry in recorded}
        by_label = {entry.label: entry for entry in recorded}
        for entry in placed.request.entries:
            if entry.name not in names:
                self._check_run(placed, entry, by_label.get(entry.label))
        self.is_first = False
        # A repeated round keeps its position, so that the next resume still finds the later rounds behind it.
        for request in self.requests:
            if request.order and _names(request) == _names(placed.request):
                return replace(placed, request=replace(placed.request, order=request.order))
        return placed

    def _drop_earlier_commands(self, placed: Placed) -> None:
        """Keep the requests from the last one on that had the labels of this first round."""
        labels = [entry.label for entry in placed.request.entries]
        orders = [one.order for one in self.requests if [entry.label for entry in one.entries] == labels]
        self.requests = [one for one in self.requests if one.order >= max(orders, default=0)]

    def _check_run(self, placed: Placed, entry: Entry, old: Entry | None) -> None:
        change = ""
        if old is None:
            if self.requests[-1].order:  # without an index, only the runs that had started are known
                change = f"asks for another run, {entry.label}"
        elif settings := differing_settings(old, entry):
            change = f"gives another {', '.join(settings)}"
        else:
            require_entry(self.folder, self.requests[-1], old, placed.runs[entry.label], self.remedy)
        if change and self.is_first:
            raise ConfigError(f"{self.folder}: {self.source} now {change}; restore it, or {self.remedy}")


def _names(request: Request) -> list[str]:
    return [entry.name for entry in request.entries]
