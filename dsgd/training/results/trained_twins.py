"""The twins of a finished run: one row of each as named tensors, and the same as models of a snapshot.

The names are `TWIN/params/NAME` for each parameter (1, ...), and `TWIN/statistics` for all buffers that training
changes, flattened to (1, numbers).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.ensemble.state import STATISTICS, World
from dsgd.errors import InputError
from dsgd.gradients import SpectralSam
from dsgd.metrics.metric import RECALIBRATION, Snapshot
from dsgd.settings.twins import is_fair, twin_names
from dsgd.training.twins.fair import TWIN

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.training.run import Run


def twin_leaves(world: World) -> dict[str, Tensor]:
    """Return views of each twin's parameters and buffers in a training state."""
    leaves = {}
    for twin, state in world.twins.items():
        for name, leaf in state.params.row(0).items():
            leaves[f"{twin}/params/{name}"] = leaf
        # A fair twin has buffers for each replica, and keeps their mean in its memory.
        buffers = state.memory.get(TWIN, state.buffers)
        if STATISTICS in buffers:
            leaves[f"{twin}/{STATISTICS}"] = buffers[STATISTICS][:1]
    return leaves


def with_twins(run: Run, snapshot: Snapshot, leaves: Mapping[str, Tensor]) -> Snapshot:
    """Add the twins in `leaves` to a snapshot of the final replicas, as the run's last evaluation saw them.

    Raises:
        InputError: A twin lacks a parameter of the run's model, or has another shape.
    """
    import torch

    like = snapshot.params.matrix
    layout = snapshot.params.layout
    saved = {name.partition("/")[0] for name in leaves}
    twins = {}
    statistics = {}
    for twin, kind in zip(twin_names(run.twins), run.twins, strict=True):
        if twin not in saved:
            continue
        parts = []
        for name, shape in zip(layout.names, layout.shapes, strict=True):
            leaf = leaves.get(f"{twin}/params/{name}")
            if leaf is None or tuple(leaf.shape) != (1, *shape):
                raise InputError(f"got the twin {twin} without {name} of shape {shape}; expected the run's model")
            parts.append(leaf.reshape(1, -1))
        twins[twin] = snapshot.params.like(torch.cat(parts, dim=1).to(like))

        if (buffers := leaves.get(f"{twin}/{STATISTICS}")) is None:
            continue
        buffers = buffers.to(like)
        if snapshot.recalibrate and (is_fair(kind, run.fair_twins) or isinstance(kind, SpectralSam)):
            inputs = snapshot.train.head(RECALIBRATION).x
            buffers = snapshot.network.statistics(twins[twin], inputs, shared=True, before=buffers)
        statistics[twin] = buffers
    return replace(snapshot, twins=twins, twin_statistics=statistics)
