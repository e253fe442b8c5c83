"""Build a trained module from the sizes that its folder records, without the data."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING

import numpy as np

from dsgd.data import DataSet, Examples
from dsgd.ensemble.kernels.simplified_batch_norm import normalises
from dsgd.ensemble.modules.modes import in_evaluation
from dsgd.ensemble.modules.tensors import as_real, tensors_of, trained
from dsgd.errors import ignoring_errors
from dsgd.learning_task.pretraining import Pretrained, Saved, Scratch
from dsgd.learning_task.saved_weights import assign
from dsgd.training.results.trained_model import beside_leaves, record_of
from dsgd.training.setup.finished_module import Finished

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.storage.model_record import ModelRecord
    from dsgd.training.run import Run

Sizes = tuple[list[int], int]  # the shape of an input, and the number of outputs


def sized_module(
    run: Run, saved: Collection[str], record: ModelRecord | None, shape: Sequence[int], outputs: int
) -> nn.Module:
    """Build the module for the `saved` tensors, with the run's frozen ones, for inputs of a shape."""
    blank = Examples(np.zeros((2, *shape), np.float32), np.zeros(2, np.int64))
    return Finished(run, saved, record, shares=False).start(run.model, DataSet(blank, blank, outputs, ""), run.seed)


def try_sized_module(
    run: Run, saved: Collection[str], record: ModelRecord | None, sizes: Sizes | None
) -> nn.Module | None:
    """Do the same, or return None if only the data can build the module, as with a custom pre-training."""
    if sizes and type(run.pretraining) in (Scratch, Pretrained, Saved):
        with ignoring_errors():  # lazy layers may refuse blank inputs
            return sized_module(run, saved, record, *sizes)
    return None


def with_leaves(
    module: nn.Module,
    run: Run,
    leaves: Mapping[str, Tensor],
    replica: int | None,
    step: int,
    record: ModelRecord | None,
) -> nn.Module | None:
    """Make a new module the averaged model or a replica, in evaluation mode. Return None if that needs the data."""
    parameters = trained(module)
    record = record or record_of(run, [*parameters], [name for name in leaves if name not in parameters], step)
    if normalises(module) or (replica is None and record.needs_data(step)):
        return None
    # A pass over the data may create tensors, and it names those that do not fit.
    shapes = {name: leaves[name].shape[1:] for name in record.parameters if name in leaves}
    if leaves.keys() - tensors_of(module).keys() or shapes != {k: as_real(v).shape for k, v in parameters.items()}:
        return None

    assign(module, record.tensors(leaves, step, replica))
    if frozen := in_evaluation(module):  # so that a run from this model goes on as this one did
        vars(module)["stays_in_evaluation"] = frozen
    module.eval()
    return beside_leaves(module, leaves)
