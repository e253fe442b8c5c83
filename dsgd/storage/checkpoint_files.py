"""Find a run's checkpoints."""

from __future__ import annotations

import re
import warnings
from pathlib import Path

from dsgd.errors import InputError
from dsgd.storage.manifest import Damaged, check_files, manifest_of

FOLDER = "checkpoints"
TENSORS, STATE = "replicas.safetensors", "state.json"
NAME = re.compile(r"ckpt-\d+")


def generations(run_folder: Path) -> list[Path]:
    """List a run's checkpoints, oldest first, damaged ones included."""
    found = (run_folder / FOLDER).glob("ckpt-*")
    return sorted((path for path in found if NAME.fullmatch(path.name)), key=step_of)


def step_of(path: Path) -> int:
    """Return the step in a checkpoint's name."""
    return int(path.name.removeprefix("ckpt-"))


def is_checkpoint_file(file: Path) -> bool:
    """Return True for the file with the tensors of a checkpoint, also for its copy in `inputs/`."""
    return file.name == TENSORS and bool(NAME.fullmatch(file.parent.name))


def newest_checkpoint_file(run_folder: Path) -> Path | None:
    """Return the tensors' file of the newest intact checkpoint, if any. Warn of damaged ones."""
    for path in reversed(generations(run_folder)):
        try:
            manifest = manifest_of(path)
            if "shards" in manifest:
                raise InputError(f"path: got {path}, whose tensors are on shared storage; expected a finished run")
            check_files(path, manifest, (TENSORS, STATE))
            return path / TENSORS
        except Damaged as error:
            warnings.warn(f"pretraining: {error}; that checkpoint is passed over", stacklevel=1)
    return None
