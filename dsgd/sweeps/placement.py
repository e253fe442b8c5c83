"""Choose the folders of requested runs, so that a run is found again whichever command or call has trained it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from numbers import Real
from pathlib import Path
from typing import Any

from dsgd.analysis.keys import Key, labels_of, tuned_values
from dsgd.analysis.names import names_in
from dsgd.checks.units import warn_of_unequal_lengths
from dsgd.data_arrays.representatives import source_of
from dsgd.errors import ConfigError
from dsgd.introspection.digests import SCHEME
from dsgd.introspection.object_contents import ADDRESS
from dsgd.metrics import RunningLoss
from dsgd.provenance import fingerprint, plugins
from dsgd.provenance.call_start import settle_code
from dsgd.provenance.own_parts import class_digests, described
from dsgd.recording.longer_runs import evaluated_alike
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.migrations import migrated_run, stopping_faults
from dsgd.recording.stored.node_order import run_as_placed
from dsgd.recording.stored.policy import distinct_folders, holds_run
from dsgd.settings.length import has_rounds, with_exact
from dsgd.settings.named_settings import named_in
from dsgd.settings.task_defaults import text_file_of
from dsgd.storage.launch import directory_digest
from dsgd.storage.manifest import file_digest
from dsgd.storage.run_folder import jsonable
from dsgd.storage.run_index import Entry, Request
from dsgd.storage.stored_evaluation import AUTO
from dsgd.sweeps.catalog import related_requests
from dsgd.sweeps.network_copies import folder_name
from dsgd.sweeps.results.run_store import LENGTHS, read_requests, settings_text
from dsgd.sweeps.stopping_callbacks import has_other_callbacks
from dsgd.training.run import Run, derive

SHORT = 8  # characters of the digest in a folder's name that begins with the run's settings
ROUNDED = "whole_rounds"
FIRST_TRAIN_SIZE = 100_000  # the most windows that dsgd 0.7 took of a file


@dataclass(frozen=True)
class Placed:
    """Requested runs with their folders, both by label, and the `earlier` requests that may concern them.

    `stop_digests` identify each run's stopping callbacks as they were before any training.
    """

    runs: Mapping[str, Run]
    folders: Mapping[str, Path]
    request: Request
    earlier: Sequence[Request]
    stop_digests: Mapping[str, str] = field(default_factory=dict)

    def with_unsupported(self, reasons: Mapping[str, str], keys: Mapping[str, object]) -> Placed:
        """Add the combinations that were skipped, with their reasons and keys by label."""
        skipped = (Entry("", label, plain_settings(keys[label]), excluded=reason) for label, reason in reasons.items())
        return replace(self, request=replace(self.request, entries=[*self.request.entries, *skipped]))


def place(
    folder: Path,
    runs: Mapping[str, Run],
    keys: Mapping[str, object] | None = None,
    prefixes: Mapping[str, str] | None = None,
    stop_digests: Mapping[str, str] | None = None,
    **request: Any,
) -> Placed:
    """Return the runs with their folders; equal runs share one. This writes nothing.

    Args:
        folder: The folder of all runs.
        runs: The runs by their labels.
        keys: The `Key` or the name of each run. Runs with other values of a swept setting never replace each other.
        prefixes: The readable beginning of each new folder's name.
        stop_digests: The digest of each run's stopping callbacks.
        request: Further fields of the `Request`.

    Raises:
        FileNotFoundError: A run's data are missing.
    """
    settle_code(runs.values())
    earlier, last_order = related_requests(folder, (jsonable(described(run)) for run in runs.values()))
    stored = [*_latest(earlier)]
    if any(_has_earlier_defaults(entry) for request in earlier for entry in request.entries if entry.name):
        runs = _as_stored(runs, stored)
    warn_of_unequal_lengths(runs.values())
    entries = {label: _entry(label, run) for label, run in runs.items()}
    _refuse_mixture(folder, stored, entries, runs)
    own = {
        label: f"{prefixes[label]}-{one.digest[:SHORT]}" if prefixes else one.digest for label, one in entries.items()
    }
    for label, same in _stored_names(folder, stored, entries, runs):
        if same and own[label] not in same:
            own[label] = min(same, key=len)
    stop_digests = stop_digests or {}
    preferred = {label: folder / "runs" / name for label, name in own.items()}
    folders = distinct_folders(runs, preferred, partial(has_other_callbacks, stop_digests))
    for label, entry in entries.items():
        entries[label] = replace(entry, name=folders[label].name, key=plain_settings(keys[label]) if keys else {})
    inputs = sorted({file for run in runs.values() for file in run.inputs()})
    request.update(
        order=request.get("order") or last_order + 1,
        directory=directory_digest(),
        files={str(file): file_digest(file) for file in inputs},
        plugins=[plugin.record() for plugin in plugins.carried()],
        named=request.get("named") or names_in((keys or {}).values()),
        tuned=request.get("tuned") or _tuned_values(runs, keys or {}),
    )
    return Placed(runs, folders, Request([*entries.values()], **request), earlier, stop_digests)


def _stored_names(
    folder: Path, stored: Sequence[Entry], entries: Mapping[str, Entry], runs: Mapping[str, Run]
) -> Iterator[tuple[str, list[str]]]:
    """Yield each run's label with the names of the stored folders that hold it."""
    by_digest, by_settings = defaultdict(list), defaultdict(list)
    for old in stored:
        by_digest[old.digest].append(old.name)
    if any(entry.digest not in by_digest for entry in entries.values()):
        for old in stored:
            by_settings[settings_text(old.config)].append(old)
    taken = {name: entry.digest for entry in entries.values() for name in by_digest[entry.digest]}
    for label, entry in entries.items():
        same = by_digest[entry.digest]
        if by_settings and not same:  # another version of dsgd may have stored it
            alike = by_settings[settings_text(entry.config)]
            same = [old.name for old in alike if _has_contents(folder, old, entry, runs[label])]
            same = [name for name in same if taken.setdefault(name, entry.digest) == entry.digest]
        yield label, same


def _has_earlier_defaults(entry: Entry) -> bool:
    return not entry.config.get(ROUNDED) or entry.config.get("evaluation") == AUTO


def _as_stored(runs: Mapping[str, Run], stored: Sequence[Entry]) -> Mapping[str, Run]:
    """Return the runs with the defaults of dsgd 0.7 where stored runs have them, and they train the same."""
    found = dict(runs)
    # A run may continue a shorter one, but one of its own length counts first. Another network only times it anew.
    for ignored in (["seed", "network", *LENGTHS], ["seed", "network"]):
        known = {settings_text(old.config, ignored) for old in stored}
        for label, run in runs.items():
            for form in chain.from_iterable(map(_equal_forms, _evaluated_forms(run))):
                if settings_text(jsonable(described(form)), ignored) in known:
                    found[label] = form
                    break
    return found


def _evaluated_forms(run: Run) -> Iterator[Run]:
    """Yield a run, and then the same run with the full evaluation unless it names one, and without `exact` columns."""
    forms = [run]
    if "evaluation" not in named_in(run):
        forms.append(replace(run, evaluation="full"))
    yield from forms
    metrics = with_exact(run.metrics, ())
    if metrics == run.metrics:
        return
    yield from (replace(form, metrics=metrics) for form in forms)
    # A tuning has spelled out the default metrics, which were fewer in a run by steps.
    yield replace(forms[-1], metrics=tuple(metric for metric in metrics if metric != RunningLoss()))


def _equal_forms(run: Run) -> Iterator[Run]:
    """Yield a run, and then the same run with a file's first `train_size` and without `whole_rounds`."""
    forms = [run]
    text = text_file_of(run.task)
    if text and text.train_size is None and len(text.load().train) <= FIRST_TRAIN_SIZE:
        key, source = "task", run.task.data
        while source is not text:
            key, source = f"{key}.source", source_of(source)
        forms.append(derive(run, {f"{key}.train_size": FIRST_TRAIN_SIZE}))
    yield from forms
    if not has_rounds(run):
        return
    unrounded = replace(run, whole_rounds=False)
    has_own_intervals = all(metric.every is not None for metric in run.metrics)
    if unrounded.steps == run.steps and (has_own_intervals or evaluated_alike(run, unrounded, range(run.steps))):
        yield from (replace(form, whole_rounds=False) for form in forms)


def _refuse_mixture(
    folder: Path, stored: Sequence[Entry], entries: Mapping[str, Entry], runs: Mapping[str, Run]
) -> None:
    """Raise ConfigError if a mean over seeds would have corrected runs beside one that is not trained again."""
    if not _describe_wrong_seed(folder, stored, entries, runs):
        return
    # A request that the catalog has skipped may have trained that seed again.
    requests, _ = read_requests(folder)
    if wrong := _describe_wrong_seed(folder, [*_latest(requests)], entries, runs):
        raise ConfigError(
            f"out: got {folder}, whose run {wrong}; expected a new folder, or all of its seeds, which are then "
            "trained again"
        )


def _describe_wrong_seed(
    folder: Path, stored: Sequence[Entry], entries: Mapping[str, Entry], runs: Mapping[str, Run]
) -> str:
    """Describe a stored run that lacks a correction, and differs from a requested one by its seed; else nothing."""
    digests = {entry.digest for entry in entries.values()}
    latest = {settings_text(old.config, [ROUNDED]): old for old in stored if old.digest not in digests}
    if not latest:
        return ""
    for entry in entries.values():
        latest.pop(settings_text(entry.config, [ROUNDED]), None)
    by_settings = {settings_text(entry.config, ["seed", ROUNDED]): runs[label] for label, entry in entries.items()}
    for old in latest.values():
        run = by_settings.get(settings_text(old.config, ["seed", ROUNDED]))
        if run is None:
            continue
        evidence = Evidence(folder / "runs" / old.name)
        cause = stopping_faults(evidence, run)
        if not cause and migrated_run(evidence, run) is not run:
            cause = "it has held out other examples, or has read its data or its saved run in another way"
        if not cause and run_as_placed(evidence, run) is not run:
            cause = "its nodes had another order"
        if not cause and ROUNDED not in old.config and run.steps != replace(run, whole_rounds=False).steps:
            cause = "it has ended inside a communication round, as a run with whole_rounds=false does"
        if cause:
            return f"{old.label!r} cannot be averaged with new ones ({cause})"
    return ""


def _tuned_values(runs: Mapping[str, Run], keys: Mapping[str, object]) -> dict[str, Any]:
    values = {label: tuned_values(key) for label in runs if isinstance(key := keys.get(label), Key)}
    return {label: jsonable(own) for label, own in values.items() if own}


def digest_of(run: Run) -> str:
    """Return the digest that names a run's new folder, and by which the index finds it at once."""
    return folder_name(run, fingerprint.key(run))


def _entry(label: str, run: Run) -> Entry:
    """Return a run's entry in the index, without its folder and its swept settings."""
    config = jsonable(described(run) | plugins.recorded())
    contents, classes = fingerprint.contents_digest(run), class_digests(run)
    return Entry("", label, {}, digest_of(run), config, code_digest=contents, scheme=SCHEME, classes=classes)


def is_recorded_run(folder: Path, old: Entry, run: Run) -> bool:
    """Return True if a run has the settings, the code and the data of an entry in a folder's index."""
    new = _entry(old.label, run)
    return settings_text(old.config) == settings_text(new.config) and _has_contents(folder, old, new, run)


def _has_contents(folder: Path, old: Entry, new: Entry, run: Run) -> bool:
    """Return True if an entry with a run's settings also has its code, data and files."""
    networks = [entry.config.get("network") for entry in (old, new)]
    if "sha256" in repr(networks) and networks[0] != networks[1]:  # the folder has the seconds of its custom network
        return False
    if old.scheme == new.scheme:
        return old.code_digest == new.code_digest
    path = folder / "runs" / old.name
    if Evidence(path).has_results:
        return holds_run(path, run)
    return old.label == new.label  # it starts from step 0, and no other run may take its folder


def _latest(requests: Sequence[Request]) -> Iterable[Entry]:
    return {entry.name: entry for request in requests for entry in request.entries if entry.name}.values()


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
