"""Save and load snapshots: the parameters of all replicas as a safetensors file."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.torch_files import torch_file_problem
from dsgd.ensemble.transfers import to_host
from dsgd.errors import InputError
from dsgd.platforms import on_windows
from dsgd.storage.hashes import check_hash, remedy_for
from dsgd.storage.replica_files import ATTACKERS as ATTACKERS
from dsgd.storage.replica_files import SavedLeaves, write_replicas
from dsgd.storage.shards import LARGE_FILE, map_tensors, write_whole

if TYPE_CHECKING:
    from torch import Tensor

FOLDER, ENSEMBLE, BEST = "snapshots", "ensemble.safetensors", "best.safetensors"
TWINS = "twins.safetensors"


def snapshot_path(run: Path, step: int) -> Path:
    """Return the path of the snapshot after `step` steps in a run's folder."""
    return run / FOLDER / f"step-{step:06d}.safetensors"


def snapshot_steps(run: Path) -> list[int]:
    """Return the steps of all snapshots in the run's folder, ascending."""
    found = (re.fullmatch(r"step-(\d+)\.safetensors", path.name) for path in (run / FOLDER).glob("step-*.safetensors"))
    return sorted(int(match[1]) for match in found if match)


def own_leaves(leaves: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Copy the tensors to the CPU, each with its own memory: a view of one matrix would save all of it."""
    return {name: to_host(leaf.detach()).clone().contiguous() for name, leaf in leaves.items()}


def write_leaves(
    path: Path, leaves: Mapping[str, Tensor], attackers: Sequence[int] = (), with_record: bool = True
) -> None:
    """Write tensors (n, ...) by name to a safetensors file, completely or not at all. The folder is created.

    `attackers` are the rows that are no honest replicas. `with_record` says that the folder's model record applies.
    """
    if not (isinstance(leaves, SavedLeaves) and leaves.path == path and path.exists()):
        size = sum(leaf.nbytes for leaf in leaves.values())
        write_replicas(path, partial(write_whole, leaves), size, attackers, with_record)


def save_tensors(tensors: dict[str, Tensor], path: Path) -> None:
    """Write a safetensors file. Raise OSError for disk errors, which the library reports as text only."""
    from safetensors import SafetensorError
    from safetensors.torch import save_file

    path.touch()
    mode = path.stat().st_mode  # by the user's umask; the library creates files that only the owner can read
    try:
        save_file(tensors, path)
        path.chmod(mode)
    except SafetensorError as error:
        if system := re.search(r"\(os error (\d+)\)", str(error)):
            # Windows has numbers of its own, which OSError translates from its fourth argument.
            number = OSError(int(system[1]), "", None, int(system[1])).errno or 0
            raise OSError(number, os.strerror(number)) from None
        raise


def load_tensors(path: Path) -> dict[str, Tensor]:
    """Map a safetensors file into memory; on Windows copy it, since a mapped file cannot be replaced or removed."""
    from safetensors import safe_open
    from safetensors.torch import load_file

    if os.path.getsize(path) > LARGE_FILE and not on_windows():
        with safe_open(str(path), "np"):  # checks the header
            return map_tensors(path)
    tensors: dict[str, Tensor] = load_file(str(path))
    return {name: tensor.clone() for name, tensor in tensors.items()} if on_windows() else tensors


def read_leaves(path: Path, verify: bool = True) -> dict[str, Tensor]:
    """Read the tensors (n, ...) of a safetensors file by name. Raise ValueError if it is not one, or is damaged."""
    from safetensors import SafetensorError

    if not path.is_file():
        remedy = f": {remedy_for(path)}" if path.with_name("summary.json").is_file() else ""
        raise FileNotFoundError(f"{path}: no such file; expected the folder of a finished run{remedy}")
    if verify:
        check_hash(path)
    if problem := torch_file_problem(path):
        raise InputError(f"{path}: {problem}")
    try:
        return load_tensors(path)
    except (SafetensorError, OSError) as error:
        raise InputError(
            f"{path}: got a file that is not safetensors ({error}); expected an ensemble as dsgd writes it: "
            + remedy_for(path)
        ) from None


def read_metadata(path: Path) -> dict[str, str]:
    from safetensors import safe_open

    with safe_open(str(path), "np") as file:
        return file.metadata() or {}


def attackers_in(path: Path) -> list[int]:
    return [*map(int, re.findall(r"\d{1,9}", read_metadata(path).get(ATTACKERS, "")))]


def read_honest_leaves(path: Path) -> dict[str, Tensor]:
    """Read the tensors (n, ...) of a file without the rows of its attackers."""
    leaves = read_leaves(path)
    if not (attackers := {*attackers_in(path)}):
        return leaves
    return {
        name: leaf[[row for row in range(len(leaf)) if row not in attackers]] if leaf.dim() else leaf
        for name, leaf in leaves.items()
    }


def read_snapshot(path: Path, layout: Layout) -> Params:
    """Read a snapshot's honest replicas in a layout. Raise ValueError naming the first tensor that does not fit."""
    import torch

    leaves = read_honest_leaves(path)
    for name, shape in zip(layout.names, layout.shapes, strict=True):
        found = tuple(leaves[name].shape[1:]) if name in leaves else None
        if found != shape:
            raise InputError(f"{path}: got {name} with shape {found}; expected {shape}, as the model has")
    return Params(torch.cat([leaves[name].reshape(len(leaves[name]), -1) for name in layout.names], dim=1), layout)
