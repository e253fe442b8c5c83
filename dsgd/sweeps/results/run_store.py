"""The store of many runs: the settings and the state of each run in a folder, and which runs count.

Sweeps, tuning, the equivalence and studies record their runs in the folder's index (`dsgd.storage.run_index`). Every
reader asks this module, so that all count the same runs.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from errno import ENOENT
from pathlib import Path
from typing import Any, Literal

from dsgd.errors import ConfigError, OtherFormat
from dsgd.reports.code_labels import code_labels
from dsgd.storage.added_metrics import with_added
from dsgd.storage.files import canonical, json_in, writable
from dsgd.storage.first_defaults import FIRST_SETTINGS
from dsgd.storage.later_settings import LENGTHS as LENGTHS
from dsgd.storage.later_settings import OF_EVALUATION
from dsgd.storage.locks import is_locked, refuse_busy
from dsgd.storage.log_check import check_log
from dsgd.storage.run_folder import (
    CONFIG,
    SUMMARY,
    Row,
    check_format,
    has_config,
    read_config,
    read_events,
    read_history,
    read_summary,
    refuse_occupied,
)
from dsgd.storage.run_index import (
    INDEX,
    JOB,
    REQUEST,
    TUNING,
    Entry,
    Request,
    is_indexed,
    live_requests,
    names_in,
    read_job,
    read_request,
)
from dsgd.storage.run_state import RESULTS as RESULTS
from dsgd.storage.run_state import state_of
from dsgd.storage.safe_yaml import flat
from dsgd.sweeps.results.job_kinds import KINDS

State = Literal[
    "waiting", "running", "finished", "stopped early", "diverged", "failed", "damaged", "replaced", "unsupported"
]

EXTENT = (*LENGTHS, *OF_EVALUATION)  # runs that differ in these alone are one run
SWEEP = "sweep.json"  # the table of the last `dsgd run` with several values
EQUIVALENCE = "equivalence.json"  # marks the folder of `dsgd equivalence`, and holds its findings at the end
RIVAL = "centralized_lr_factor"  # in the keys of the centralized runs that an equivalence adds
NOT_LISTED = "the last command in sweep.json did not list it"
IS_NEWER = "is newer, with the same label and settings"


@dataclass(frozen=True)
class Contents:
    """The state of a run's own folder, with a `reason` for the user unless it is finished, and what it has recorded."""

    state: State
    reason: str = ""
    summary: dict[str, Any] = field(default_factory=dict)
    rows: list[Row] = field(default_factory=list)
    may_be_intact: bool = False  # it counts as damaged because the system or this release cannot read it
    is_config_damaged: bool = False


@dataclass(frozen=True)
class StoredRun:
    """A run of the store, with the latest request for it. `replaced` is the reason if a later run counts instead."""

    path: Path
    entry: Entry
    request: Request
    contents: Contents
    replaced: str = ""

    @property
    def state(self) -> State:
        return "replaced" if self.replaced else self.contents.state


@dataclass(frozen=True)
class RunStore:
    """The runs of a folder in the order of their requests, and warnings where it is ambiguous which of them count."""

    folder: Path
    runs: list[StoredRun]
    warnings: list[str]


def holds_runs(folder: Path) -> bool:
    """Return True for a folder of many runs, also before the first of them has started."""
    return not has_config(folder) and ((folder / INDEX).is_dir() or (folder / "runs").is_dir())


class FolderError(ConfigError, FileExistsError):
    """The folder cannot take a job's results."""


def refuse_foreign(folder: Path, kind: str) -> None:
    """Raise FolderError unless a folder is writable, and new, empty, or one that a job of this kind may continue."""
    try:
        refuse_busy(folder)
    except OSError as error:
        raise FolderError(str(error)) from None
    try:
        refuse_occupied(folder)
    except OSError as error:
        # Another job may start meanwhile. Its first write makes the folder a sweep's, so that is looked for last.
        is_shared = KINDS[kind].shared and (is_sweep(folder) or (folder / TUNING / INDEX).is_dir())
        is_own = (is_shared or job_kind(folder) == kind) and not folder.is_symlink()
        if not (is_own or any((folder / file).is_file() for file in KINDS[kind].own_files)):
            expected = "a sweep" if KINDS[kind].shared else f"an earlier dsgd {kind}"
            raise FolderError(f"out: {error}, or that of {expected}") from None
    if not writable(folder):
        raise FolderError(f"out: got {folder}, which cannot be written; expected a folder with write access")


def job_kind(folder: Path) -> str | None:
    """Return the kind of the job that has a folder to itself, or else "sweep"; None for a folder without many runs."""
    if has_config(folder):
        return None
    for kind in ("study", "equivalence", "sweep"):
        if (folder / f"{kind}.json").is_file():
            return kind
    with suppress(OSError, ValueError, LookupError, TypeError):
        kind = json_in(folder / INDEX / names_in(folder / INDEX)[0] / JOB)["kind"]
        if not KINDS[kind].shared:
            return kind
    return "sweep" if (folder / INDEX).is_dir() or any(folder.glob(f"runs/{'[0-9a-f]' * 20}")) else None


def is_sweep(folder: Path) -> bool:
    """Return True for the folder of a sweep, from Python or the command line. It may have runs alone."""
    return job_kind(folder) == "sweep"


def sweep_of(path: Path) -> Path | None:
    """Return the folder of the sweep whose index lists a run; None for any other run, such as one of a study."""
    whole = path.resolve()
    folder = whole.parent.parent
    if whole.parent.name != "runs" or not is_indexed(path) or not is_sweep(folder):
        return None
    if is_tuning_run(path, read_config(path)):
        return None
    if path.parent.parent.resolve() == folder:
        return path.parent.parent  # messages keep the user's spelling
    return folder


def is_tuning_run(path: Path, config: Mapping[str, Any]) -> bool:
    """Return True if the `test_*` columns of a run hold the validation scores of a tuning."""
    # A user may name any sweep "tuning", so the data must be a `HeldOut` or `HeldOutRows` too.
    return path.resolve().parent.parent.name == TUNING and bool(re.search("held_out|HeldOut", str(config.get("task"))))


def is_rival(entry: Entry) -> bool:
    """Return True for a centralized run of an equivalence. It serves the answer, and is not one of the user's runs."""
    return RIVAL in entry.key


def is_only_tuned(folder: Path) -> bool:
    """Return True for the folder of `dsgd tune` or `dsgd.tune` until a sweep adds the final runs."""
    requests = () if holds_runs(folder) or has_config(folder) else read_requests(folder / TUNING)[0]
    jobs = (read_job(folder / TUNING, request) for request in requests)
    if any(job and job.kind == "tuning" for job in jobs):  # also one that holds out nothing
        return True
    return any(is_tuning_run(folder / TUNING / "runs" / e.name, e.config) for one in requests for e in one.entries)


def read_contents(path: Path, running: bool = False, config: Mapping[str, Any] | None = None) -> Contents:
    """Read the summary and the log of a run. An interrupted run is waiting, unless a process is `running` it.

    Parsing config.yaml takes longer than all the rest, so it is checked only against a given `config`.
    """
    is_config = False
    try:
        # The summary is written last and read first, so the log of a run that ends meanwhile is complete.
        summary = read_summary(path) if (path / SUMMARY).exists() else {}
        if not summary and not has_config(path):
            return Contents("waiting", "not started")
        check_format(path)
        if config is not None:
            # A folder may lack settings at their first defaults, those without effect, and another command's plug-ins.
            needed = {name for name, value in config.items() if value != FIRST_SETTINGS.get(name)}
            is_config = True
            if needed - {"plugins", "network", "fair_twins", "whole_rounds", "evaluation", *read_config(path)}:
                raise ValueError(f"{path / CONFIG}: got an incomplete configuration; expected that of the run")
            is_config = False
        check_log(path, summary, rows := read_history(path))
    except (OSError, ValueError) as error:
        unread = any(isinstance(one, OSError) and one.errno not in (None, ENOENT) for one in (error, error.__context__))
        return Contents(
            "damaged", str(error), may_be_intact=unread or isinstance(error, OtherFormat), is_config_damaged=is_config
        )
    state = state_of(summary)
    rows = with_added(path, summary, rows)
    if state == "diverged" and not (rows and "diverged" in rows[-1]):
        rows = [*rows, {"step": summary["diverged_after"], "diverged": 1.0}]
    if state in ("finished", "stopped early", "diverged", "failed"):
        return Contents(state, str(summary.get("error") or summary.get("stopped_early", "")), summary, rows)
    if is_locked(path) or (running and not summary):
        return Contents("running", "", {}, rows)
    return Contents("waiting", "interrupted", summary, rows)


def read_store(folder: Path, apart: Collection[str] = ()) -> RunStore:
    """Read the state of every run in a folder of many runs. This writes nothing, and works while they train.

    `apart` are settings by which the reader separates the runs, so that what follows from them needs no warning.
    """
    requests, warnings = read_requests(folder)
    reserved = {str(name) for request, _ in live_requests(folder) for name in request.trains}
    found = []
    for run in listed_runs(folder, requests):
        if run.entry.name:
            run = replace(run, contents=read_contents(run.path, run.entry.name in reserved, run.entry.config))
        found.append(run)
    if found and is_tuning_run(found[0].path, found[0].entry.config):
        warnings.append(f"{folder} holds tuning runs: their test_* columns are validation scores")
    return RunStore(folder, found, [*warnings, *_ambiguities(folder, found, apart)])


def listed_runs(folder: Path, requests: Sequence[Request]) -> list[StoredRun]:
    """Return the runs of a folder's requests without reading their own folders, so all supported ones are waiting."""
    replaced = replacements(folder, requests)
    latest = {_id(request, entry): (request, entry) for request in requests for entry in request.entries}
    parent = folder / "runs"
    runs = []
    for name, (request, entry) in latest.items():
        if entry.name:
            runs.append(StoredRun(parent / name, entry, request, Contents("waiting"), replaced.get(name, "")))
        elif name not in replaced:
            runs.append(StoredRun(parent, entry, request, Contents("unsupported", entry.excluded)))
    return runs


def with_all_keys(runs: Sequence[StoredRun]) -> list[StoredRun]:
    """Repeat each run for every key that a call from Python has given it, since equal runs share a folder."""
    entries: dict[tuple[int, str], dict[str, Entry]] = defaultdict(dict)
    for request in {id(run.request): run.request for run in runs}.values():
        for entry in request.entries:
            if entry.name and not request.command:
                entries[id(request), entry.name].setdefault(canonical(entry.key), entry)
    repeated = []
    for run in runs:
        shared = entries[id(run.request), run.entry.name].values()
        repeated += [replace(run, entry=entry) for entry in shared] or [run]
    return repeated


def read_requests(folder: Path, skipped: Mapping[str, Sequence[str]] | None = None) -> tuple[list[Request], list[str]]:
    """Return the folder's requests, oldest first, and warnings about damaged ones.

    Runs that no request lists, as in a folder without an index, form a first request. The `skipped` requests are not
    opened; each is given by the name of its folder, with the names of its runs.
    """
    # A request is written before its runs, so a run that starts during this call is not taken for an old one.
    names = {*names_in(folder / "runs")}
    requests, warnings = [], []
    for name in names_in(folder / INDEX):
        if skipped and name in skipped:
            names.difference_update(skipped[name])
            continue
        try:
            requests.append(read_request(folder.joinpath(INDEX, name, REQUEST)))
        except FileNotFoundError:  # a job that is starting has only its lock
            continue
        except (OSError, ValueError) as error:
            warnings.append(f"{error}; its runs count as the oldest: repeat their command, or delete the file")
    names -= {entry.name for request in requests for entry in request.entries}
    if names := {name for name in names if os.path.exists(folder / "runs" / name / CONFIG)}:
        requests.append(_unindexed(folder, names, has_index=bool(requests or warnings or skipped)))
    return sorted(requests, key=lambda request: request.order), warnings


def _unindexed(folder: Path, names: Collection[str], has_index: bool) -> Request:
    """Return the request for runs without an index entry. Those of sweep.json count, or else all, each once."""
    listed: dict[str, Any] = {}
    with suppress(OSError, ValueError, KeyError, TypeError):
        rows = () if has_index else json_in(folder / SWEEP)["runs"]
        listed = {Path(row["folder"]).name: dict(row["values"]) for row in rows}
    entries, started = {}, {}
    for name in [*filter(names.__contains__, listed), *sorted({*names} - {*listed})]:
        path, config, label, started[name] = folder / "runs" / name, {}, name, ""
        with suppress(OSError, ValueError, TypeError, LookupError):  # `read_contents` names the damage
            config = read_config(path)
            label = str(read_summary(path)["label"])
            started[name] = str(read_events(path)[0]["time"])
        excluded = NOT_LISTED if listed and name not in listed else ""
        entries[name] = Entry(name, label, listed.get(name, {}), config=config, excluded=excluded)
    newest: dict[tuple[str, str], str] = {}
    for name in sorted(entries, key=started.__getitem__, reverse=True):
        entry = entries[name]
        if (
            not entry.excluded
            and (later := newest.setdefault((entry.label, settings_text(entry.config)), name)) != name
        ):
            entries[name] = replace(entry, excluded=f"{later} {IS_NEWER}")
    return Request([*entries.values()])


def replacements(folder: Path, requests: Sequence[Request]) -> dict[str, str]:
    """Return the runs that no longer count, by name, each with the reason.

    A run of a later request replaces a run only if their settings agree, apart from `EXTENT` and the digests of code
    and data. Equal keys are not enough, because a loop of calls repeats its keys with other settings. Keys can only
    keep both runs, as those of a sweep over the length do. The runs of a tuning also replace all seeds of an earlier
    choice.
    """
    # The equivalence adds twins to the user's run as it adds metrics, so they belong to its evaluation.
    ignored = {*EXTENT, "twins"} if (folder / EQUIVALENCE).is_file() else {*EXTENT}
    ignored |= shared_settings([entry.config for request in requests for entry in request.entries if entry.config])
    later_by_settings: dict[str, list[Entry]] = defaultdict(list)
    later_by_label: dict[str, list[Entry]] = defaultdict(list)
    later_by_key: dict[str, list[Entry]] = defaultdict(list)
    seen = set[str]()
    replaced = dict[str, str]()
    for request in reversed(requests):
        # Completing a configuration takes time, and a single request replaces nothing.
        settings = {}
        if len(requests) > 1:
            settings = {entry.name: settings_text(entry.config, ignored) for entry in request.entries if entry.config}

        for entry in request.entries:
            name = _id(request, entry)
            if name in seen:
                continue
            successors = []
            if not entry.name:
                # An unsupported combination has no configuration.
                successors = later_by_key[name]
            elif name in settings:
                alike = later_by_settings[settings[name]]
                successors = [new for new in alike if new.label == entry.label or not _told_apart(entry, new)]
                if not successors and not request.order:
                    successors = [
                        new for new in later_by_label[entry.label] if not differing_settings(entry, new, ignored)
                    ]
            if entry.name and entry.excluded:
                replaced[name] = entry.excluded
            elif successors:
                replaced[name] = f"replaced by {successors[0].name}"

        for entry in request.entries:
            seen.add(_id(request, entry))
            if request.order and entry.name in settings:
                later_by_settings[settings[entry.name]].append(entry)
                later_by_label[entry.label].append(entry)
                later_by_key[canonical(request.fixed | entry.key)].append(entry)
    return _retuned(requests, ignored) | replaced


def _retuned(requests: Sequence[Request], ignored: Collection[str]) -> dict[str, str]:
    """Return the tuned runs whose arm a later tuning has given other values, by name, each with the reason."""
    later: list[_TunedArm] = []
    seen = set[str]()
    replaced = dict[str, str]()
    for request in reversed(requests):
        arms = _tuned_arms(request, ignored) if len(requests) > 1 else []
        for arm in arms:
            if new := next((new for new in later if new.retunes(arm)), None):
                for name in {*arm.names} - seen:
                    replaced[name] = f"replaced by {new.names[0]}, of a later tuning"
        seen.update(entry.name for entry in request.entries)
        later += arms
    return replaced


@dataclass(frozen=True)
class _TunedArm:
    """The seeds of one tuned arm in a request: their `key`, tuned `values`, flat `settings` and folders."""

    key: Mapping[str, Any]
    values: Mapping[str, Any]
    settings: Mapping[str, Any]
    names: list[str]

    def retunes(self, old: _TunedArm) -> bool:
        """Return True if the arms differ in tuned values, and in nothing else."""
        if any(old.key.get(name, value) != value for name, value in self.key.items()):
            return False
        differing = {path for path in _differing([old.settings, self.settings]) if not path.endswith("seed")}
        tuned = set[str]()
        for name in {*old.values, *self.values}:
            paths = [*_named({**old.settings, **self.settings}, [name])]
            if not paths:  # the argument of a user's function may have any name
                values = old.values.get(name), self.values.get(name)
                paths = [path for path in differing if (old.settings.get(path), self.settings.get(path)) == values][:1]
            tuned.update(paths)
        if "optimizer.momentum" in tuned:  # which must be above 0 for Nesterov's
            tuned.add("optimizer.nesterov")
        return bool(differing) and differing <= tuned


def _tuned_arms(request: Request, ignored: Collection[str]) -> list[_TunedArm]:
    arms: dict[str, _TunedArm] = {}
    for entry in request.entries:
        if values := request.tuned.get(entry.label):
            key = {name: value for name, value in entry.key.items() if name != "seed" and name not in values}
            if (text := canonical(key)) not in arms:
                arms[text] = _TunedArm(key, values, flat(_settings(entry.config, ignored)), [])
            arms[text].names.append(entry.name)
    return [*arms.values()]


def differing_settings(old: Entry, new: Entry, ignored: Collection[str] = ()) -> list[str]:
    """Return the settings in which a run disagrees with the record of another run.

    A run without an index entry has recorded less of some parts that have no registered defaults, such as a networkx
    graph.
    """

    def agree(then: Any, now: Any) -> bool:
        if isinstance(then, dict) and isinstance(now, dict):
            return all(name in now and agree(value, now[name]) for name, value in then.items())
        return bool(then == now)

    now = _settings(new.config, ignored)
    return [name for name, then in _settings(old.config, ignored).items() if not agree({name: then}, now)]


def _id(request: Request, entry: Entry) -> str:
    return entry.name or canonical(request.fixed | entry.key)


def _told_apart(old: Entry, new: Entry) -> bool:
    """Return True if two runs with equal settings have other values of a swept setting, which may be their length."""
    # The label of an entry without a digest spells the key, unless the run was given in a list.
    spelled = () if old.digest else (word.partition("=") for word in old.label.split())
    key = old.key or {name: value for name, _, value in spelled}
    if any(old.config.get(unit) != new.config.get(unit) for unit in EXTENT):
        # A longer run with the same component has only renamed it.
        same = {name for name, part in old.config.items() if isinstance(part, dict) and part == new.config.get(name)}
        key = {name: value for name, value in key.items() if name.partition(".")[0] not in same - {*EXTENT}}
    if any(key[name] not in (new.key[name], str(new.key[name])) for name in key.keys() & new.key.keys()):
        return True
    return any(old.config.get(unit) != new.config.get(unit) for unit in {*EXTENT} & {*key, *new.key})


def shared_settings(configs: Sequence[Mapping[str, Any]]) -> set[str]:
    """Return the settings that all configurations spell alike. Ignoring them makes a comparison of many runs fast."""
    shared = dict(configs[0]) if configs else {}
    for config in configs:
        if not shared.items() <= config.items():
            shared = {name: value for name, value in shared.items() if (name, value) in config.items()}
    return {*shared}


def settings_text(config: Mapping[str, Any], ignored: Collection[str] = ()) -> str:
    """Return the settings of a run as a text, without the digests of the user's own code."""
    return canonical(_settings(config, ignored))


def _settings(config: Mapping[str, Any], ignored: Collection[str]) -> dict[str, Any]:
    def visible(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: visible(item) for name, item in value.items() if name != "sha256"}
        return [*map(visible, value)] if isinstance(value, list) else value

    return {name: visible(value) for name, value in _completed(config, ignored).items()}


def _completed(config: Mapping[str, Any], ignored: Collection[str] = ()) -> dict[str, Any]:
    # The registry loads networkx and scipy, which `import dsgd.study` must not.
    from dsgd.provenance.stored_configs import completed_setting, with_effective_values
    from dsgd.recording.job import BESIDE_RUN

    settings = with_effective_values({**FIRST_SETTINGS, **config})
    names = [name for name in settings if name not in ignored and name not in BESIDE_RUN]
    return {name: completed_setting(name, settings[name]) for name in names}


def _ambiguities(folder: Path, runs: Sequence[StoredRun], apart: Collection[str]) -> Iterator[str]:
    """Yield warnings about runs that count, or do not, although the user may have meant otherwise."""
    if _unindexed_runs_share_label(runs):
        yield (
            f"{folder} has several runs with one label, and no record of which replaces which. Of those with the same "
            "settings the newest counts; repeat the sweep to settle it"
        )
    differing = _unswept_differences(runs, apart)
    if stale := _stale_runs(runs):
        yield (
            f"{folder}: {len(stale)} of the runs still count although other seeds of their sweep were replaced, first "
            f"{stale[0].entry.label}; repeat the sweep with all seeds, or means may mix old and new runs"
        )
    elif differing:
        yield (
            f"{folder}: its commands or calls also differ in {', '.join(differing)}. The runs of all of them count, so "
            "select some before you take a mean"
        )


def _unindexed_runs_share_label(runs: Sequence[StoredRun]) -> bool:
    """Return True if runs from before the index have one label and the same settings, apart from `EXTENT`."""
    old = [run for run in runs if not run.request.order]
    labels = [(run.entry.label, settings_text(run.entry.config, EXTENT)) for run in old if not run.replaced]
    return len({*labels}) < len(labels) or any(run.entry.excluded.endswith(IS_NEWER) for run in old)


def _stale_runs(runs: Sequence[StoredRun]) -> list[StoredRun]:
    """Return the runs that still count although other seeds of their request were replaced."""
    outdated = {(id(run.request), _without_seed(run)) for run in runs if run.replaced and run.request.order}
    return [run for run in runs if run.state in RESULTS and (id(run.request), _without_seed(run)) in outdated]


def _unswept_differences(runs: Sequence[StoredRun], apart: Collection[str]) -> list[str]:
    """Return the sorted names of the settings in which requests differ, although their keys do not show it."""
    counted = [run for run in runs if run.state in RESULTS and run.entry.key]
    if len({id(run.request) for run in counted}) < 2:
        return []
    # Requests with the same key, apart from the seed, should agree in all settings that do not vary with the seed.
    differing = set[str]()
    for by_request in _settings_by_key(counted, apart).values():
        differing |= _differing_between(by_request.values())
    if _data_differs(counted):
        differing.add("the contents of the data")
    return sorted({name.partition(".")[0] for name in differing if not name.endswith("seed")})


def _settings_by_key(runs: Sequence[StoredRun], apart: Collection[str]) -> dict[str, dict[int, list[dict[str, Any]]]]:
    """Group the runs' settings by arm, settings `apart` and key without the seed, and within that by request."""
    arm_of = {run.path: _arm(run) for run in runs}
    has_arms = _is_comparison(runs, arm_of)
    groups: dict[str, dict[int, list[dict[str, Any]]]] = defaultdict(dict)
    for run, code in zip(runs, code_labels([run.entry.config for run in runs]), strict=True):
        settings = flat(_completed(run.entry.config)) | {"plug-ins": code}
        if isinstance(run.entry.config.get("algorithm"), str) and not run.request.command:  # which has plug-ins
            settings["the algorithm's code"] = _algorithm_code(run.path)
        arm = arm_of[run.path] if has_arms else ""
        group = arm + canonical(_named(settings, apart)) + _without_seed(run)
        groups[group].setdefault(id(run.request), []).append(settings)
    return groups


def _is_comparison(runs: Sequence[StoredRun], arm_of: Mapping[Path, str]) -> bool:
    """Return True if the requests add arms to a comparison, and not seeds to one arm."""
    seeds = defaultdict(set)
    for run in runs:
        seeds[arm_of[run.path]].add(str(run.entry.config.get("seed")))
    # Requests with other settings for the same seeds are the arms of a comparison, as after `dsgd tune` or in a loop.
    has_same_seeds = len({*map(frozenset, seeds.values())}) == 1
    if has_same_seeds and not _calls_differ_in_length(runs):
        return True
    # A command that repeats a seed with other typed settings adds an arm too, and not seeds to an earlier one.
    repeated_seeds = set.intersection(*seeds.values())
    return all(run.request.command for run in runs) and bool(repeated_seeds)


def _differing_between(requests: Collection[Sequence[Mapping[str, Any]]]) -> set[str]:
    """Return the settings that differ between requests but within none. Each request is the settings of its runs."""
    differing = _differing([configs[0] for configs in requests])
    for configs in requests:
        differing -= _differing(configs)
    return differing


def _data_differs(runs: Sequence[StoredRun]) -> bool:
    """Return True if runs with the same task have read data with different contents."""
    digests_by_task = defaultdict(set)
    for run in runs:
        if digest := run.contents.summary.get("data_sha256"):
            digests_by_task[canonical(run.entry.config.get("task"))].add(digest)
    return any(len(digests) > 1 for digests in digests_by_task.values())


def _algorithm_code(path: Path) -> Any:
    from dsgd.recording.identity import recorded_identity  # as heavy as the registry

    return recorded_identity(path).parts.get("algorithm")


def _named(settings: Mapping[str, Any], names: Collection[str]) -> dict[str, Any]:
    """Return the flat settings that a reader means by these names, each a path or the end of one."""
    ends = tuple(f".{name}".removesuffix(".name") for name in names)
    return {path: value for path, value in settings.items() if f".{path}".removesuffix(".name").endswith(ends)}


def _arm(run: StoredRun) -> str:
    """Return a text that is the same for all seeds of one arm of a comparison."""
    # A command's arm is what the user typed, so an edited configuration file still gets its warning.
    if run.request.command:
        return canonical(run.request.fixed | {"seed": None})
    settings = flat(_settings(run.entry.config, EXTENT))
    return canonical({name: value for name, value in settings.items() if not name.endswith("seed")})


def _calls_differ_in_length(runs: Sequence[StoredRun]) -> bool:
    """Return True if Python calls gave one key several lengths, as when a warm-up grows with an extended run."""
    lengths = defaultdict(set)
    for run in runs:
        if not run.request.command:
            lengths[canonical(run.entry.key)].add(canonical([run.entry.config.get(unit) for unit in LENGTHS]))
    return any(len(found) > 1 for found in lengths.values())


def _without_seed(run: StoredRun) -> str:
    return canonical({name: value for name, value in run.entry.key.items() if name != "seed"})


def _differing(configs: Sequence[Mapping[str, Any]]) -> set[str]:
    return {name for config in configs for name in {**config, **configs[0]} if config.get(name) != configs[0].get(name)}


def kind_of(folder: Path) -> str | None:
    """Return "run" or the kind of job for a folder that dsgd wrote; None also for a sweep of a Python program."""
    if has_config(folder):
        return "run"
    return None if is_program_sweep(folder) else job_kind(folder)


def is_program_sweep(folder: Path) -> bool:
    """True for a folder of `dsgd.sweep`, which has no file of its own: an index, or runs that are named by digests."""
    return not (folder / SWEEP).is_file() and is_sweep(folder)
