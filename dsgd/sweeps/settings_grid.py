"""Create the runs of a sweep from an optional run and settings, in which lists are swept."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import product
from typing import Any

import numpy as np

from dsgd.analysis.keys import FULL_PATHS, RUN, Key, setting_name, settings_of
from dsgd.analysis.names import Named, check_functions_differ, labelled
from dsgd.backends.preflight import check_run
from dsgd.checks.graph_sizes import check_graph_sizes, has_default_n
from dsgd.errors import ConfigError, KnobError, bad_value
from dsgd.learning_task.task import Task
from dsgd.settings.parameters import without
from dsgd.settings.parts import plain, type_hints
from dsgd.settings.run_fields import LISTS
from dsgd.settings.user_objects import plain_containers
from dsgd.storage.run_count import check_run_count, length_of
from dsgd.storage.safe_yaml import flat
from dsgd.training.run import Run, check_call, derive, not_a_run


class SettingsGrid:
    """The runs that settings derive from an optional run. Lists, ranges and vectors are swept.

    Attributes:
        values: The labels of each swept setting.
        optional: The swept settings that the label None leaves out.
    """

    def __init__(self, run: Run | None, settings: Mapping[str, Any], optional: Collection[str] = ()) -> None:
        _check_count(settings, optional)
        self.run = run
        self.optional = optional
        self.settings = dict(settings)
        self._swept = {name: swept for name, given in settings.items() if (swept := _swept_values(name, given))}
        self.values = {name: [*swept] for name, swept in self._swept.items()}
        # By the identities of the task's settings, which are held so that no other object gets them.
        self._tasks: dict[Any, tuple[Task, dict[str, Any]]] = {}
        self._by_size: dict[tuple[int, bool], Run] = {}  # a run for each n so far, with and without the default

    def __call__(self, **labels: Any) -> Run:
        """Return the run with one label for each swept setting. A value that is no label is taken as it is."""
        settings = self.settings | {name: self._value(name, label) for name, label in labels.items()}
        settings = without(settings, *(name for name in self.optional if settings.get(name) is None))
        try:
            run = self._derive(settings)
        except ValueError as error:
            if remedy := self._remedy(settings):
                raise ConfigError(*f"{error}. {remedy}".splitlines()) from None
            raise
        check_run(run)
        self._by_size.setdefault((run.topology.n, has_default_n(run)), run)
        check_graph_sizes(self._by_size.values(), self.values)
        return run

    def runs(self) -> dict[Key, Run]:
        """Return a run for each combination of the swept values; the last setting changes fastest."""
        combinations = (dict(zip(self.values, labels, strict=True)) for labels in product(*self.values.values()))
        return {Key(**labels): self(**labels) for labels in combinations}

    def _value(self, name: str, label: Any) -> Any:
        try:
            return self._swept[name][label]
        except KeyError, TypeError:  # a mapping or an array has no hash
            return label

    def _derive(self, given: Mapping[str, Any]) -> Run:
        settings = dict(given)
        # The command line reads clip_norm=2 as 2.0, and a run's digest depends on that type.
        for name, hint in type_hints(Run).items():
            if hint in (int, float, float | None) and type(settings.get(name)) in (int, float, tuple):
                settings[name] = plain(hint, settings[name], name)
        # Runs with the same task share its examples, so a data function is called once.
        of_task = {name: value for name, value in settings.items() if name.partition(".")[0] == "task"}
        identities = frozenset((name, id(value)) for name, value in of_task.items())
        if identities in self._tasks:
            settings = without(settings, *of_task) | {"task": self._tasks[identities][0]}
        run = derive(self.run, settings)
        self._tasks.setdefault(identities, (run.task, of_task))
        return run

    def _remedy(self, settings: dict[str, Any]) -> str:
        """Return the other reading of a list or a mapping with which refused settings work; empty if there is none."""
        for name, given in self.settings.items():
            if name in self.values and "." in name and self._works(settings | {name: given}):
                return f"A list is swept; write [{given}] for a single value"
            if not isinstance(given, Mapping) or not given or given.keys() & {"name", "graph", "schedule", "train"}:
                continue
            if all(not isinstance(one, int | float) and self._works(settings | {name: one}) for one in given.values()):
                names = ", ".join(f"{label!r}: ..." for label in given)
                return f"A mapping is one component; to sweep named values, write {name}=dsgd.named({{{names}}})"
        return ""

    def _works(self, settings: Mapping[str, Any]) -> bool:
        try:
            self._derive(settings)
        except TypeError, ValueError:
            return False
        return True


class MethodsGrid:
    """The `SettingsGrid` of each of several named runs. The swept setting `run` has their names."""

    def __init__(self, runs: Mapping[str, Run], settings: Mapping[str, Any], optional: Collection[str] = ()) -> None:
        _check_count(settings, optional, len(runs))
        self.grids = {name: SettingsGrid(run, settings, optional) for name, run in runs.items()}
        self.values = {RUN: [*runs]} | next(iter(self.grids.values())).values

    def __call__(self, run: str, **labels: Any) -> Run:
        return self.grids[run](**labels)


def split_arguments(
    function: Callable[..., Any], first: Any, settings: Mapping[str, Any]
) -> tuple[Any, dict[str, Any]]:
    """Return the run or the runs that a call begins with, if any, and its settings. A dict of settings joins these."""
    if not isinstance(first, Run | Mapping | None):
        raise not_a_run(function.__name__, first)
    items = first.items() if isinstance(first, Mapping) else ()
    if items and all(isinstance(key, str) and not isinstance(value, Run | Exception) for key, value in items):
        first, settings = None, dict(items, **settings)
    check_call(function, settings)
    return first, dict(settings)


def runs_by_name(function: str, runs: Named[Any]) -> dict[str, Run]:
    """Return the runs of `dsgd.named` by their names."""
    by_name = labelled(runs)
    for name, run in by_name.items():
        if not isinstance(run, Run):
            raise TypeError(f"{function}() got a {type(run).__name__} for {name} in place of a Run")
    return by_name


def runs_of(runs: Run | Mapping[Any, Run] | None, settings: Mapping[str, Any]) -> dict[Key, Run]:
    """Return the grid of the settings for no run, for one, or for each of several, whose keys it extends."""
    if not isinstance(runs, Mapping):
        return SettingsGrid(runs, settings).runs()
    if not settings:
        return dict(runs)
    _check_count(settings, runs=len(runs))
    derived: dict[Key, Run] = {}
    sources: dict[tuple[Key, str], tuple[Key, Run]] = {}
    for label, base in runs.items():
        old = label if isinstance(label, Key) else Key(run=label)
        if not isinstance(base, Run):
            raise KnobError("runs", f"got a {type(base).__name__} for {old}; expected a Run for the settings to change")
        names = {name: _name_in(old, name) for name in settings}
        replaced = [name for name in settings if names[name] in settings_of(old)]
        # A key must not keep the old value of a setting that has a single new one.
        single = {name: [settings[name]] for name in replaced if not _swept_values(name, settings[name])}
        for new, run in SettingsGrid(base, {**settings, **single}).runs().items():
            labels = {names[name]: value for name, value in new.settings}
            # A tuned value is shown beside the key, and another spelling, such as learning_rate, may have changed it.
            shown = dict(old.shown)
            for name in shown.keys() - {*old.keys(), *labels}:
                if (value := _recorded_value(run, name)) != _recorded_value(base, name):
                    shown[name] = value
            key = Key(**dict(old.settings) | labels).shown_as(Key(**shown | labels))
            key = key.followed_by(without(dict(old.following), *labels))
            if derived.setdefault(key, run) != run:
                wanted = "runs that differ in nothing else: select one value of it first"
                raise KnobError(replaced[0], f"got several different runs for {key}; expected {wanted}")
            other_key, other_base = sources.setdefault((new, repr(run)), (key, base))
            if (
                other_key != key and other_base != base and derived[other_key] == run
            ):  # a mean would count one run twice
                got = f"the same run for {other_key} and {key}"
                raise KnobError("runs", f"got {got}; expected settings that leave the runs different")
    return derived


def _recorded_value(run: Run, name: str) -> Any:
    return flat(run.describe()).get(FULL_PATHS.get(name, name))


def _name_in(key: Key, name: str) -> str:
    """Return the key's spelling of a setting. The run's seed is not that of a graph, and a schedule is no rate."""
    has_spellings = "." in name or (name in FULL_PATHS and name != "learning_rate")
    spelling = setting_name([key], name) if has_spellings else name
    return name if spelling == "learning_rate" else spelling


def _check_count(settings: Mapping[str, Any], searched: Collection[str] = (), runs: int = 1) -> None:
    """Raise ConfigError for too many runs. An arm of a tuning may have only one of the `searched` settings."""
    lengths = {RUN: runs}
    for name, given in settings.items():
        if (values := _listed_values(name, given)) is not None:
            lengths[name] = length_of(values)
    by_length = sorted(lengths.keys() & {*searched}, key=lengths.__getitem__)
    check_run_count(without(lengths, *by_length[:-1]))


def _listed_values(name: str, given: Any) -> Sequence[Any] | None:
    """Return the values of a swept setting; None for a single value."""
    if isinstance(given, Named | range):  # a copy would lose the names, or take long
        return given
    given = plain_containers(given)
    if not (isinstance(given, list) or (isinstance(given, np.ndarray) and given.ndim == 1)):
        return None
    values = [one.item() if isinstance(one, np.generic) else one for one in given]
    if name in (*LISTS, "local_parameters") and not any(isinstance(one, list | tuple) for one in values):
        # Runs that differ only in their metrics are one run, and a single item has only one reading.
        if name == "metrics" or len(values) < 2:
            return None
        raise bad_value(name, given, "a list of lists: [[a, b]] gives every run both, and [[a], [b]] sweeps them")
    return values


def _swept_values(name: str, given: Any) -> dict[Any, Any]:
    """Return the values of a swept setting by their labels; empty for a single value."""
    values = _listed_values(name, given)
    if values is None:
        return {}
    check_functions_differ(name, values)
    swept = labelled(values)
    if not values or len(swept) < len(values):
        raise bad_value(name, given, "one or more values, each once")
    return swept
