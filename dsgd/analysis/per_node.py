"""Split the columns that list a value per node into one history per node, for figures and DataFrames."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.analysis.histories import History
from dsgd.analysis.keys import Key
from dsgd.analysis.outcomes import diverged
from dsgd.errors import InputError
from dsgd.result_columns import REPLICA_ACCURACIES
from dsgd.storage.node_file import read_node_data
from dsgd.storage.run_record import read_record

if TYPE_CHECKING:
    from dsgd.settings.spec import RunSpec

NODE, NAME = "node", "name"
NODE_COLUMNS = {  # the lists in a history, with the name of one node's value
    REPLICA_ACCURACIES: "node_test_accuracy",
    "replica_test_losses": "node_test_loss",
    "replica_own_test_accuracies": "node_own_test_accuracy",
    "replica_own_test_losses": "node_own_test_loss",
    "replica_distances": "node_distance",
}

NodeHistories = Mapping[Key, Mapping[int, History]]  # by run and node


def node_histories(
    history: History, folder: Path | None = None, run: RunSpec | None = None, counted: np.ndarray | None = None
) -> dict[int, History]:
    """Return each node's evaluations: its own values beside the run's. A node has none while it is not counted.

    Args:
        history: The run's evaluations, whose lists have only the counted nodes.
        folder: The run's folder, if it has one.
        run: The run, if it is known.
        counted: The nodes (n,) that count at the end. By default the folder says so.

    Raises:
        InputError: A list lacks nodes, and nothing records which.
    """
    from dsgd.settings.node_names import finished_node_names

    if counted is None and folder and folder.is_dir():
        if data := read_node_data(folder):
            counted = data.counted
        elif n := read_record(folder).config.get("topology", {}).get("n"):
            counted = np.ones(n, dtype=bool)

    names = finished_node_names(folder, run)
    histories: dict[int, list[Mapping[str, Any]]] = {}
    for row in history:
        lists = {name: row[column] for column, name in NODE_COLUMNS.items() if row.get(column)}
        if not lists:
            continue
        shared = {name: value for name, value in row.items() if not isinstance(value, list)}
        by_node = [dict(zip(lists, values, strict=True)) for values in zip(*lists.values(), strict=True)]
        for node, values in zip(_listed_nodes(len(by_node), row["step"], run, counted), by_node, strict=True):
            name = {NAME: names[node]} if node < len(names) else {}
            histories.setdefault(node, []).append(name | {"step": row["step"]} | values | shared)
    ending = history[-1:] if diverged(history) else []
    return {node: [*histories[node], *ending] for node in sorted(histories)}


def _listed_nodes(length: int, step: int, run: RunSpec | None, counted: np.ndarray | None) -> Sequence[int]:
    """Return the numbers of the nodes in a list of this length."""
    from dsgd.settings.spec import is_baseline
    from dsgd.stepping import modifiers

    masks = []
    if run and not is_baseline(run):
        masks += [np.ones(run.n, dtype=bool), modifiers.counted(run, step)]
    if counted is not None:
        # No node counts again once it is left out, so as many nodes as at the end are the same nodes.
        masks += [np.ones_like(counted), counted]
    if not masks:
        return range(length)
    for mask in masks:
        if mask is not None and mask.sum() == length:
            return np.flatnonzero(mask).tolist()
    raise InputError(
        f"nodes: got values of only {length} nodes at step {step}, and no record of which; "
        "expected a run that loses nodes at most once: result.nodes has the final values"
    )


def as_runs(nodes: NodeHistories, by_name: bool = False) -> dict[Key, History]:
    """Return each node as a run with the further setting `node`: its index, or `by_name` any name that it has.

    Raises:
        InputError: No run has values per node.
    """
    runs = {}
    for key, histories in nodes.items():
        for node, history in histories.items():
            label = history[0].get(NAME, node) if by_name else node
            runs[key.extended(NODE, label)] = history
    if not runs:
        raise InputError("metrics: got none with values per node; expected accuracy or consensus among them")
    return runs
