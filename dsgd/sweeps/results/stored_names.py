"""Give loaded runs the names and the order that their sweep had in Python, from the keys in the folder's index.

Several calls can fill one folder, so a name replaces a recorded setting only if no mean then mixes unlike runs.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass
from itertools import chain
from pathlib import Path
from typing import Any

from dsgd.analysis.arms import RATES, SEED
from dsgd.analysis.keys import (
    FULL_PATHS,
    RUN,
    Key,
    count_groups,
    group_alike,
    hashable,
    setting_name,
    settings_of,
)
from dsgd.reports.code_labels import SHORT, version_labels
from dsgd.reports.part_names import heading, is_opaque, without_digests
from dsgd.reports.settings import as_typed
from dsgd.result_columns import number_in
from dsgd.storage.run_index import Entry
from dsgd.sweeps.results.run_store import EQUIVALENCE, StoredRun, read_requests

Columns = dict[str, list[Any]]  # settings with a value for each run

EARLIER = re.compile(r"\bearlier(?: \d+)?")  # a version of edited code
COMPONENT_NAME = re.compile(r"[a-z0-9_]+\(")  # as a sweep calls it: sam(rho=0.1), where its class prints Sam(...)
REPR = re.compile(r"\n|<(function|class) | object>|Graph .*with \d+ nodes and \d+ edges$")


def is_from_python(run: StoredRun) -> bool:
    """Return True for a run that `dsgd.sweep`, `dsgd.tune` or an equivalence has put into the index."""
    is_call = run.request.order > 0 and not run.request.command
    return is_call and not (run.path.parent.parent / "study.json").is_file()


def in_swept_order(runs: Sequence[StoredRun]) -> list[StoredRun]:
    """Sort runs as the calls have listed their values. A later call adds values, and reorders those that it lists."""
    requests = {id(run.request): run.request for run in runs}.values()
    # The seeds of several calls stand together.
    ignored = {SEED: None} if len(requests) > 1 else {}

    def arm_of(entry: Entry) -> str:
        return repr(sorted((entry.key | ignored).items())) if entry.key else entry.name

    places = {arm: place for place, arm in enumerate(dict.fromkeys(arm_of(run.entry) for run in runs))}
    for request in sorted(requests, key=lambda request: request.order):
        listed = [arm for arm in dict.fromkeys(map(arm_of, request.entries)) if arm in places]
        places.update(zip(listed, sorted(places[arm] for arm in listed), strict=True))
    return sorted(runs, key=lambda run: places[arm_of(run.entry)])


@dataclass(frozen=True)
class _Recorded:
    """The settings in which the runs' folders differ."""

    columns: Columns  # without digests
    shown: Columns  # as the keys show them before they get names
    has_objects: bool  # some setting is a digest, or the entries of a matrix


@dataclass(frozen=True)
class _Swept:
    """The settings that calls have swept."""

    columns: Columns
    names: list[str]  # the settings that say more than the recorded ones
    preferred: set[str]  # the settings whose names take precedence over recorded values

    @property
    def preferred_names(self) -> set[str]:
        return self.preferred & {*self.names}


def named_keys(keys: Sequence[Key], runs: Sequence[StoredRun]) -> list[Key]:
    """Return the keys of the runs' recorded settings with the names of their sweeps, and without digests."""
    if not keys:
        return []
    recorded = _recorded_settings(keys, runs)
    preferred = {*chain.from_iterable(run.request.named for run in runs)}
    swept = _swept(keys, runs, recorded.columns, preferred)
    keys, swept = _without_ambiguous_names(keys, swept)
    is_readable = not recorded.has_objects and recorded.columns == recorded.shown
    if is_readable and not swept.names:
        return [*keys]

    settings, beside = recorded.columns, Columns()
    if swept.names:
        settings, beside = _with_recorded(swept.columns, recorded.columns, keys, runs)
    following = _following_settings(keys, settings, recorded, swept)
    renames = count_groups(settings.values()) == len(keys)
    named = []
    for i, old in enumerate(keys):
        key = Key(**_row(settings, i)) if renames else old
        key = key.shown_as(Key(**_row(settings | beside, i))).followed_by(_row(following, i))
        key = key.joining({part: dict(replaced) for part, replaced in old.joined if part in settings})
        typed = dict(old.typed) | {name: swept.columns[name][i] for name in swept.names}
        named.append(key._with_paths(old.paths, typed.items()))
    return _with_aliases(named, keys, swept)


def with_tuned_values(keys: Sequence[Key], runs: Sequence[StoredRun]) -> list[Key]:
    """Show the values that tunings have chosen as their sweeps did, in place of these settings' recorded columns."""
    tuned = [run.request.tuned.get(run.entry.label, {}) for run in runs]
    if not any(tuned):
        return [*keys]
    shown, following = _columns([dict(key.shown) for key in keys]), _columns([dict(key.following) for key in keys])
    paths, values, replaced = dict(keys[0].paths), Columns(), Columns()
    for name in dict.fromkeys(chain.from_iterable(tuned)):
        setting = next((own for own, path in paths.items() if path == FULL_PATHS.get(name, name)), name)
        values[name] = []
        for key, own in zip(keys, tuned, strict=True):
            is_recorded = name in RATES or not own  # a run of a plain sweep has only what it has recorded
            values[name].append(settings_of(key).get(setting) if is_recorded else hashable(own.get(name)))
        if setting in shown:
            replaced[setting] = shown.pop(setting)

    arms = [column for name, column in shown.items() if name != SEED and name not in following]
    for name, column in values.items():
        following.pop(name, None)
        if _decide(arms, column):
            following[name] = column
    # A recorded column stays if a mean would mix unlike runs without it.
    kept = {name: column for name, column in replaced.items() if not _decide([*arms, *values.values()], column)}
    shown |= values | kept
    # A tuned value may have the short name of a recorded setting, which tables would not show.
    recorded = [(name, path) for name, path in paths.items() if name in RATES or name not in values]
    keys = [key._with_paths(recorded, key.typed) if recorded else key for key in keys]
    return [key.shown_as(Key(**_row(shown, i))).followed_by(_row(following, i)) for i, key in enumerate(keys)]


def versions_in(paths: Iterable[Path]) -> dict[str, str]:
    """Return the `version_labels` of the runs' folder; none for several folders, whose requests have no order."""
    folders = {path.resolve().parent.parent for path in paths}
    requests = read_requests(folders.pop())[0] if len(folders) == 1 else []
    return version_labels([one.config | {"classes": one.classes} for one in request.entries] for request in requests)


def class_versions(runs: Sequence[StoredRun]) -> list[dict[str, str | None]]:
    """Return a setting `code` for each run, such as `Ours (earlier)`, if they have several versions of one class."""
    found = {pair for run in runs for pair in run.entry.classes.items()}
    edited = {name for name, count in Counter(name for name, _ in found).items() if count > 1}
    versions = versions_in(run.path for run in runs) if edited else {}
    labels = {(name, one): f"{name} ({versions[one[:SHORT]]})" for name, one in found if one[:SHORT] in versions}
    texts = [", ".join(labels[pair] for pair in run.entry.classes.items() if pair in labels) for run in runs]
    return [{"code": text or None} if any(texts) else {} for text in texts]


def _recorded_settings(keys: Sequence[Key], runs: Sequence[StoredRun]) -> _Recorded:
    paths = dict(keys[0].paths)
    has_code = any(path.endswith(("sha256", "plugins")) for path in paths.values())
    versions = versions_in(run.path for run in runs) if has_code else {}
    shown = _columns([dict(key.shown) for key in keys])
    columns = {}
    for name, values in shown.items():
        path = paths.get(name, name)
        columns[heading(name, path)] = without_digests(path, values, versions)
    return _Recorded(columns, shown, has_objects=any(map(is_opaque, paths.values())))


def _without_ambiguous_names(keys: Sequence[Key], swept: _Swept) -> tuple[Sequence[Key], _Swept]:
    """Drop each swept setting that has an ambiguous name. The keys keep its other names as keywords that select."""
    columns, names = dict(swept.columns), [*swept.names]
    for name in swept.names:
        if name in swept.preferred:
            continue
        setting = setting_name(keys, name)
        recorded_values = [dict(key.shown + key.settings).get(setting) for key in keys]
        ambiguous = _ambiguous(columns[name], recorded_values)
        if not ambiguous:
            continue
        names.remove(name)
        keys = [*keys]
        for i, value in enumerate(columns.pop(name)):
            if value not in ambiguous:
                keys[i] = keys[i]._with(_keywords=(*keys[i]._keywords, (setting, value)))
    return keys, _Swept(columns, names, swept.preferred)


def _following_settings(keys: Sequence[Key], settings: Columns, recorded: _Recorded, swept: _Swept) -> Columns:
    """Return the settings that follow from the `settings` that tell the runs apart."""
    following = _columns([dict(key.following) for key in keys])
    if swept.names:
        for setting, values in [*following.items()]:
            if setting in swept.columns or values in swept.columns.values():
                del following[setting]
    for setting, values in recorded.columns.items():
        if setting in settings:
            continue
        may_be_object = setting in ("graph", "model") or setting not in recorded.shown
        if recorded.has_objects and may_be_object:
            # `--rows graph` shows the names too.
            alike = (swept.columns[name] for name in swept.names if group_alike(swept.columns[name], values))
            following[setting] = next(alike, values)
        elif values in swept.columns.values():
            following.pop(setting, None)
        else:
            following[setting] = values
    return following


def _with_aliases(named: Sequence[Key], old_keys: Sequence[Key], swept: _Swept) -> list[Key]:
    """Return the named keys, each with its old key as an alias that still selects the run."""
    taken: set[tuple[str, Any]] = set()
    for name in swept.preferred_names:
        taken.update((name, value) for value in swept.columns[name])
    keys = []
    for key, old in zip(named, old_keys, strict=True):
        # In `model=named(mlp=..., wide=...)`, "mlp" must not select both.
        alias = old._with(
            settings=tuple(pair for pair in old.settings if pair not in taken or pair in key.shown),
            shown=tuple(pair for pair in old.shown if pair not in taken or pair in key.shown),
        )
        keys.append(key._with(_alias=alias, _is_named=bool(swept.preferred_names)))
    return keys


def _ambiguous(names: Sequence[Any], recorded: Sequence[Any]) -> set[Any]:
    """Return the names that stand for other runs than the recorded value with the same spelling does."""
    differing = {one for pair in zip(names, recorded, strict=True) if pair[0] != pair[1] for one in pair}
    return differing & {*names} & {*recorded} - {None}


def _swept(keys: Sequence[Key], runs: Sequence[StoredRun], recorded: Columns, preferred: set[str]) -> _Swept:
    """Return the settings that calls have swept."""
    arms = [tuple(pair for pair in key.settings if not pair[0].endswith(SEED)) for key in keys]
    calls = _calls(runs)
    objects = {path.partition(".")[0] for _, path in keys[0].paths if is_opaque(path)}
    swept, names = {}, []
    for name, values in _columns([*map(_indexed_key, runs)]).items():
        setting = setting_name(keys, name)
        known = recorded.get(setting) or [settings_of(key).get(setting) for key in keys]
        texts = [(value, key) for value, key in zip(values, keys, strict=True) if isinstance(value, str)]
        if len({*known}) > 1 and all((setting, text) in key.settings + key.shown for text, key in texts):
            swept[name] = known
            continue
        parts = [repr(run.entry.config.get(name)) for run in runs]
        is_part = name in preferred | objects and name in runs[0].entry.config and _decide([parts, calls], values)
        values = _latest_names(values, parts if is_part else arms, calls)
        values = _with_one_meaning(values, setting, recorded, calls)
        if name not in preferred and len({*values} - {None}) < 2 and (not texts or len({*known}) < 2):
            continue
        values = [other if value is None else value for value, other in zip(values, known, strict=True)]
        # A name that differs within an arm stands for the seed, over which tables average.
        if _decide([arms], _names_of_equal_runs(keys, values)):
            swept[name] = values
            names.append(name)
    return _Swept(swept, names, preferred)


def _names_of_equal_runs(keys: Sequence[Key], names: Sequence[Any]) -> list[frozenset[Any]]:
    """Return for each run the names of all runs with its recorded settings."""
    by_key = defaultdict(set)
    for key, name in zip(keys, names, strict=True):
        by_key[key].add(name)
    return [frozenset(by_key[key]) for key in keys]


def _calls(runs: Sequence[StoredRun]) -> list[int]:
    """Return the number of each run's call, from 1 for the earliest."""
    requests = dict.fromkeys(id(run.request) for run in sorted(runs, key=lambda run: run.request.order))
    numbers = {request: number for number, request in enumerate(requests, 1)}
    return [numbers[id(run.request)] for run in runs]


def _with_one_meaning(names: Sequence[Any], setting: str, recorded: Columns, calls: Sequence[int]) -> list[Any]:
    """Return one setting's names. An earlier call's `a` for another value is `a (call 1)`, or `a (earlier)`."""
    columns = [
        values
        for other, values in recorded.items()
        if other == setting or (other not in (SEED, "state", "n", *RATES) and not _decide([calls], values))
        if _decide([names, calls], values)
    ]
    meanings: dict[str, dict[tuple[Any, ...], str]] = defaultdict(dict)
    distinct = [*names]
    for i in sorted(range(len(names)), key=lambda i: -calls[i]):
        if isinstance(name := names[i], str):
            meaning = tuple(values[i] for values in columns)
            labels = [
                name,
                *(f"{name} ({word})" for word in EARLIER.findall(repr(meaning))),
                f"{name} (call {calls[i]})",
            ]
            label = next((label for label in labels if label not in meanings[name].values()), labels[-1])
            distinct[i] = meanings[name].setdefault(meaning, label)
    return distinct


def _indexed_key(run: StoredRun) -> dict[str, Any]:
    """Return the values of a run's key that can serve as names."""
    if not is_from_python(run):
        return {}
    if run.entry.key == {"label": run.entry.label}:  # of a dict of runs
        return {RUN: run.entry.label}
    key = {name: hashable(value) for name, value in run.entry.key.items() if not isinstance(value, dict)}
    if (run.path.parent.parent / EQUIVALENCE).is_file():
        key.pop("batch", None)
    return {name: value for name, value in key.items() if name in run.request.named or not _is_repr(as_typed(value))}


def _is_repr(text: str) -> bool:
    """Return True for a function, graph, module or component as it prints, which an index may have for its name."""
    if "(" not in text or COMPONENT_NAME.match(text):
        return bool(REPR.search(text))
    from dsgd.settings.registry import PARTS  # it loads networkx and scipy

    # A component prints all its fields, unlike the name of `partial(torch.optim.AdamW, weight_decay=0)`.
    kinds = [kind for kind in PARTS if text.startswith(f"{kind.__qualname__}(")]
    printed = ([field.name for field in fields(kind) if field.repr] if is_dataclass(kind) else [] for kind in kinds)
    is_component = any(all(f"{name}=" in text for name in names) for names in printed)
    return is_component or bool(REPR.search(text))


def _latest_names(values: Sequence[Any], arms: Sequence[Hashable], calls: Sequence[int]) -> list[Any]:
    """Return one setting's names after renaming: a later call's name for a value holds for earlier runs too."""
    by_call = defaultdict(list)
    for i in sorted(range(len(calls)), key=lambda i: -calls[i]):
        if values[i] is not None:
            by_call[calls[i]].append(i)
    latest = [*values]
    by_arm: dict[Hashable, Any] = {}
    for call in by_call.values():
        renamed = {values[i]: by_arm[arms[i]] for i in call if arms[i] in by_arm and isinstance(values[i], str)}
        for i in call:
            is_taken = values[i] in renamed.values()
            latest[i] = renamed.get(values[i], f"{values[i]} (call {calls[i]})" if is_taken else values[i])
            by_arm.setdefault(arms[i], latest[i])
    return [by_arm.get(arm) if name is None else name for name, arm in zip(latest, arms, strict=True)]


def _with_recorded(
    swept: Columns, recorded: Columns, keys: Sequence[Key], runs: Sequence[StoredRun]
) -> tuple[Columns, Columns]:
    """Return the settings that tell the runs apart, and the numbers that follow from them, such as n or a tuned lr.

    A recorded setting stays, unless it follows from swept settings and a single call shows that it does.
    """
    settings, beside = dict(swept), {}
    calls = _calls(runs)
    arm = {name: values for name, values in swept.items() if name != SEED}
    spelled = {name: setting_name(keys, name) for name in arm}
    arms_by_call = Counter(call for call, *_ in {*zip(calls, *arm.values(), strict=True)})
    is_one_grid = max(arms_by_call.values()) == count_groups(arm.values())
    for name, values in recorded.items():
        deciding = [spelled[one] for one in arm if _decide([arm[one]], values)]
        follows = name in deciding or (deciding and not _decide([calls], values))
        follows = follows or (is_one_grid and _decide(arm.values(), values))
        if name in (SEED, "state"):
            settings[name] = values
        elif not follows:
            settings[f"recorded {name}" if name in swept else name] = values
        elif name not in swept and values not in arm.values() and None not in map(number_in, values):
            beside[name] = values
    return settings, {name: beside[name] for name in sorted(beside, key=lambda name: name != "n")}


def _columns(rows: Sequence[Mapping[str, Any]]) -> Columns:
    names = dict.fromkeys(name for row in rows for name in row)
    return {name: [row.get(name) for row in rows] for name in names}


def _row(columns: Columns, run: int) -> dict[str, Any]:
    return {name: values[run] for name, values in columns.items()}


def _decide(columns: Iterable[Sequence[Any]], values: Sequence[Any]) -> bool:
    """Return True if runs that agree in the columns agree in the values too."""
    return count_groups([*columns, values]) == count_groups(columns)
