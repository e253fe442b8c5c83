"""Store the final weights of a run's twins in its folder, and read them again."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.state import World, with_tensors
from dsgd.recording.checkpoints import open_state, path_of
from dsgd.storage.integrity import damage_of
from dsgd.storage.mirror import mirror_of
from dsgd.storage.run_folder import has_summary, read_summary
from dsgd.storage.snapshots import TWINS, read_leaves, write_leaves
from dsgd.training.engine.evaluation.trained_twins import twin_leaves
from dsgd.training.engine.result import Result

if TYPE_CHECKING:
    from torch import Tensor

HAS_TWINS = "has_twin_weights"  # in the summary


def write_twins(path: Path, result: Result) -> dict[str, Any]:
    """Write the twins, if there are any, and return what the summary says of them."""
    if not result.twin_params:
        return {}
    write_leaves(path / TWINS, result.twin_params)
    return {HAS_TWINS: True}


def read_twins(path: Path) -> dict[str, Tensor]:
    """Return the tensors of a finished run's twins; none if its folder has kept none.

    A folder of dsgd 0.4 or earlier has them only in its final training state, if that was small enough to stay.
    """
    if (path / TWINS).is_file():
        return read_leaves(path / TWINS)
    if not has_summary(path):  # the last evaluation was interrupted
        return {}
    checkpoint = path_of(path, read_summary(path).get("steps", 0))
    if not checkpoint.is_dir() or damage_of(path, checkpoint):
        return {}
    return twins_in(open_state(checkpoint, mirror_of(path)))


def twins_in(world: World) -> dict[str, Tensor]:
    """Return the tensors of the twins in a saved training state, which may be on shared storage."""
    if world.read_rows:
        world = with_tensors(world, world.read_rows([0]))
    return twin_leaves(world)
