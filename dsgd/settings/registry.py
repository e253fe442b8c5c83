"""The registry of parts: models, gradients, metrics and others, by the names that configurations use."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, MutableMapping
from dataclasses import dataclass, fields, is_dataclass
from typing import Any, get_type_hints

from dsgd.algorithms import ALGORITHMS, Algorithm
from dsgd.data import AUGMENTATIONS, PARTITIONS, Augmentation, DataSource, Partition
from dsgd.errors import InputError
from dsgd.gossip.aggregation import AGGREGATIONS, Aggregation
from dsgd.gossip.attacks import ATTACKS, Attack
from dsgd.gossip.compression import COMPRESSORS, Compressor
from dsgd.gossip.links import LINKS, Links
from dsgd.gossip.strategies import GOSSIPS, Gossip
from dsgd.gradients import GRADIENTS, SOURCES, Gradient, Source
from dsgd.learning_task.losses import LOSSES, Loss
from dsgd.learning_task.pretraining import PRETRAININGS, Pretraining
from dsgd.learning_task.task import TASKS
from dsgd.metrics import METRICS, Metric
from dsgd.models import MODELS, Model
from dsgd.optim.learning_rates import LEARNING_RATES, LearningRate
from dsgd.optim.optimizers import OPTIMIZERS, Optimizer
from topologies import GRAPHS, NETWORKS, SCHEDULES, WEIGHTS, NetworkProfile, Schedule

OURS = ("dsgd", "topologies")


@dataclass(frozen=True)
class Kind:
    """One kind of parts.

    `hint` is the type that fields of this kind have, and `members` are the attributes that each part needs: a graph and
    a weight rule are functions, and have neither. `plural` is the name of the table. No plug-in may take a
    `reserved` name: the kind's default, or a part that dsgd itself chooses by its name.
    """

    table: MutableMapping[str, Any]
    hint: Any = None
    members: tuple[str, ...] = ()
    plural: str = ""
    reserved: tuple[str, ...] = ()


KINDS: dict[str, Kind] = {
    "graph": Kind(GRAPHS, reserved=("ring", "complete")),
    "weights": Kind(WEIGHTS, plural="weights", reserved=("auto", "metropolis_hastings", "uniform")),
    "schedule": Kind(SCHEDULES, Schedule, ("__call__", "n", "period"), reserved=("static",)),
    "gradient": Kind(GRADIENTS, Gradient, ("init", "estimate"), reserved=("plain",)),
    "source": Kind(SOURCES, Source, ("gaussian",), reserved=("replicas",)),
    "algorithm": Kind(ALGORITHMS, Algorithm, ("init", "advance"), reserved=("consensus", "centralized")),
    "gossip": Kind(GOSSIPS, Gossip, ("plan",), reserved=("once",)),
    "compressor": Kind(COMPRESSORS, Compressor, ("compress",)),
    "links": Kind(LINKS, Links, ("present", "working"), "links", reserved=("reliable",)),
    "attack": Kind(ATTACKS, Attack, ("attackers",), reserved=("none",)),
    "aggregation": Kind(AGGREGATIONS, Aggregation, ("combine",), reserved=("weighted_mean",)),
    "network": Kind(NETWORKS, NetworkProfile, ("speeds",)),
    "model": Kind(MODELS, Model, ("build", "smooth"), reserved=("mlp",)),
    "loss": Kind(LOSSES, Loss, ("__call__",), "losses", reserved=("of_task",)),
    "task": Kind(TASKS, DataSource, ("load",), reserved=("digits",)),
    "partition": Kind(PARTITIONS, Partition, ("shards",), reserved=("iid",)),
    "augmentation": Kind(AUGMENTATIONS, Augmentation, ("apply",)),
    "optimizer": Kind(OPTIMIZERS, Optimizer, ("init", "update"), reserved=("sgd",)),
    "learning_rate": Kind(LEARNING_RATES, LearningRate, ("at",), reserved=("constant",)),
    "pretraining": Kind(PRETRAININGS, Pretraining, ("start",), reserved=("scratch",)),
    "metric": Kind(METRICS, Metric, ("__call__", "every"), reserved=("consensus", "accuracy", "running_loss")),
}

PARTS: dict[type, str] = {
    part: name for kind in KINDS.values() for name, part in kind.table.items() if isinstance(part, type)
}


TABLES: dict[Any, Mapping[str, Any]] = {kind.hint: kind.table for kind in KINDS.values() if kind.hint is not None}


def name_of(part: object) -> str:
    """Return the name of a part, or of its class, in a configuration. An unregistered part has its class's name."""
    kind = part if isinstance(part, type) else type(part)
    return PARTS.get(kind, kind.__name__)


def register[Part: Callable[..., Any]](kind: str, name: str) -> Callable[[Part], Part]:
    """Register a custom component under a name that settings and configuration files can use.

    A graph is a function `(n, *, ...)` that returns a networkx graph. A weight rule is a function from such a graph to
    a sparse matrix. Every other component is a frozen dataclass whose fields are its parameters. Registering a
    component again replaces its earlier version. A component may take the name of a built-in one and then replaces it,
    unless dsgd reserves that name, as it does each kind's default.

    Args:
        kind: graph, weights, schedule, gradient, source, algorithm, gossip, compressor, links, attack, aggregation,
            network, model, loss, task, partition, augmentation, optimizer, learning_rate, pretraining or metric.
        name: The new name: letters, digits and underscores.

    Returns:
        A decorator that registers a class or function, and returns it unchanged.

    Raises:
        ValueError: The name is reserved by dsgd or belongs to a component from another file, or the component lacks a
            method that its kind needs.

    >>> import networkx as nx
    >>> import dsgd
    >>> @dsgd.register("graph", "wheel")
    ... def wheel(n):
    ...     return nx.wheel_graph(n)
    >>> dsgd.Run(topology="wheel", n=9).n
    9
    """
    if kind not in KINDS:
        raise InputError(f"kind: got {kind!r}; expected one of {', '.join(KINDS)}")
    if not (isinstance(name, str) and name.isidentifier()):
        raise InputError(f"name: got {name!r} for a {kind}; expected letters, digits and _, the first no digit")

    def registered(part: Part) -> Part:
        _check_name(kind, name, part)
        _check_part(kind, name, part)
        if replaced := KINDS[kind].table.get(name):
            PARTS.pop(replaced, None)
        KINDS[kind].table[name] = part
        if isinstance(part, type):
            PARTS[part] = name
        return part

    return registered


def _check_name(kind: str, name: str, part: Any) -> None:
    """Raise ValueError if the name belongs to another part, not to an earlier version of this one."""
    there = KINDS[kind].table.get(name)
    if name in KINDS[kind].reserved:
        raise InputError(f"name: got {name!r}, a {kind} of dsgd's own; expected another")
    if there and there.__module__.partition(".")[0] not in OURS and there.__module__ != part.__module__:
        raise InputError(
            f"name: got {name!r} for a {kind} in {there.__module__} and in {part.__module__}; expected one for each"
        )


def _check_part(kind: str, name: str, part: Any) -> None:
    """Raise ValueError if the part lacks what its kind needs."""
    members = KINDS[kind].members
    if not members:
        if isinstance(part, type) or not callable(part):
            raise InputError(f"{kind} {name}: got {part!r}; expected a function")
        return
    if not (isinstance(part, type) and is_dataclass(part) and _frozen(part)):
        also = ", or a function under @dsgd.models.from_torch" if kind == "model" else ""
        raise InputError(f"{kind} {name}: got {part!r}; expected a class under @dataclass(frozen=True){also}")
    if lacking := [member for member in members if member not in _members(part)]:
        raise InputError(f"{kind} {name}: got a class without {' and '.join(lacking)}; expected {', '.join(members)}")
    try:
        get_type_hints(part)
    except NameError as error:
        raise InputError(
            f"{kind} {name} has a parameter of a type that is not there when it is read: {error}"
        ) from None


def _frozen(part: Any) -> bool:
    frozen: bool = part.__dataclass_params__.frozen
    return frozen


def _members(part: type[Any]) -> set[str]:
    """Return the fields and attributes of a class and its bases; every class has `__call__` from its metaclass."""
    return {f.name for f in fields(part)} | {name for base in inspect.getmro(part)[:-1] for name in vars(base)}
