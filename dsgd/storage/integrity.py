"""Find the damaged array files of finished runs, without loading their tensors."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from dsgd.storage.hashes import check_hash, damaged
from dsgd.storage.input_hashes import check_copy, input_copies
from dsgd.storage.inputs import FOLDER as INPUTS
from dsgd.storage.manifest import Damaged, check_files, manifest_of
from dsgd.storage.model_record import MODEL_RECORD
from dsgd.storage.node_file import NODES, read_node_data
from dsgd.storage.run_folder import CONFIG, TRAFFIC, is_finished, read_summary
from dsgd.storage.run_index import TUNING
from dsgd.storage.run_record import is_running
from dsgd.storage.snapshots import BEST, ENSEMBLE, TWINS, snapshot_path, snapshot_steps
from dsgd.storage.traffic_file import kept_ledger

CHECKPOINTS = "checkpoints"


def finished_runs(folder: Path) -> Iterator[Path]:
    """Yield the finished runs in a folder of any kind, except those that a process is using."""
    for run in (folder, *sorted(folder.glob("runs/[!.]*")), *sorted(folder.glob(f"{TUNING}/runs/[!.]*"))):
        with suppress(OSError, ValueError):  # other readers report a damaged summary
            if (run / CONFIG).is_file() and is_finished(run, read_summary(run)) and not is_running(run):
                yield run


def damaged_files(run: Path) -> dict[Path, str]:
    """Return the damaged array files and checkpoints of a run, each with a message that has the remedy."""
    files = [run / name for name in (ENSEMBLE, BEST, TWINS, MODEL_RECORD, NODES, TRAFFIC)]
    files += [snapshot_path(run, step) for step in snapshot_steps(run)]
    checkpoints = [path for path in sorted(run.glob(f"{CHECKPOINTS}/ckpt-*")) if not path.suffix]
    paths = [*filter(Path.is_file, files), *input_copies(run), *checkpoints]
    return {path: message for path in paths if (message := damage_of(run, path))}


def damage_of(run: Path, path: Path) -> str:
    """Return the message for a damaged array file or checkpoint of a run; empty for any other path."""
    top, *below = path.relative_to(run).parts
    try:
        if top == INPUTS:
            check_copy(run, path)
        elif top == CHECKPOINTS:
            _check_checkpoint(run / top / below[0])
        elif top == NODES:
            read_node_data(run)
        elif top == TRAFFIC:
            kept_ledger(run)
        elif path.suffix == ".safetensors" and not check_hash(path):
            _check_header(path)
    except (OSError, ValueError) as error:
        return str(error)
    return ""


def is_checkpoint(run: Path, path: Path) -> bool:
    """Return True for a checkpoint, which a finished run's results do not need."""
    return path.parent == run / CHECKPOINTS


def _check_checkpoint(path: Path) -> None:
    try:
        manifest = manifest_of(path)
        check_files(path, manifest, manifest.get("files", ()))
    except Damaged as error:
        raise Damaged(f"{error}; restore it from a backup, or delete {path}: the results do not need it") from None


def _check_header(path: Path) -> None:
    from safetensors import SafetensorError, safe_open

    try:
        with safe_open(str(path), "np"):
            pass
    except SafetensorError as error:
        raise damaged(path, error) from None
