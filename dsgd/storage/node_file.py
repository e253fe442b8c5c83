"""Store each node's training examples and class counts in a run's folder, for readers without the data or the code."""

from __future__ import annotations

import zipfile
import zlib
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from dsgd.errors import InputError
from dsgd.storage.files import replacing
from dsgd.storage.hashes import PLACEHOLDER, check_hash, damaged, embed_hash

NODES = "nodes.npz"
MOST_BYTES = 2**31  # unpacked; a file that claims more is damaged


@dataclass(frozen=True, eq=False)
class NodeData:
    """The data of a run's n nodes. If all draw from the whole training set, one shard stands for all.

    Args:
        counted: True for the nodes that the last evaluation counts, (n,).
        shards: The ascending indices of each shard's examples.
        class_counts: The labels of each class in each shard, (shards, classes). A regression has 0 classes.
    """

    counted: np.ndarray
    shards: tuple[np.ndarray, ...]
    class_counts: np.ndarray

    def sizes(self) -> tuple[int, ...]:
        """Return each node's number of training examples."""
        sizes = tuple(map(len, self.shards))
        return sizes * len(self.counted) if len(sizes) == 1 else sizes


def write_node_data(folder: Path, nodes: NodeData) -> None:
    """Write the file, completely or not at all."""
    # The differences of ascending indices compress to about a byte each, and to almost nothing for a whole set.
    gaps = np.concatenate([np.diff(shard, prepend=0) for shard in nodes.shards])
    with replacing(folder / NODES) as temporary:
        with temporary.open("wb") as file:
            np.savez_compressed(
                file,
                counted=nodes.counted,
                sizes=[len(shard) for shard in nodes.shards],
                gaps=gaps.astype(np.min_scalar_type(gaps.max(initial=0))),
                class_counts=nodes.class_counts,
            )
        with zipfile.ZipFile(temporary, "a") as archive:
            archive.comment = PLACEHOLDER
        embed_hash(temporary)


def read_node_data(folder: Path) -> NodeData | None:
    """Read the file; None if the folder has none. Raise InputError if it is damaged."""
    path = folder / NODES
    if not path.is_file():
        return None
    check_hash(path)
    try:
        return _unpack(path)
    except (ValueError, KeyError, EOFError, MemoryError, RuntimeError, zipfile.BadZipFile, zlib.error) as error:
        raise damaged(path, error) from None


def _unpack(path: Path) -> NodeData:
    with zipfile.ZipFile(path) as archive:
        if sum(member.file_size for member in archive.infolist()) > MOST_BYTES:
            raise InputError("too large")

        def read(name: str, axes: int, kinds: str) -> np.ndarray:
            with archive.open(f"{name}.npy") as member:
                array = np.lib.format.read_array(member, allow_pickle=False)
            if array.ndim != axes or array.dtype.kind not in kinds or not len(array):
                raise InputError(f"{name} has another shape or type")
            return array

        counted = read("counted", 1, "b")
        sizes = read("sizes", 1, "i")
        gaps = read("gaps", 1, "u")
        class_counts = read("class_counts", 2, "i")

    if len(sizes) not in (1, len(counted)) or len(sizes) != len(class_counts) or sizes.sum() != len(gaps):
        raise InputError("its arrays do not fit together")
    shards = tuple(part.cumsum(dtype=np.int64) for part in np.split(gaps, sizes.cumsum()[:-1]))
    return NodeData(counted, shards, class_counts)
