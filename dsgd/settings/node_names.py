"""Decide which node of a run has which name, and which client's data.

The graph's names come first, and clients with the same names move to their nodes. In a graph without names, the clients
name the nodes in their own order, with numbers by value. Files of speeds and availability follow these names, and never
move a client: a network must not change what a synchronous run trains.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from dsgd.data import DataSet, Examples, Iid, Sampler, Table
from dsgd.data.adapters.custom import Own
from dsgd.data.clients import shard_count, shard_names
from dsgd.data.partition import ByColumn, IndexLists
from dsgd.data_arrays.representatives import source_of
from dsgd.declarations import declared
from dsgd.errors import KnobError, UserError
from dsgd.learning_task.task import Task, brings_examples, mini_batches
from dsgd.storage.identity_file import read_node_names
from topologies import NetworkProfile, Schedule
from topologies.arguments import about
from topologies.networks import Custom
from topologies.node_names import differences, disagree, indices, label, names_of, only_numbers, own_order, reordering


class NameSources(Protocol):
    """The settings of a run that may name its nodes."""

    @property
    def task(self) -> Task: ...
    @property
    def topology(self) -> Schedule: ...
    @property
    def network(self) -> NetworkProfile | None: ...


class ShardSources(NameSources, Protocol):
    """The settings of a run that decide which node has which shard."""

    @property
    def forgers(self) -> tuple[int, ...]: ...


@dataclass(frozen=True)
class _TaskTraits:
    _absent_clients: tuple[str, ...] = ()  # on each node: of data for which the task stands in, or of a stored run


def node_names(run: NameSources) -> tuple[str, ...]:
    """Return the name of each node; empty if the nodes have only indices. This may load the data."""
    names = names_of(run.topology) or clients_of(run)
    if not names and isinstance(run.network, Custom):
        with suppress(OSError, UserError):  # the run reports a wrong file
            names = run.network._node_names(run.topology.n)
    return () if names == indices(len(names)) else names


def finished_node_names(folder: Path | None, run: NameSources | None) -> tuple[str, ...]:
    """Return the names of a finished run's nodes. The folder comes first, since the run's files may have changed."""
    names = read_node_names(folder) if folder else ()
    if run and not names:
        with suppress(OSError, ValueError):  # the graph's file is gone
            names = node_names(run)
    return names


def node_label(run: NameSources, node: int) -> str:
    """Return a node's index for a message, with its name if it has one, as in "2 (Tokyo)"."""
    return label(node_names(run), node)


def placed_clients(run: NameSources) -> tuple[str, ...]:
    """Return the key of the client whose data each node has, even if that is the node's index."""
    clients = _listed_clients(run)
    return tuple(clients[client] for client in _order(run, clients)) or clients


def clients_of(run: NameSources) -> tuple[str, ...]:
    """Return the name of the client whose data each node has; empty if the clients have no names."""
    clients = placed_clients(run) or declared(_TaskTraits, run.task)._absent_clients
    return () if clients == indices(len(clients)) else clients


def client_order(run: NameSources) -> list[int]:
    """Return the position of each node's client in the data; empty if no client moves."""
    return _order(run, _listed_clients(run))


def owner_order(run: NameSources, data: DataSet, split: Examples) -> list[int]:
    """Return each node's owner in the test or validation examples, whose clients may have their own order."""
    order = client_order(run) or [*range(run.topology.n)]
    paired = reordering(data.train.columns.owner_names, split.columns.owner_names)
    if len(paired) != len(order):
        return order
    return [paired[client] for client in order]


def data_orders(run: NameSources) -> list[list[int]]:
    """Return the orders of the training, test and validation data, each empty unless it moves a client."""
    orders: list[list[int]] = [client_order(run), [], []]
    if isinstance(run.task.partition, Iid) and _listed_clients(run):
        data = run.task.data.load()
        for place, split in enumerate((data.test, data.validation), start=1):
            if split is not None and split.owners is not None:
                orders[place] = owner_order(run, data, split)
    return [[] if order == sorted(order) else order for order in orders]


def node_batches(run: ShardSources, data: DataSet, batch_size: int | None, seed: int) -> Sampler:
    """Create the sampler that gives each node its client's examples."""
    _check_client_count(run)
    return mini_batches(run.task, data, run.topology.n, batch_size, seed, client_order(run), run.forgers)


def _check_client_count(run: NameSources) -> None:
    """Raise KnobError, with the names that differ, if a named graph has more or fewer nodes than there are clients."""
    if not (isinstance(run.task.partition, Iid) and may_name_clients(run.task)):
        return
    names, clients = names_of(run.topology), shard_names(run.task.partition, run.task.data.load())
    if names and clients and len(names) != len(clients):
        got = f"{len(clients)} clients for a graph of {len(names)} nodes"
        found = differences(names, "the graph", clients, "the data")
        raise KnobError("task.partition", f"got {got} ({found}); expected one client for each node")


def client_doubts(run: NameSources) -> list[str]:
    """Return a doubt for each two sources whose names differ: graph and clients, or training and test clients."""
    if not may_name_clients(run.task):
        return []
    doubts = []
    names, clients = names_of(run.topology), clients_of(run)
    if disagree(names, clients):
        found = differences(names, "the graph", clients, "the data")
        wanted = "the same names; to place the clients in their order, call the graph's nodes 0, 1, 2, ..."
        doubts.append(f"task: got clients whose names are not the graph's ({found}); expected {wanted}")
    if not clients and not only_numbers(names) and _has_lost_names(run.task):
        wanted = "examples that are derived by dataclasses.replace, or a graph whose nodes are called 0, 1, 2, ..."
        doubts.append(f"task: got training examples that lack the clients' names; expected {wanted}")

    if isinstance(run.task.partition, Iid) and clients:
        data = run.task.data.load()
        for kind, split in (("test", data.test), ("validation", data.validation)):
            others = () if split is None or split.owners is None else split.columns.owner_names
            if disagree(others, clients):
                found = differences(clients, "the training data", others, f"the {kind} data")
                wanted = "the same names, or a list in the order of the training data"
                doubts.append(f"task: got {kind} data of other clients ({found}); expected {wanted}")
    return doubts


def _has_lost_names(task: Task) -> bool:
    """Return True if the training examples' owners have no names, unlike those of the test set or of wrapped data."""
    data, source = task.data.load(), source_of(task.data)
    if not isinstance(task.partition, Iid) or data.train.owners is None or data.train.columns.owner_names:
        return False
    other = source.data.train if isinstance(source, Own) else data.test
    return bool(other.columns.owner_names)


def may_name_clients(task: Task, if_custom: bool = True) -> bool:
    """Return False if a task is known to have no named clients, and `if_custom` for a user's class. Load no data."""
    if not isinstance(task.partition, Iid):
        return isinstance(task.partition, ByColumn | IndexLists)
    source = task.data
    while type(source).__module__.startswith("dsgd."):
        if isinstance(source, Own):
            return source.data.train.owners is not None
        if source_of(source) is None:
            return isinstance(source, Table) and bool(source.owner)
        source = source_of(source)
    return if_custom or brings_examples(source)  # a function of --data has its own draws


def standing_in(task: Task, clients: Sequence[str]) -> Task:
    """Return a task that has these clients on its nodes, so that files find them even if its data are not at hand."""
    if not clients:
        return task
    task = copy(task) if hasattr(task, "__dict__") else Task(task.data, task.partition)
    vars(task)["_absent_clients"] = tuple(clients)
    return task


def client_names(task: Task) -> tuple[str, ...]:
    """Return the clients' names in the data's order; empty if they have none. This loads the data."""
    with suppress(OSError, UserError):  # the run reports wrong data where it needs them
        return shard_names(task.partition, task.data.load())
    return ()


def client_count(task: Task) -> int:
    """Return the number of clients, with or without names; 0 if the data have none. This loads the data."""
    with suppress(OSError, UserError):  # the run reports wrong data where it needs them
        return shard_count(task.partition, task.data.load())
    return 0


def _listed_clients(run: NameSources) -> tuple[str, ...]:
    """Return the clients' names in the data's order; empty unless there is one client for each node."""
    clients = client_names(run.task) if may_name_clients(run.task) else ()
    return clients if len(clients) == run.topology.n else ()


def _order(run: NameSources, clients: Sequence[str]) -> list[int]:
    if not clients:
        return []
    with about("topology"):
        names = names_of(run.topology)
    recorded = declared(_TaskTraits, run.task)._absent_clients
    order = reordering(recorded, clients) or reordering(names or indices(len(clients)), clients) or own_order(clients)
    return [] if order == sorted(order) else order
