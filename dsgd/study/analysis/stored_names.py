"""Give loaded runs the names and the order that their sweep had in Python, from the keys in the folder's index.

Several calls can fill one folder, so a name replaces a recorded setting only if no mean then mixes unlike runs.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from dsgd.quantities import number_in
from dsgd.reports.part_names import is_opaque, without_digests
from dsgd.reports.settings import as_typed
from dsgd.storage.run_index import Entry
from dsgd.study.analysis.arms import SEED
from dsgd.study.analysis.keys import Key, hashable, setting_name, settings_of
from dsgd.study.run_store import EQUIVALENCE, StoredRun

Columns = dict[str, list[Any]]  # settings with a value for each run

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


def named_keys(keys: Sequence[Key], runs: Sequence[StoredRun]) -> list[Key]:
    """Return the keys of the runs' recorded settings with the names of their sweeps, and without digests."""
    if not keys:
        return []
    paths = dict(keys[0].paths)
    released = _columns([dict(key.shown) for key in keys])
    recorded = {name: without_digests(paths.get(name, name), values) for name, values in released.items()}
    has_objects = any(map(is_opaque, paths.values()))
    swept, names = _swept(keys, runs, recorded)
    if not names and not has_objects and recorded == released:
        return [*keys]

    settings, beside = recorded, Columns()
    following = _columns([dict(key.following) for key in keys])
    if names:
        settings, beside = _with_recorded(swept, recorded, runs)
        following = {name: one for name, one in following.items() if name not in swept and one not in swept.values()}
    for setting in (name for name in recorded if name not in settings):
        following[setting] = recorded[setting]
        if has_objects and setting in ("graph", "model"):  # `--rows graph` shows the names too
            alike = (swept[name] for name in names if _group_alike(swept[name], recorded[setting]))
            following[setting] = next(alike, recorded[setting])
        elif recorded[setting] in swept.values():
            del following[setting]

    # Programs unpack loaded keys, so readable settings stay unless a name takes the place of their values.
    renames = has_objects or any(setting_name(keys, name) in recorded for name in names)
    renames = renames and _count(settings.values()) == len(keys)
    taken = {(name, value) for name in names for value in swept[name]}
    named = []
    for i, old in enumerate(keys):
        key = Key(**_row(settings, i))
        # In `model=named(mlp=..., wide=...)`, "mlp" must not select both.
        alias = Key(**dict(pair for pair in old.settings if pair not in taken or pair in key.settings))
        if not renames:
            key, alias = old, key
        alias = alias.shown_as(Key(**dict(pair for pair in old.shown if pair not in taken or pair in key.settings)))
        alias = alias.followed_by(dict(old.following)).joining({part: dict(own) for part, own in old.joined})
        key = key.shown_as(Key(**_row(settings | beside, i))).followed_by(_row(following, i))
        key = key.joining({part: dict(own) for part, own in old.joined if part in settings})
        typed = dict(old.typed) | {name: swept[name][i] for name in names}
        named.append(key._with_paths(old.paths, typed.items())._with_alias(alias._with_paths(old.paths)))
    return named


def _swept(keys: Sequence[Key], runs: Sequence[StoredRun], recorded: Columns) -> tuple[Columns, list[str]]:
    """Return the settings that calls have swept, and those of them that say more than the recorded settings."""
    arms = [repr([pair for pair in key.settings if not pair[0].endswith(SEED)]) for key in keys]
    swept, names = {}, []
    for name, values in _columns([*map(_indexed_key, runs)]).items():
        setting = setting_name(keys, name)
        known = recorded.get(setting) or [settings_of(key).get(setting) for key in keys]
        texts = [(value, key) for value, key in zip(values, keys, strict=True) if isinstance(value, str)]
        if len({*known}) > 1 and all((setting, text) in key.settings + key.shown for text, key in texts):
            swept[name] = known
            continue
        values = _latest_names(values, arms, runs)
        if len({*values} - {None}) < 2 and (not texts or len({*known}) < 2):
            continue
        values = [other if value is None else value for value, other in zip(values, known, strict=True)]
        if _decide([arms], values):  # otherwise it stands for the seed, over which tables average
            swept[name] = values
            names.append(name)
    return swept, names


def _indexed_key(run: StoredRun) -> dict[str, Any]:
    """Return the values of a run's key that can serve as names."""
    if not is_from_python(run) or run.entry.key == {"label": run.entry.label}:
        return {}
    key = {name: hashable(value) for name, value in run.entry.key.items() if not isinstance(value, dict)}
    if (run.path.parent.parent / EQUIVALENCE).is_file():
        key.pop("batch", None)
    return {name: value for name, value in key.items() if not _is_repr(as_typed(value))}


def _is_repr(text: str) -> bool:
    """Return True for a function, graph, module or component as it prints, which dsgd 0.5 has stored for its name."""
    from dsgd.training.settings.registry import PARTS  # it loads networkx and scipy

    is_component = "(" in text and any(text.startswith(f"{kind.__qualname__}(") for kind in PARTS)
    return is_component or bool(REPR.search(text))


def _latest_names(values: Sequence[Any], arms: Sequence[str], runs: Sequence[StoredRun]) -> list[Any]:
    """Return one setting's names after renaming: a later call's name for a value holds for earlier seeds too."""
    calls = defaultdict(list)
    for i in sorted(range(len(runs)), key=lambda i: -runs[i].request.order):
        if values[i] is not None:
            calls[id(runs[i].request)].append(i)
    latest = [*values]
    by_arm: dict[str, Any] = {}
    for call in calls.values():
        renamed = {values[i]: by_arm[arms[i]] for i in call if arms[i] in by_arm and isinstance(values[i], str)}
        for i in call:
            latest[i] = renamed.get(values[i], values[i])
            by_arm.setdefault(arms[i], latest[i])
    return [by_arm.get(arm) if name is None else name for name, arm in zip(latest, arms, strict=True)]


def _with_recorded(swept: Columns, recorded: Columns, runs: Sequence[StoredRun]) -> tuple[Columns, Columns]:
    """Return the settings that tell the runs apart, and the numbers that follow from them, such as n or a tuned lr."""
    settings, beside = dict(swept), {}
    calls = [id(run.request) for run in runs]
    in_calls = [name for name in swept if all(name in run.entry.key for run in runs) or None not in swept[name]]
    arm = [swept[name] for name in in_calls if name != SEED]
    for name, values in recorded.items():
        if name != SEED and values in swept.values():
            continue
        if name in (SEED, "state"):
            settings[name] = values
        elif _decide(arm, values):
            if name not in swept and all(number_in(value) is not None for value in values):
                beside[name] = values
        # A factory may draw a graph for each seed. What differs only between calls is no such draw.
        elif _decide([*arm, calls], values) or not _decide(swept.values(), values):
            settings[f"recorded {name}" if name in swept else name] = values
    return settings, {name: beside[name] for name in sorted(beside, key=lambda name: name != "n")}


def _columns(rows: Sequence[Mapping[str, Any]]) -> Columns:
    names = dict.fromkeys(name for row in rows for name in row)
    return {name: [row.get(name) for row in rows] for name in names}


def _row(columns: Columns, run: int) -> dict[str, Any]:
    return {name: values[run] for name, values in columns.items()}


def _count(columns: Iterable[Sequence[Any]]) -> int:
    return len({*zip(*columns, strict=True)}) or 1


def _decide(columns: Iterable[Sequence[Any]], values: Sequence[Any]) -> bool:
    """Return True if runs that agree in the columns agree in the values too."""
    return _count([*columns, values]) == _count(columns)


def _group_alike(first: Sequence[Any], second: Sequence[Any]) -> bool:
    return _decide([first], second) and _decide([second], first)
