"""Read runs from their folders as `Results`, by the settings in which they differ."""

from __future__ import annotations

import re
import warnings
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd._version import __version__
from dsgd.analysis.arms import RATE, rate_in, scaled_rates, value_text
from dsgd.analysis.keys import FULL_PATHS, count_groups, hashable
from dsgd.analysis.selections import is_private, recorded_selection
from dsgd.errors import one_line
from dsgd.recording.stored.comparable import comparable_records
from dsgd.reports.part_names import COMPRESSOR, NETWORK, OF_MESSAGES, with_named_parts
from dsgd.reports.settings import NOT_THE_RUN, differences, short, with_whole_lists
from dsgd.result_columns import number_in
from dsgd.settings.problems import ConfigError
from dsgd.storage.run_index import INDEX, Entry, Request
from dsgd.storage.run_record import Record, flat, read_record
from dsgd.sweeps.results.results import Key, Results
from dsgd.sweeps.results.run_store import EQUIVALENCE as EQUIVALENCE
from dsgd.sweeps.results.run_store import (
    RESULTS,
    Contents,
    State,
    StoredRun,
    holds_runs,
    is_rival,
    listed_runs,
    read_contents,
    read_requests,
    read_store,
    settings_text,
    with_all_keys,
)
from dsgd.sweeps.results.run_store import SWEEP as SWEEP
from dsgd.sweeps.results.stored_names import (
    class_versions,
    in_swept_order,
    is_from_python,
    named_keys,
    with_tuned_values,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

GRAPH, SCHEDULE = "topology.graph.name", "topology.schedule.name"
UNFINISHED: tuple[State, ...] = ("running", "waiting")
INCLUDE_REPLACED = "; to include replaced runs: --replaced (table, plot, compare) or load_runs(..., replaced=True)"


def load_runs(*folders: str | Path, replaced: bool = False) -> Results:
    """Load the metrics of many saved runs, to compare, tabulate and plot them.

    A warning counts the runs that are excluded without being replaced, such as unfinished or damaged runs.

    Args:
        folders: Folders of single runs, of sweeps (from `dsgd.sweep` or `dsgd run`) or of studies.
        replaced: Include the runs that later runs have replaced, such as the shorter runs of an extended sweep.
            Otherwise they are used only for a selection that no other run matches.

    Returns:
        A `Results` object, whose keys hold the settings in which the runs differ.

    Raises:
        ConfigError: A folder holds no finished run.

    >>> import dsgd
    >>> _ = dsgd.sweep(n=[4, 8], batch_size=8, steps=2, out="runs/sizes")
    >>> results = dsgd.load_runs("runs/sizes")
    >>> print(*results, sep=", ")
    n=4, n=8
    """
    reading = Reading([*map(Path, folders)], replaced)
    reading.check(RESULTS)
    return reading.results(RESULTS)


class Reading:
    """The runs in folders at one moment, of which a reader uses those in some states.

    Args:
        folders: Folders of single runs, or of many.
        replaced: Replaced runs count like the others.
        apart: Settings by which the reader separates the runs. Differences that follow from them get no warning.

    Raises:
        ConfigError: A folder holds no run.
    """

    def __init__(self, folders: Sequence[Path], replaced: bool = False, apart: Sequence[str] = ()) -> None:
        self.folders, self.warnings = list[tuple[Path, list[StoredRun]]](), list[str]()
        self.records: dict[Path, Record] = {}
        indexed = indexed_runs(folders)
        for folder in folders:
            if holds_runs(folder):
                store = read_store(folder, [FULL_PATHS.get(name, name) for name in apart])
                runs = [replace(run, replaced="") if replaced else run for run in store.runs]
                runs = [run for run in with_all_keys(runs) if not is_rival(run.entry)]
                if all(map(is_from_python, runs)):
                    runs = in_swept_order(runs)
                self.warnings += store.warnings
            else:
                runs = [replace(indexed[folder], contents=read_contents(folder))]
            for i, run in enumerate(runs):
                try:
                    if run.contents.rows or run.state == "finished" or run.path == folder:
                        self.records[run.path] = read_record(run.path)
                except (OSError, ValueError) as error:
                    if run.path == folder:
                        raise ConfigError(str(error)) from None
                    runs[i] = replace(run, contents=Contents("damaged", str(error)))
            self.folders.append((folder, runs))
        self.runs = [run for _, runs in self.folders for run in runs]

    @classmethod
    def of(cls, runs: Sequence[StoredRun], records: Mapping[Path, Record]) -> Reading:
        """Return the reading of runs that the caller has read, with a record for each one that has results."""
        reading = cls([])
        reading.runs = [*runs]
        reading.records = dict(records)
        return reading

    def used(self, states: Sequence[State]) -> list[StoredRun]:
        """Return the runs in these states that have measurements, or have finished with `metrics=[]`."""
        return [run for run in self.runs if run.state in states and (run.contents.rows or run.state == "finished")]

    def check(self, states: Sequence[State]) -> None:
        """Warn about the runs in other states. Raise ConfigError for a folder that has only such runs."""
        used, said = {*map(id, self.used(states))}, [*self.warnings]
        for folder, runs in self.folders:
            left = [run for run in runs if id(run) not in used]
            if left and left[0].path == folder:
                remedy = left[0].contents.reason if left[0].state == "damaged" else "continue it first"
                status = self.records[folder].status
                raise ConfigError(f"{folder}: got a run that is {status}; expected a finished one: {remedy}")
            if len(left) == len(runs):
                found = f". It has {count_states(left)}" if left else ""
                found += INCLUDE_REPLACED * any(run.replaced for run in left)
                raise ConfigError(
                    f"{folder}: got no finished run; expected at least one: continue the runs first{found}"
                )
            said += left_out(folder, left, runs)
        for sentence in said:
            warnings.warn(one_line(sentence), stacklevel=3)

    def results(self, states: Sequence[State]) -> Results:
        """Return the runs in these states. If some are unfinished, the setting `state` keeps them out of the means."""
        runs = self.used(states)
        found = self._results(runs)
        # A loop that fills one folder may select the runs that it has replaced. Of equal settings the newest counts.
        if any(run.replaced for run in self.runs):
            by_age = sorted(self.runs, key=lambda run: (not run.replaced, run.request.order))
            newest = {settings_text(run.entry.config, [*NOT_THE_RUN]): run for run in by_age}.values()
            earlier = [run for run in newest if run.replaced and run.contents.state in RESULTS and run.contents.rows]
            found._fallback = self._results([*earlier, *runs])
        return found

    def _results(self, runs: Sequence[StoredRun]) -> Results:
        records = [replace(_as_requested(self.records[run.path], run), rows=run.contents.rows) for run in runs]
        records = [
            replace(one, config=one.config | code) for one, code in zip(records, class_versions(runs), strict=True)
        ]
        if any(run.state in UNFINISHED for run in runs):
            states = ({"state": "unfinished" if run.state in UNFINISHED else "finished"} for run in runs)
            records = [replace(one, config=one.config | state) for one, state in zip(records, states, strict=True)]
        found, swept = results_of(records, _typed_settings(runs), runs), {run.path: run.entry.key for run in runs}
        shown = {path: dict(key.shown) for key, (path, _) in found._recorded.items()}
        known = [(swept[path], settings) for path, settings in shown.items()]
        skipped = (run for run in self.runs if run.state == "unsupported")
        found._unsupported = {_unsupported_key(run.entry.key, known): run.contents.reason for run in skipped}
        return found


def indexed_runs(paths: Sequence[Path]) -> dict[Path, StoredRun]:
    """Return the runs in these folders, each with its entry in the index if a call from Python has requested it."""
    listed: dict[Path, StoredRun] = {}
    for folder in {path.resolve().parent.parent for path in paths}:
        if (folder / INDEX).is_dir():
            listed |= {run.path: run for run in listed_runs(folder, read_requests(folder)[0]) if is_from_python(run)}
    runs = {}
    for path in paths:
        single = StoredRun(path, Entry(path.name, path.name), Request(), Contents("waiting"))
        runs[path] = replace(listed.get(path.resolve(), single), path=path, replaced="")
    return runs


def requested_keys(runs: Sequence[StoredRun]) -> list[Key]:
    """Return the keys of runs in any state, from the index alone."""
    records = [Record(run.path, run.entry.config, [], [], {}, {}, False) for run in runs]
    records = [_as_requested(one, run) if is_from_python(run) else one for one, run in zip(records, runs, strict=True)]
    return _run_keys(records, runs=runs)


def run_labels(paths: Sequence[Path]) -> dict[Path, str]:
    """Return the settings of those runs whose folders are named by digests, in the order of their sweeps."""
    asked = {path.resolve(): path for path in paths}
    labels = {}
    for folder in dict.fromkeys(path.parent.parent for path in asked if re.match("[0-9a-f]{20}", path.name)):
        runs = [run for run in listed_runs(folder, read_requests(folder)[0]) if run.entry.config]
        counted = [run for run in in_swept_order(runs) if not run.replaced and is_from_python(run)]
        for run, key in zip(counted, requested_keys(counted), strict=True):
            labels[run.path] = run_label(run, key)
        labels |= {run.path: run.entry.label for run in runs if run.path not in labels}
    return {asked[path]: one_line(label) for path, label in labels.items() if path in asked}


def run_label(run: StoredRun, key: Key) -> str:
    """Name a run by its key. The label of an earlier call, or of a list of runs, may lack settings that differ."""
    shown = [f"{name}={value_text(value)}" for name, value in key.shown if value is not None and name != "state"]
    return " ".join(shown) if shown and "folder" not in dict(key.shown) else run.entry.label


def _typed_settings(runs: Sequence[StoredRun]) -> list[dict[str, Any]]:
    """Return each run's settings that were swept, or that differ between commands, as the user spelled them."""
    typed = [run.request.fixed | run.entry.key for run in runs]
    swept = {name for run in runs for name in run.entry.key}
    swept |= {name for name in set().union(*typed) if len({repr(one.get(name)) for one in typed}) > 1}
    return [{name: hashable(value) for name, value in one.items() if name in swept} for one in typed]


def _as_requested(record: Record, run: StoredRun) -> Record:
    """Return the record with its schedule's name as the graph, if the sweep has listed the schedule among graphs.

    A run that a later version of dsgd has reused gets that version's digests, so that its seeds stay together.
    """
    if run.entry.scheme and flat(record.environment).get("versions.dsgd") != __version__:
        digested = {name: part for name, part in run.entry.config.items() if "sha256" in repr(part)}
        record = replace(record, config=record.config | digested)
    typed, name = flat(run.request.fixed | run.entry.key), flat(record.config).get(SCHEDULE)
    graphs = [typed[key] for key in ("topology", "topology.graph", GRAPH) if key in typed]
    if graphs != [name]:
        return record
    return replace(record, config=record.config | {"topology": {**record.config["topology"], "graph": {"name": name}}})


def count_states(runs: Sequence[StoredRun]) -> str:
    """Count runs by their states, and name the first damaged file: "2 waiting, 1 damaged (FILE: ...)"."""
    damage = next((f" ({run.contents.reason})" for run in runs if run.state == "damaged"), "")
    counts = Counter(run.state for run in runs)
    return ", ".join(f"{count} {state}{damage * (state == 'damaged')}" for state, count in counts.items())


def left_out(folder: Path, left: Sequence[StoredRun], runs: Sequence[StoredRun]) -> list[str]:
    """Return the warning about the `runs` that a reader has `left` out. Replaced runs are not missed."""
    missed = [run for run in left if not run.replaced]
    total = sum(not run.replaced for run in runs)
    return [f"{folder}: left out {len(missed)} of {total} runs: {count_states(missed)}"] if missed else []


def _unsupported_key(swept: Mapping[str, Any], known: Sequence[tuple[dict[str, Any], dict[str, Any]]]) -> Key:
    """Return the key of a skipped combination, with the settings by which tables name the other runs.

    It has no configuration, so these follow from the `known` swept values and shown settings of the others.
    """
    shown = {}
    for name, value in swept.items():
        for setting in known[0][1] if known else ():
            pairs = {(repr(values.get(name)), settings[setting]) for values, settings in known}
            if len(pairs) == len(spelled := dict(pairs)) and repr(value) in spelled:
                shown[setting] = spelled[repr(value)]
    return Key(**{name: hashable(value) for name, value in swept.items()}).shown_as(Key(**shown))


def results_of(
    records: Sequence[Record], typed: Sequence[Mapping[str, Any]] = (), runs: Sequence[StoredRun] = ()
) -> Results:
    """Return the histories of the records, named as the `runs` are. Equal settings are told apart by `folder`."""
    found = dict(zip(_run_keys(records, typed, runs), records, strict=True))
    return Results(
        {key: record.rows for key, record in found.items()},
        {key: (record.path, None) for key, record in found.items()},
        selections={record.path: recorded_selection(record) for record in records},
    )


def _run_keys(
    records: Sequence[Record], typed: Sequence[Mapping[str, Any]] = (), runs: Sequence[StoredRun] = ()
) -> list[Key]:
    """Return the key of each record. Records of different folders have different keys."""
    configs = [record.config for record in comparable_records(records)]
    differing = _with_default_parameters(_telling_settings(configs, runs), configs)
    # The column `epsilon` is the privacy spent so far. Beside it, the target keeps its full name, gradient.epsilon.
    taken = ["epsilon"] * any(map(is_private, configs))
    # Single parts select runs, as in flip="flip". A reader wants one column for the list.
    whole, following = with_whole_lists(differing, configs), _following(differing, configs, taken)
    named = _with_networks_in_full(with_named_parts(whole, configs), configs)
    if {GRAPH, SCHEDULE} <= {*named} and all(
        one in ("static", named[GRAPH][i]) for i, one in enumerate(named[SCHEDULE])
    ):
        del named[SCHEDULE]  # the column of graphs names the schedules too
    # `dsgd equivalence` adds the baseline only to the settings where it applies. Those settings name the runs.
    if "spectral_sam" in repr(named.get("twins")):
        others = {name: values for name, values in named.items() if name != "twins"}
        arms = [repr([one[i] for name, one in others.items() if name != "seed"]) for i in range(len(records))]
        named = others if len({*zip(arms, map(repr, named["twins"]), strict=True)}) == len({*arms}) else named
    paths = {short(path, [*among, *taken]): path for among in (named, differing) for path in among}
    folders = [record.path for record in records]
    # Folders tell runs apart only where neither their settings nor their names do.
    for by_folder in (False, True):
        keys, printed = (_keys(settings, taken, folders, by_folder) for settings in (differing, named))
        for i, key in enumerate(keys):
            key = key._with_paths(paths.items(), typed[i].items() if typed else ()).shown_as(printed[i])
            key = key.followed_by({name: values[i] for name, values in following.items()})
            keys[i] = key.joining(_joined(named, differing, i))
        keys = with_tuned_values(named_keys(keys, runs), runs)
        if _tell_apart(keys, folders) and _tell_apart([Key(**dict(key.shown)) for key in keys], folders):
            break
    return keys


def _telling_settings(configs: Sequence[Mapping[str, Any]], runs: Sequence[StoredRun]) -> dict[str, Sequence[Any]]:
    """Return the differing settings that affect the training, or that a command has swept, such as `measure_every`."""
    swept = {name.partition(".")[0] for run in runs if run.request.command for name in run.entry.key}
    ignored = NOT_THE_RUN - swept
    return {name: values for name, values in differences(configs)[0].items() if name.partition(".")[0] not in ignored}


def _with_default_parameters(
    differing: Mapping[str, Sequence[Any]], configs: Sequence[Mapping[str, Any]]
) -> dict[str, Sequence[Any]]:
    """Give the differing numeric parameters their values also where an algorithm is stored as its bare name."""
    completed = dict(differing)
    names = [config.get("algorithm") for config in configs]
    for path in differing:
        if not path.startswith("algorithm.") or path == "algorithm.name":
            continue
        values = [*differing[path]]
        for index, name in enumerate(names):
            if isinstance(name, str) and values[index] is None:
                from dsgd.algorithms import ALGORITHMS  # most tables need no registry

                default = getattr(ALGORITHMS.get(name), path.removeprefix("algorithm."), None)
                values[index] = default if number_in(default) is not None else None
        completed[path] = values
    return completed


def network_in(record: Record) -> str:
    """Return the name of a run's network; empty if it has none."""
    if (described := record.config.get("network")) is None:
        return ""
    from dsgd.sweeps.results.networks import name_of_network

    return name_of_network(described)


def _with_networks_in_full(
    named: dict[str, Sequence[Any]], configs: Sequence[Mapping[str, Any]]
) -> dict[str, Sequence[Any]]:
    """Name each network with what it changes of its preset, as an axis does, if that tells all networks apart."""
    if NETWORK not in named:
        return named
    from dsgd.sweeps.results.networks import name_of_network

    names = [None if config.get(NETWORK) is None else name_of_network(config[NETWORK]) for config in configs]
    return named | {NETWORK: names} if len({*names}) == len({*map(repr, named[NETWORK])}) else named


def _joined(
    named: Mapping[str, Sequence[Any]], differing: Mapping[str, Sequence[Any]], run: int
) -> dict[str, dict[str, Any]]:
    """Return a run's single settings of each part that `named` has as one text, all by their short names."""
    return {
        short(part, named): {
            short(name, differing): hashable(values[run])
            for name, values in differing.items()
            if f"{name}.".startswith(f"{part}.")
        }
        for part in (NETWORK, *OF_MESSAGES, COMPRESSOR)
        if part in named
    }


def _following(
    differing: Mapping[str, Sequence[Any]], configs: Sequence[Mapping[str, Any]], taken: Sequence[str]
) -> dict[str, list[Any]]:
    """Return the settings that others decide, by their short names, with a value for each run.

    These are the learning rate if each arm has only one, and a part's parameter if each kind of part has only one.
    """

    def is_decided(name: str, by: Sequence[str]) -> bool:
        arms = [repr([differing[other][i] for other in by]) for i in range(len(configs))]
        return len({*zip(arms, map(repr, differing[name]), strict=True)}) == len({*arms})

    rates = [name for name in differing if name.startswith("learning_rate.") and name.endswith("lr")]
    arm = [name for name in differing if name not in rates and short(name, [name]) != "seed"]
    found = {}
    for name, values in differing.items():
        parts = [part for part in differing if part.endswith(".name") and name.startswith(part.removesuffix("name"))]
        if not name.endswith(".name") and is_decided(name, arm if name in rates else parts):
            found[short(name, [*differing, *taken])] = [*map(hashable, values)]
    if configs and RATE not in differing and (rate := rate_in(configs[0])) is not None:
        found[short(RATE, [*differing, RATE])] = [rate] * len(configs)
    return found | scaled_rates(configs)


def _keys(
    differing: Mapping[str, Sequence[Any]], taken: Sequence[str], folders: Sequence[Path], by_folder: bool
) -> list[Key]:
    names = {name: short(name, [*differing, *taken]) for name in differing}
    keys = [
        Key(**{names[name]: hashable(values[i]) for name, values in differing.items()}) for i in range(len(folders))
    ]
    if by_folder and not _tell_apart(keys, folders):
        keys = [Key(**dict(key.settings), folder=str(folder)) for key, folder in zip(keys, folders, strict=True)]
    return keys


def _tell_apart(keys: Sequence[Key], folders: Sequence[Path]) -> bool:
    """Return True unless runs in different folders have keys that print alike, or are equal as 0 and 0.0 are."""
    return all(count_groups([column]) == count_groups([column, folders]) for column in (keys, [*map(str, keys)]))
