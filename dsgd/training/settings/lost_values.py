"""Warn if a component that is replaced as a whole takes chosen values with it, such as n or the partition."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from typing import Any

import networkx as nx

from dsgd.errors import cut, one_line
from dsgd.training.recipe.learning_rates import WARMUP_LENGTHS, Constant
from dsgd.training.settings.changed_run import is_whole_task, rate_and_warmup
from dsgd.training.settings.changed_topology import topology_mapping
from dsgd.training.settings.named_topology import DEFAULT
from dsgd.training.settings.parameters import as_mapping
from dsgd.training.settings.parts import PLAIN
from dsgd.training.settings.registry import name_of
from topologies.formats.files import is_file_name

DEFAULTS = {"n": DEFAULT.n, "topology.weights": DEFAULT.weights, "task.partition": "iid", "lr": Constant.lr}
NO_PARAMETERS = ("name", "graph", "sha256", "n", "weights", "lr")  # they name a component, or are among those four


def stated_values(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of the four values that settings state. It is `...` where an object or a file brings its own."""
    topology = as_mapping(settings.get("topology", {}), "graph")
    stated = {"n": settings.get("n") or topology.get("n"), "topology.weights": topology.get("weights")}
    graph = as_mapping(topology.get("graph")).get("name")
    if not isinstance(graph, PLAIN) or is_file_name(graph):
        stated["n"] = stated["n"] or ...
    if not isinstance(graph, (*PLAIN, nx.Graph)):
        stated["topology.weights"] = ...

    task = settings.get("task")
    if is_whole_task(task):
        stated["task.partition"] = ...
    elif isinstance(task, Mapping):
        stated["task.partition"] = as_mapping(task.get("partition")).get("name")

    schedule = settings.get("learning_rate", {})
    if isinstance(schedule, str | Mapping):
        stated["lr"] = settings.get("lr") or as_mapping(schedule).get("lr")
    else:
        stated["lr"] = schedule if isinstance(schedule, PLAIN) else ...
    return {key: value for key, value in stated.items() if value is not None}


def states_n(settings: Mapping[str, Any]) -> bool:
    """Return True if settings, which may have dotted keys, give n or a graph that brings its own."""
    graphs = [settings.get(key) for key in ("topology", "topology.graph", "topology.graph.name")]
    n = settings.get("topology.n", settings.get("n"))
    return any("n" in stated_values({"topology": graph, "n": n}) for graph in graphs)


def warn_of_overrides(content: Mapping[str, Any], overridden: Mapping[str, Any], run: Any) -> None:
    """Warn of the values in a file's `content` that `run`, which was read from `overridden`, has lost."""
    for key, value in _lost(stated_values(content), stated_values(overridden), run).items():
        remedy = f"add {key}={value}"
        if key == "task.partition":
            remedy += " and its parameters"
        sentence = f"{key}: an override has reset it from {value} to {DEFAULTS[key]}; {remedy} to keep it"
        warnings.warn(cut(one_line(sentence)), stacklevel=1)
    for key, old, new in _lost_parameters(content, overridden, run):
        sentence = f"{key}: an override has reset it from {old} to {new}; set it again to keep it"
        warnings.warn(cut(one_line(sentence)), stacklevel=1)


def _lost_parameters(
    content: Mapping[str, Any], overridden: Mapping[str, Any], run: Any
) -> Iterator[tuple[str, Any, Any]]:
    """Yield the file's other parameters that the replacing components have too, with the old value and the default."""
    stated = _leaves(overridden)
    # A parameter may be stated under another path, as a schedule's in the place of the graph.
    stated_names = {(path[0], path[-1]) for path in stated}
    for alternatives in (WARMUP_LENGTHS, ("milestones", "milestone_epochs")):
        names = {("learning_rate", name) for name in alternatives}
        if names & stated_names:
            stated_names |= names
    for path, old in _leaves(content).items():
        is_parameter = len(path) > 1 and path[-1] not in NO_PARAMETERS
        is_bare_number = isinstance(stated.get(path[:-1]), int | float)
        if not is_parameter or is_bare_number or (path[0], path[-1]) in stated_names:
            continue
        new = _leaves(run.describe()).get(path, old)
        if new != old:
            yield ".".join(path), old, new


def _leaves(value: Any, path: tuple[str, ...] = ()) -> dict[tuple[str, ...], Any]:
    if not isinstance(value, Mapping):
        return {path: value}
    leaves: dict[tuple[str, ...], Any] = {}
    for key, item in value.items():
        leaves |= _leaves(item, (*path, str(key)))
    return leaves


def _lost(old: Mapping[str, Any], stated: Mapping[str, Any], run: Any) -> dict[str, Any]:
    unstated = {key: value for key, value in old.items() if key not in stated and value not in (DEFAULTS[key], ...)}
    return {key: value for key, value in unstated.items() if _values_of(run).get(key) == DEFAULTS[key]}


def _values_of(run: Any) -> dict[str, Any]:
    topology = topology_mapping(run.topology)
    values = {"n": topology["n"], "task.partition": name_of(run.task.partition)}
    if "graph" in topology or topology["schedule"]["name"] == "explicit":
        values["topology.weights"] = topology.get("weights", DEFAULT.weights)
    return values | {"lr": rate_and_warmup(run.learning_rate).get("lr", ...)}
