"""Complete a `Run` that an earlier release has pickled."""

from contextlib import suppress
from dataclasses import fields
from functools import cached_property
from typing import Any

from dsgd.data import DataSet, DataSource, HuggingFace, Table
from dsgd.data.derived.validation import holding_out_last
from dsgd.data_arrays.representatives import SHUFFLED, layers_of, order_of
from dsgd.errors import UserError
from dsgd.gossip.attacks.attack import Forging
from dsgd.metrics import Accuracy
from dsgd.settings.changed_topology import topology_mapping
from dsgd.settings.length import COUNTED, has_rounds
from dsgd.settings.named_network import on_graph
from dsgd.settings.named_topology import read_topology
from dsgd.settings.old_order import with_old_clients, with_old_graph
from dsgd.settings.shard_weights import topology_on_shards
from dsgd.storage.first_defaults import FIRST_SETTINGS
from dsgd.storage.stored_evaluation import with_current_evaluation
from topologies import Topology
from topologies.schedules import gossips, topology_of

MARKS = ("_has_sampling_rule", "_matches_clients", "_pairs_names", "_sorts_numbers")  # in pickles since dsgd 0.5 to 0.8


def restore_pickle(run: Any, state: dict[str, Any]) -> None:
    """Give an unpickled run its state, and what its release lacked."""
    for f in fields(run):
        if f.name not in state and callable(f.default_factory):
            vars(run)[f.name] = f.default_factory()
        elif f.name not in COUNTED and isinstance(FIRST_SETTINGS.get(f.name), str | int | float):
            vars(run)[f.name] = FIRST_SETTINGS[f.name]
    vars(run).update(state)
    metrics = [{"name": "accuracy", **vars(metric)} for metric in run.metrics if type(metric) is Accuracy]
    stored = run._budgets | {"evaluation": run.evaluation, "metrics": metrics}
    vars(run)["evaluation"] = with_current_evaluation(stored)["evaluation"]
    if "whole_rounds" not in state:  # it stays off only where it may change a step count
        is_counted = run.rounds is None and any(run._budgets.values())
        vars(run)["whole_rounds"] = not (is_counted and has_rounds(run))
    vars(run)["network"] = on_graph(run.network, run.topology)  # dsgd 0.3 pickled it without the graph
    lacking = tuple(mark for mark in MARKS if not vars(run).pop(mark, False))
    if lacking:
        vars(run)["_lacking_marks"] = lacking
    has_seeded_splits = "_has_sampling_rule" not in lacking and not getattr(run.task, "_legacy", False)
    if not has_seeded_splits and order_of(run.task.data) != SHUFFLED:  # as in dsgd 0.4 and earlier
        vars(run)["task"] = holding_out_last(run.task)
    if "_sorts_numbers" in lacking:
        _restore_defaults(run)
        with suppress(OSError, UserError):  # missing files are reported where they are needed
            _restore_order(run)


def _restore_defaults(run: Any) -> None:
    """Spell out that attackers had shards, and that each spelling of a value had an input or output."""
    if isinstance(run.attack, Forging):
        vars(run.attack).setdefault("own_shards", True)
    reader = layers_of(run.task.data)[-1]
    if isinstance(reader, Table | HuggingFace):
        vars(reader).setdefault("letter_case", "keep")


def _restore_order(run: Any) -> None:
    topology = topology_of(gossips(run.topology, 0)[1])
    if isinstance(topology, Topology) and topology.files():
        given = topology_mapping(run.topology)
        if (old := with_old_graph(given)) != given:
            vars(run)["topology"] = read_topology(old, "topology")
            for name in [*vars(run)]:  # these hold the topology too
                if isinstance(getattr(type(run), name, None), cached_property) and name != "checks":
                    del vars(run)[name]
    vars(run)["task"] = with_old_clients(run)
    vars(run)["topology"] = topology_on_shards(run, run.seed)
    vars(run).update(network=on_graph(run.network, run.topology), links=on_graph(run.links, run.topology))


class _LegacyLoad:
    """The method `load` of a user's data set, as dsgd 0.5 to 0.7 pickled it with a result from a folder of 0.4."""

    source: DataSource
    reloaded: DataSet | None = None  # with the inner splits of 0.4

    def __call__(self) -> DataSet:
        return self.reloaded or self.source.load()
