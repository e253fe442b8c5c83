"""Check a warm start against the saved run, and keep its replicas and local parameters with their clients."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.algorithms import Centralized
from dsgd.data.changes import files_of
from dsgd.data.kept_preprocessing import REFIT, with_preprocessing
from dsgd.data_arrays.encoding import NO_ENCODING
from dsgd.ensemble.modules.tensors import as_real, close, differ, tensors_of
from dsgd.ensemble.modules.verdict import listed
from dsgd.ensemble.transfers import to_host
from dsgd.errors import InputError, KnobError
from dsgd.gossip.shared_part import is_local
from dsgd.learning_task.pretraining import Saved, saved_preprocessing
from dsgd.learning_task.saved_weights import EXPORT
from dsgd.settings.node_names import client_order, placed_clients
from dsgd.storage.files import read_if_intact
from dsgd.storage.model_record import MODEL_RECORD, PREPROCESSING
from dsgd.storage.snapshots import BEST, ENSEMBLE
from dsgd.storage.weight_files import (
    WeightFile,
    expects_record,
    folder_of,
    may_count_absent_nodes,
    read_weight_file,
    record_beside,
    summary_beside,
)
from topologies.node_names import covers, differences, positions

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.data import DataSet
    from dsgd.ensemble.objective import Network
    from dsgd.settings.spec import RunSpec

FITTING = ("table", "libsvm", "hugging_face", "regression")  # the tasks that fit a preprocessing to their data


def keep_local_parameters(
    run: RunSpec, network: Network, replicas: Sequence[int], matrix: Tensor, buffers: Tensor
) -> None:
    """Overwrite the local tensors in these replicas' initial rows by those of the same nodes in the saved run."""
    if not (isinstance(run.pretraining, Saved) and run.local_parameters):
        return
    # The network's start has checked the hash.
    file = read_weight_file(Path(run.pretraining.path), verify=False, module=network.module)
    rows = {**network.layout.leaves(matrix), **network.statistics_layout.leaves(buffers)}
    names = [name for name in staying_local(run, file) if name in rows]
    if names and type(run.pretraining) is not Saved:  # a tensor that a subclass has edited stays as it is
        averaged = file.tensors()
        started = tensors_of(network.module)
        names = [name for name in names if not differ(to_host(as_real(started[name])).float(), averaged[name].float())]
    for row, replica in enumerate(saved_replicas(run, replicas)):
        local = {name: file.leaves[name][replica] for name in names}
        if all(tensor.isfinite().all() for tensor in local.values()):  # a diverged node starts from the average
            for name, tensor in local.items():
                rows[name][row].copy_(tensor)


def saved_replicas(run: RunSpec, nodes: Sequence[int]) -> Sequence[int]:
    """Return the saved run's replica for each of these nodes: that of the same client."""
    if not isinstance(run.pretraining, Saved) or not (clients := placed_clients(run)):
        return nodes
    saved = read_weight_file(Path(run.pretraining.path), verify=False).record.clients
    # A run without recorded names had its clients in the data's order.
    by_name = covers(saved, clients) and not run.pretraining.by_position
    order = positions(clients, saved, "the saved run") if by_name else client_order(run)
    return [order[node] for node in nodes] if order else nodes


def _local(file: WeightFile) -> list[str]:
    return [name for name in file.leaves if is_local(name, file.record.local_parameters)]


def staying_local(run: RunSpec, file: WeightFile) -> list[str]:
    """Return the tensors that are local in both runs, if each node has its replica in the saved run."""
    names = [name for name in _local(file) if is_local(name, run.local_parameters)]
    return names if names and (file.n == run.n or _has_saved_clients(run, file)) else []


def _has_saved_clients(run: RunSpec, file: WeightFile) -> bool:
    is_by_name = isinstance(run.pretraining, Saved) and not run.pretraining.by_position
    return is_by_name and covers(file.record.clients, placed_clients(run))


def warn_of_frozen_mean(run: RunSpec, network: Network) -> None:
    """Warn of the tensors that would stay with their node if the new run had not frozen them."""
    if not (isinstance(run.pretraining, Saved) and (run.starts == "own" or run.local_parameters)):
        return
    file = read_weight_file(Path(run.pretraining.path), verify=False)
    tensors = tensors_of(network.module)
    if not file.has_replicas(tensors):
        return
    frozen = tensors.keys() - {*network.layout.names, *network.statistics_layout.names}
    frozen &= {*(file.leaves if run.starts == "own" else staying_local(run, file))}
    if averaged := [name for name in sorted(frozen) if _varies(file.leaves[name])]:
        got = f"{file.path}, and averages its {listed(averaged)}, since all nodes share frozen tensors"
        warnings.warn(f"pretraining: got {got}; to keep them with their nodes, do not freeze them", stacklevel=1)


def _varies(leaf: Tensor) -> bool:
    return not all(close(row, leaf[0]) for row in leaf)


def check_warm_start(run: RunSpec, data: DataSet) -> None:
    """Refuse a warm start that would misread its data or clients, and warn if it takes an unexpected model."""
    start = run.pretraining
    if not isinstance(start, Saved):
        return
    try:
        file = read_weight_file(Path(start.path), verify=False)
    except OSError, ValueError:  # the start itself reports it
        return
    if not start.refit:
        _check_preprocessing(run, start, data)
    if not start.by_position:
        _check_clients(run, file)
    if averages_left_out(run, file):
        got = f"{file.path}, whose attackers or departed nodes would count in the mean of its replicas"
        raise KnobError("pretraining", f"got {got}; expected starts=same, which takes its averaged model")
    _warn_of_model(run, file)


def averages_left_out(run: RunSpec, file: WeightFile) -> bool:
    """Return True if `starts=mean` takes a replica that the saved run's averaged model leaves out."""
    return run.starts == "mean" and any(node < run.topology.n for node in file.record.left_out[file.step])


def _check_preprocessing(run: RunSpec, start: Saved, data: DataSet) -> None:
    """Raise InputError unless the data have the saved run's preprocessing, or that run had none."""
    saved = saved_preprocessing(start)
    if saved is None:
        if data.description.encoding != NO_ENCODING and _has_lost_preprocessing(run, start, data):
            got = f"{start.path} without an intact {PREPROCESSING}, and other data than that run's"
            wanted = "a run with that file, which dsgd resume writes for an interrupted one"
            raise InputError(f"pretraining: got {got}; expected {wanted}; {REFIT}")
        return
    kept = with_preprocessing(data, run.task.data, saved)
    if kept.description.doubts:
        raise InputError("; ".join(dict.fromkeys(kept.description.doubts)))
    if kept.sha256 != data.sha256:
        got = f"data with another preprocessing than {start.path} has"
        wanted = "a Run that is created after the saved run has begun, on a data set that is a dataclass"
        raise InputError(f"task: got {got}; expected {wanted}; {REFIT}")


def _has_lost_preprocessing(run: RunSpec, start: Saved, data: DataSet) -> bool:
    """Return True if the saved run has fitted a preprocessing to other data, and its folder does not say which."""
    from dsgd.storage.run_folder import read_config  # training needs no YAML

    folder = folder_of(Path(start.path))
    if folder is None or start.was_trained_on(data):
        return False
    if (folder / PREPROCESSING).exists():
        return True
    task = (read_if_intact(read_config, folder) or {}).get("task")
    while isinstance(task, dict) and task.get("name") not in FITTING:
        task = task.get("source")
    if not isinstance(task, dict):
        return False
    # The checkpoint of an earlier release has one digest for all that its run reads, so only the file's name tells.
    has_hash = "data_sha256" in summary_beside(Path(start.path))
    return has_hash or task.get("file") not in files_of(run.task.data)


def has_other_clients(run: RunSpec, file: WeightFile) -> bool:
    """Return True if the saved replicas go to nodes, and a client's name is not among those of the saved run."""
    goes_to_nodes = run.starts == "own" or (run.starts == "same" and staying_local(run, file))
    if not (goes_to_nodes and file.record.clients):
        return False
    clients = placed_clients(run)
    return bool(clients) and not covers(file.record.clients, clients)


def _check_clients(run: RunSpec, file: WeightFile) -> None:
    if has_other_clients(run, file):
        found = differences(file.record.clients, "that run", placed_clients(run), "this run")
        remedy = "or set pretraining.by_position=true to give its replicas to the clients in their order"
        got = f"{file.path}, whose clients have other names ({found})"
        raise KnobError("pretraining", f"got {got}; expected the names of that run, {remedy}")


def _warn_of_model(run: RunSpec, file: WeightFile) -> None:
    """Warn if a warm start takes another model than the one that the saved run reports."""

    def warn(text: str) -> None:
        warnings.warn(f"pretraining: got {file.path}, {text}", stacklevel=1)

    record = file.record
    if record.inferred and expects_record(file.path) and not record_beside(file.path):
        remedy = f"keep the file's name, and the run's {MODEL_RECORD} beside it"
        warn(f"whose model record is missing, so the start may differ from that run's model; {remedy}")
    if file.path.name == ENSEMBLE and record.best_step not in (None, file.step):
        best = f"the model that keep_best has kept (step {record.best_step})"
        warn(f"and starts from its last model (step {file.step}); for {best}, give {file.path.with_name(BEST)}")
    if run.starts == "own":
        return

    staying = staying_local(run, file) if run.starts == "same" else []
    averaged = sorted(set(_local(file)).difference(staying))
    if averaged and not isinstance(run.scheme, Centralized):  # whose one model keeps nothing with a node
        settings = f"n={file.n} and local_parameters={[*record.local_parameters]}"
        remedy = f"give starts=own for whole replicas or, if other parameters are trained too, {settings}"
        warn(f"and averages its local {listed(averaged)}; to keep them with their nodes, {remedy}")
    if record.needs_data(file.step):
        warn(f"whose recalibrated running statistics are not saved, and averages the replicas' own; {EXPORT}")
    if may_count_absent_nodes(file):
        warn(f"whose folder does not say which nodes have left, and averages these too; {EXPORT}")
