"""A trained run's models: the replicas as they were saved, and each of them as the torch module that it is."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.checks.fit import sampler_of
from dsgd.checks.module_check import check_keeps_state
from dsgd.data_arrays.representatives import order_of
from dsgd.ensemble.kernels import Network
from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.ensemble.modules.state import ModuleState
from dsgd.ensemble.params import Params, finite
from dsgd.ensemble.transfers import to_device
from dsgd.errors import InputError, bad_value
from dsgd.learning_task.feed import split_on
from dsgd.learning_task.saved_weights import frozen_tensors, split_by_size
from dsgd.metrics.metric import RECALIBRATION, Snapshot
from dsgd.models.own import kept_by
from dsgd.settings.spec import is_baseline
from dsgd.stepping import modifiers
from dsgd.storage.model_record import ModelRecord
from dsgd.storage.snapshots import own_leaves
from dsgd.training.setup.finished_module import Finished
from dsgd.training.setup.initialization import start_network, start_row
from dsgd.training.setup.local_test_sets import own_examples
from dsgd.training.setup.run_problem import problem_of

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn

    from dsgd.data import DataSet
    from dsgd.training.run import Run


def saved_snapshot(
    run: Run,
    leaves: Mapping[str, Tensor],
    step: int,
    device: str | torch.device | None = None,
    record: ModelRecord | None = None,
) -> Snapshot:
    """Return the replicas whose parameters and buffers are `leaves` (n, ...), for metrics.

    The snapshot is on `device`; by default on that of `leaves`, unless the module needs a GPU.
    The frozen tensors are those of the run's `record`, and without one those of its initial weights.
    If `leaves` has no buffers, the snapshot has no running statistics.

    Raises:
        ValueError: A parameter of the run's model is missing, or has another shape; or `device` cannot be used.
    """
    import torch

    dtype, data = getattr(torch, run.dtype), run.task.data.load()
    try:
        asked = None if device is None else torch.zeros(1, dtype=torch.float64, device=device).device
    except (AssertionError, ImportError, RuntimeError, TypeError) as error:  # torch has one for each kind of device
        reason = str(error).partition("\n")[0]
        raise bad_value("device", device, f"cpu, or a GPU that torch can use, such as cuda:0 ({reason})") from None
    network = _network(run, data, asked or _device_of(leaves), step, Finished(run, leaves.keys(), record))
    device = next(network.module.parameters()).device
    if asked not in (None, device):
        raise bad_value("device", str(asked), f"{device}, where the module keeps tensors or state that cannot be moved")
    layout, buffers = network.layout, network.statistics_layout
    for name, shape in zip(layout.names, layout.shapes, strict=True):
        found = tuple(leaves[name].shape[1:]) if name in leaves else None
        if found != shape:
            raise InputError(f"got {name} with shape {found}; expected {shape}, as the model has")
    frozen = dict(network.module.named_parameters()).keys() - {*layout.names, *buffers.names}
    if unread := frozen & leaves.keys():
        raise InputError(f"model: got {min(unread)} frozen; expected requires_grad=True, as in the training")

    rows = torch.cat([leaves[name].reshape(len(leaves[name]), -1).to(dtype) for name in layout.names], dim=1)
    rows, statistics = rows.to(device), None
    if buffers.d and all(name in leaves for name in running_statistics(network.module) if name in buffers.spans):
        # Stored leaves may lack the frozen weights that training changes: these stay as at the start.
        statistics = start_row(network, dtype)[1].repeat(len(leaves[layout.names[0]]), 1)
        for name in buffers.spans.keys() & leaves.keys():
            buffers.leaf(statistics, name).copy_(leaves[name])
    shares = None if is_baseline(run) else sampler_of(run, data).shards
    owned = shares, own_examples(run, data, shares, data.test), own_examples(run, data, shares, data.validation)
    shards, test_shards, validation_shards = (
        None if own is None else tuple(torch.from_numpy(shard).to(device) for shard in own) for own in owned
    )
    order = order_of(run.task.data)
    train = split_on(data.train, device, dtype, order.train_shuffled)
    return Snapshot(
        step,
        Params(rows, layout),
        network,
        train,
        split_on(data.test, device, dtype, order.test_shuffled),
        run.smooth,
        run.seed,
        shards=shards,
        statistics=statistics,
        recalibrate=run.running_statistics == "recalibrate",
        first_statistics=run.running_statistics == "first",
        test_shards=test_shards,
        local_parameters=run.local_parameters,
        validation=None if data.validation is None else split_on(data.validation, device, dtype, order.test_shuffled),
        validation_shards=validation_shards,
        problem=problem_of(run, network, train, shards),
    )


def finished_snapshot(
    run: Run,
    leaves: Mapping[str, Tensor],
    step: int,
    device: str | torch.device | None = None,
    record: ModelRecord | None = None,
) -> Snapshot:
    """Return the final replicas as the run's last measurement saw them, but without twins."""
    return without_lost(run, recalibrated(saved_snapshot(run, leaves, step, device, record))[0])


def _device_of(leaves: Mapping[str, Tensor]) -> torch.device:
    import torch

    return next((leaf.device for leaf in leaves.values()), torch.device("cpu"))


def _network(run: Run, data: DataSet, device: torch.device, step: int, start: Finished) -> Network:
    """Return the network for the replicas after `step` steps, on `device` if the module works there."""
    import torch

    # Only the network that trained the run in this process has the replicas' state in Python.
    if (trained := run.checks.trained) and trained.real and trained.real.steps == step:
        return trained
    dtype = getattr(torch, run.dtype)
    try:
        network = start_network(run, data, dtype, device, start)
    except ValueError, RuntimeError:
        # Saved replicas are on the CPU, but the module may hold tensors that the user has put on the GPU.
        if device.type != "cpu" or not torch.cuda.is_available():
            raise
        network = start_network(run, data, dtype, torch.device("cuda", torch.cuda.current_device()), start)
    check_keeps_state(network, "a saved model")
    return network


def trained_module(
    run: Run,
    leaves: Mapping[str, Tensor],
    replica: int | None,
    step: int | None = None,
    record: ModelRecord | None = None,
) -> nn.Module:
    """Return the mean model, or a replica, as a module in evaluation mode: the one whose accuracy a run reports.

    `leaves` are those after `step` steps, by default the last. The module is on their device.
    """
    check_replica(run, replica)
    step = run.steps if step is None else step
    # The leaves may be mapped from a file that is larger than the memory, so the snapshot gets one row.
    first = replica or 0
    one = {name: leaf[first : first + 1] for name, leaf in leaves.items()}
    snapshot = replace(saved_snapshot(run, one, step, record=record), replicas=(first,))
    if replica is not None:
        row = recalibrated(snapshot)[0].judged().replicas.matrix[0]
    else:
        row = recalibrated(_average_into(snapshot, run, leaves))[0].judged().mean.matrix[0]
    network, x = snapshot.network.judging, snapshot.train.x[:2]
    del snapshot  # its tensors make room for the module
    return beside_leaves(network.module_at(row, x), leaves)


def beside_leaves(module: nn.Module, leaves: Mapping[str, Tensor]) -> nn.Module:
    """Move a module to the device of the leaves."""
    device = _device_of(leaves)
    if device.type == "cpu" or next(module.parameters()).device != device:  # a constructor may use the GPU
        # `to` leaves out the tensors that are neither parameters nor buffers.
        for tensor, memory, _, _ in ModuleState(module.to(device)).tensors.values():
            if tensor.device != device:
                tensor.data = memory.to(device)
    return module


def check_replica(run: Run, replica: int | None) -> None:
    """Raise InputError unless the run has this replica."""
    if replica is not None and not 0 <= replica < run.n:
        raise InputError(f"replica: got {replica}; expected a number from 0 to {run.n - 1}")


def record_of(run: Run, parameters: Sequence[str], buffers: Sequence[str], step: int) -> ModelRecord:
    """Return the record that averages a run's replicas after `step` steps. It has no frozen tensors."""
    return ModelRecord(
        parameters,
        buffers,
        local_parameters=run.local_parameters,
        running_statistics=run.running_statistics,
        quarantine=run.not_finite == "quarantine",
        left_out=left_out_at(run, [step]),
        last_step=step,
    )


def final_record(run: Run, network: Network, step: int) -> ModelRecord:
    """Return the record of a run that this network has trained, with its frozen tensors."""
    parameters, buffers = network.layout.names, network.statistics_layout.names
    frozen, sketches = split_by_size(frozen_tensors(network.module, [*parameters, *buffers]))
    if not kept_by(run.model):  # a function may return tensors that the user changes later
        frozen = own_leaves(frozen)
    return replace(record_of(run, parameters, buffers, step), frozen=frozen, sketches=sketches)


def left_out_at(run: Run, steps: Iterable[int]) -> dict[int, list[int]]:
    """Return the attackers and the nodes that have left for good, for each of these steps that has some."""
    masks = {step: modifiers.counted(run, step) for step in steps}
    return {step: (~mask).nonzero()[0].tolist() for step, mask in masks.items() if mask is not None}


def _average_into(snapshot: Snapshot, run: Run, leaves: Mapping[str, Tensor]) -> Snapshot:
    """Overwrite a snapshot's only row with the averaged model of the replicas in `leaves`."""
    buffers = snapshot.network.statistics_layout
    record = record_of(run, snapshot.params.layout.names, buffers.names, snapshot.step)
    row = dict(snapshot.params)
    if snapshot.statistics is not None:
        row |= buffers.leaves(snapshot.statistics)
    for name, tensor in record.tensors(leaves, snapshot.step).items():
        if name in row:
            row[name][0].copy_(tensor)
    return replace(snapshot, replicas=tuple(record.counted(leaves, snapshot.step)[:1]))


def without_lost(run: Run, snapshot: Snapshot) -> Snapshot:
    """Leave out the replicas that do not count in the mean: attackers, and those in quarantine or gone for good."""
    there = finite(snapshot.params) if run.not_finite == "quarantine" else None
    if (stay := modifiers.counted(run, snapshot.step)) is not None:
        kept = to_device(stay, snapshot.params.matrix.device)
        there = kept if there is None else there & kept
    if there is None or there.all():
        return snapshot
    statistics = None if snapshot.statistics is None else snapshot.statistics[there]
    params, replicas = snapshot.params.like(snapshot.params.matrix[there]), there.nonzero().flatten().tolist()
    owned = snapshot.shards, snapshot.test_shards, snapshot.validation_shards
    shards, tests, validations = (own and tuple(own[j] for j in replicas) for own in owned)
    snapshot = replace(snapshot, shards=shards, test_shards=tests, validation_shards=validations)
    return replace(snapshot, params=params, statistics=statistics, replicas=tuple(replicas))


def recalibrated(snapshot: Snapshot) -> tuple[Snapshot, dict[str, str]]:
    """Return the snapshot with running statistics if its network has some and its file none, and a note.

    The statistics of each replica, and of the mean model in `judged`, come from sampled training examples, as those
    of the mean model do in a run with `running_statistics=recalibrate`.
    """
    if not snapshot.network.statistics_layout.d or snapshot.statistics is not None:
        return snapshot, {}
    head = snapshot.train.head(RECALIBRATION)
    statistics = snapshot.network.statistics(snapshot.params, head.x, shared=True)
    said = {"batch_norm": f"statistics recalibrated on {len(head.y)} training examples"}
    return replace(snapshot, statistics=statistics, recalibrate=True), said
