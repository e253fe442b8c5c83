"""A trained run's models: the replicas as they were saved, and each of them as the torch module that it is."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.sequential import Worker
from dsgd.ensemble.params import Params
from dsgd.errors import InputError
from dsgd.metrics.metric import RECALIBRATION, Snapshot
from dsgd.training.engine.initialization import start_network
from dsgd.training.feed import split_on
from dsgd.training.recipe.pretraining import Pretrained, Scratch

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.training.run import Run


def saved_snapshot(run: Run, leaves: Mapping[str, Tensor], step: int) -> Snapshot:
    """Return the replicas whose parameters and buffers are `leaves` (n, ...), for metrics.

    Without buffers, as dsgd 0.1 saved them, the snapshot has no running statistics.

    Raises:
        ValueError: A parameter of the run's model is missing, or has another shape.
    """
    import torch

    dtype, data = getattr(torch, run.dtype), run.task.data.load()
    # Only frozen weights are kept of the start, and pretraining would take long.
    start = Scratch() if isinstance(run.pretraining, Pretrained) else run.pretraining
    network = start_network(replace(run, pretraining=start), data, dtype, torch.device("cpu"))
    layout, buffers = network.layout, network.statistics_layout
    for name, shape in zip(layout.names, layout.shapes, strict=True):
        found = tuple(leaves[name].shape[1:]) if name in leaves else None
        if found != shape:
            raise InputError(f"got {name} with shape {found}; expected {shape}, as the model has")

    def rows(names: tuple[str, ...]) -> Tensor:
        return torch.cat([leaves[name].reshape(len(leaves[name]), -1).to(dtype) for name in names], dim=1)

    statistics = rows(buffers.names) if buffers.d and all(name in leaves for name in buffers.names) else None
    return Snapshot(
        step,
        Params(rows(layout.names), layout),
        network,
        split_on(data.train, torch.device("cpu"), dtype),
        split_on(data.test, torch.device("cpu"), dtype),
        run.smooth,
        run.seed,
        statistics=statistics,
        recalibrate=run.running_statistics == "recalibrate",
    )


def trained_module(run: Run, leaves: Mapping[str, Tensor], replica: int | None) -> nn.Module:
    """Return the mean model, or a replica, as a module in evaluation mode: the one whose accuracy a run reports."""
    if replica is not None and not 0 <= replica < run.n:
        raise InputError(f"replica: got {replica}; expected a number from 0 to {run.n - 1}")
    snapshot, _ = recalibrated(saved_snapshot(run, leaves, run.steps))
    if replica is not None:
        model = snapshot.judged().replicas.row(replica)
    else:
        model = _without_lost(run, snapshot).judged().mean
    worker = Worker(snapshot.network.judging, model.matrix)
    worker.take(model.matrix[0].clone())
    return worker.module.eval()


def _without_lost(run: Run, snapshot: Snapshot) -> Snapshot:
    """Leave out replicas in quarantine, which do not count in the mean."""
    there = snapshot.params.matrix.isfinite().all(dim=1)
    if run.not_finite != "quarantine" or there.all():
        return snapshot
    statistics = None if snapshot.statistics is None else snapshot.statistics[there]
    return replace(snapshot, params=snapshot.params.like(snapshot.params.matrix[there]), statistics=statistics)


def recalibrated(snapshot: Snapshot) -> tuple[Snapshot, dict[str, str]]:
    """Return the snapshot with running statistics if its network has some and its file none, and a note.

    The statistics of each replica, and of the mean model in `judged`, come from the first training examples, as those
    of the mean model do in a run with `running_statistics=recalibrate`.
    """
    if not snapshot.network.statistics_layout.d or snapshot.statistics is not None:
        return snapshot, {}
    head = snapshot.train.head(RECALIBRATION)
    statistics = snapshot.network.statistics(snapshot.params, head.x, shared=True)
    said = {"batch_norm": f"statistics recalibrated on {len(head.y)} training examples"}
    return replace(snapshot, statistics=statistics, recalibrate=True), said
