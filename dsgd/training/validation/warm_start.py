"""Keep local parameters with their node in a warm start, and warn where it differs from the saved run's models."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.ensemble.modules.verdict import listed
from dsgd.gossip.shared_part import is_local
from dsgd.storage.snapshots import BEST, ENSEMBLE
from dsgd.storage.weight_files import WeightFile, may_count_absent_nodes, read_weight_file
from dsgd.training.recipe.pretraining import Saved
from dsgd.training.recipe.saved_weights import EXPORT

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.ensemble.objective import Network
    from dsgd.training.run import Run


def keep_local_parameters(run: Run, network: Network, replicas: Sequence[int], matrix: Tensor, buffers: Tensor) -> None:
    """Overwrite the local tensors in these replicas' initial rows by those of the same nodes in the saved run."""
    if not (isinstance(run.pretraining, Saved) and run.local_parameters):
        return
    file = read_weight_file(Path(run.pretraining.path), verify=False)  # the network's start has checked the hash
    rows = {**network.layout.leaves(matrix), **network.statistics_layout.leaves(buffers)}
    names = [name for name in staying_local(run, file) if name in rows]
    for row, replica in enumerate(replicas):
        local = {name: file.leaves[name][replica] for name in names}
        if all(tensor.isfinite().all() for tensor in local.values()):  # a diverged node starts from the average
            for name, tensor in local.items():
                rows[name][row].copy_(tensor)


def _local(file: WeightFile) -> list[str]:
    return [name for name in file.leaves if is_local(name, file.record.local_parameters)]


def staying_local(run: Run, file: WeightFile) -> list[str]:
    """Return the tensors that are local in both runs, if these have the same nodes."""
    return [name for name in _local(file) if is_local(name, run.local_parameters) and file.n == run.n]


def warn_of_other_model(run: Run) -> None:
    """Warn if a warm start takes another model than the one that the saved run reports."""
    if not isinstance(run.pretraining, Saved):
        return
    try:
        file = read_weight_file(Path(run.pretraining.path), verify=False)
    except (OSError, ValueError):  # the start itself reports it
        return

    def warn(text: str) -> None:
        warnings.warn(f"pretraining: got {file.path}, {text}", stacklevel=1)

    record = file.record
    if file.path.name == ENSEMBLE and record.best_step not in (None, file.step):
        best = f"the model that keep_best has kept (step {record.best_step})"
        warn(f"and starts from its last model (step {file.step}); for {best}, give {file.path.with_name(BEST)}")
    if run.starts == "own":
        return

    staying = staying_local(run, file) if run.starts == "same" else []
    if averaged := [name for name in _local(file) if name not in staying]:
        remedy = f"give n={file.n} and local_parameters={[*record.local_parameters]}, or starts=own for whole replicas"
        warn(f"and averages its local {listed(averaged)}; to keep them with their nodes, {remedy}")
    if record.needs_data(file.step):
        warn(f"whose recalibrated running statistics are not saved, and averages the replicas' own; {EXPORT}")
    if may_count_absent_nodes(file):
        warn(f"whose folder does not say which nodes have left, and averages these too; {EXPORT}")
