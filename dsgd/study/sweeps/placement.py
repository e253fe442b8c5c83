"""Choose the folders of requested runs, so that a run is found again whichever command or call has trained it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from numbers import Real
from pathlib import Path
from typing import Any

from dsgd.introspection.object_contents import ADDRESS
from dsgd.recording.stored.opening import with_shared_rules
from dsgd.recording.stored.policy import distinct_folders
from dsgd.storage.launch import directory_digest
from dsgd.storage.manifest import file_digest
from dsgd.storage.run_folder import jsonable
from dsgd.storage.run_index import Entry, Request
from dsgd.study.analysis.keys import Key, labels_of, tuned_values
from dsgd.study.analysis.names import names_in
from dsgd.study.sweeps.catalog import related_requests
from dsgd.study.sweeps.network_copies import folder_name
from dsgd.study.sweeps.upgrade import is_unindexed_run
from dsgd.training.provenance import fingerprint, plugins
from dsgd.training.provenance.own_parts import described
from dsgd.training.run import Run

SHORT = 8  # characters of the digest in a folder's name that begins with the run's settings


@dataclass(frozen=True)
class Placed:
    """Requested runs with their folders, both by label, and the `earlier` requests that may concern them."""

    runs: Mapping[str, Run]
    folders: Mapping[str, Path]
    request: Request
    earlier: Sequence[Request]
    key: Callable[[Run], str]
    has_old_runs: bool = False  # see `with_shared_rules`

    def with_unsupported(self, reasons: Mapping[str, str], keys: Mapping[str, object]) -> Placed:
        """Add the combinations that were skipped, with their reasons and keys by label."""
        skipped = (Entry("", label, plain_settings(keys[label]), excluded=reason) for label, reason in reasons.items())
        return replace(self, request=replace(self.request, entries=[*self.request.entries, *skipped]))


def place(
    folder: Path,
    runs: Mapping[str, Run],
    keys: Mapping[str, object] | None = None,
    prefixes: Mapping[str, str] | None = None,
    key: Callable[[Run], str] = fingerprint.key,
    **request: Any,
) -> Placed:
    """Return the runs with their folders; equal runs share one. This writes nothing.

    Args:
        folder: The folder of all runs.
        runs: The runs by their labels.
        keys: The `Key` or the name of each run. Runs with other values of a swept setting never replace each other.
        prefixes: The readable beginning of each new folder's name.
        key: Returns the digest of all that decides a run's result.
        request: Further fields of the `Request`.

    Raises:
        FileNotFoundError: A run's data are missing.
    """
    earlier, last_order = related_requests(folder, (jsonable(described(run)) for run in runs.values()))
    runs, has_old_runs = with_shared_rules(folder, runs, [*_latest(earlier)])
    names = {label: _names(run, key) for label, run in runs.items()}
    own = {label: f"{prefixes[label]}-{name[:SHORT]}" if prefixes else name for label, (name, *_) in names.items()}
    by_seed = defaultdict(list)
    for entry in _latest(earlier):
        by_seed[str(entry.config.get("seed"))].append(entry)
    for label, run in runs.items():
        same = [entry.name for entry in by_seed[str(run.seed)] if _is_same(entry, run, *names[label])]
        if same and own[label] not in same:
            own[label] = min(same, key=len)
    folders = distinct_folders(runs, {label: folder / "runs" / name for label, name in own.items()})
    entries = []
    for label, run in runs.items():
        config = jsonable(described(run) | plugins.recorded())
        settings = plain_settings(keys[label]) if keys else {}
        _, digest, code_digest = names[label]
        entries.append(Entry(folders[label].name, label, settings, digest, config, code_digest=code_digest))
    inputs = sorted({file for run in runs.values() for file in run.inputs()})
    request.update(
        order=request.get("order") or last_order + 1,
        directory=directory_digest(),
        files={str(file): file_digest(file) for file in inputs},
        plugins=[plugin.record() for plugin in plugins.carried()],
        named=request.get("named") or names_in((keys or {}).values()),
        tuned=request.get("tuned") or _tuned_values(runs, keys or {}),
    )
    return Placed(runs, folders, Request(entries, **request), earlier, key, has_old_runs)


def _tuned_values(runs: Mapping[str, Run], keys: Mapping[str, object]) -> dict[str, Any]:
    values = {label: tuned_values(key) for label in runs if isinstance(key := keys.get(label), Key)}
    return {label: jsonable(own) for label, own in values.items() if own}


def digest_of(run: Run) -> str:
    """Return the digest by which the index finds a run."""
    return _names(run, fingerprint.key)[1]


def is_recorded_run(entry: Entry, run: Run) -> bool:
    """Return True if a run has the settings, the code and the data of an entry of the index."""
    return _is_same(entry, run, *_names(run, fingerprint.key))


def _names(run: Run, key: Callable[[Run], str]) -> tuple[str, str, str]:
    """Return the name that all releases give to a run's folder, and its digests in the index with and without comments.

    Where it can, the digest leaves out the text of the main script, which changes whenever the user adds a seed there.
    As in a notebook, the code and the variables that the run takes from the script still count.
    """
    name = folder_name(run, key(run))
    if key is not fingerprint.key or not fingerprint.own_sources(run):
        return name, name, name
    script = not fingerprint.digests_script(run)
    digest = name if script else folder_name(run, fingerprint.key(run, script=False))
    return name, digest, folder_name(run, fingerprint.key(run, script, comments=False))


def _latest(requests: Sequence[Request]) -> Iterable[Entry]:
    return {entry.name: entry for request in requests for entry in request.entries if entry.name}.values()


def _is_same(entry: Entry, run: Run, name: str, digest: str, code_digest: str) -> bool:
    if entry.digest:
        return entry.digest == digest or entry.code_digest == code_digest
    return is_unindexed_run(entry, run, name)


def plain_settings(key: object) -> dict[str, Any]:
    """Return the settings of a key as values that are the same in every process."""

    def plain(value: Any) -> Any:
        if isinstance(value, dict):
            return {str(name): plain(item) for name, item in value.items()}
        if isinstance(value, list | tuple):
            return [*map(plain, value)]
        if value is None or (isinstance(value, str | Real) and isinstance(jsonable(value), str | int | float)):
            return jsonable(value)
        return ADDRESS.sub("", repr(value) if isinstance(value, Run) else str(value))

    return dict(plain(labels_of(key) if isinstance(key, Key) else {"label": key}))
