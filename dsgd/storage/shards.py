"""Split named tensors (n, ...) into shards of some replicas each, and read and write them piece by piece.

A shard is a safetensors file, or the bytes after its header. The shard of no replicas has the tensors that all workers
share: those of twins with a single row. A template has the names, dtypes and shapes of all tensors, on the meta device.
"""

from __future__ import annotations

import json
import mmap
import sys
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.transfers import to_host

if TYPE_CHECKING:
    from torch import Tensor

Tensors = Mapping[str, "Tensor"]

PIECE = 2**22  # the most bytes in one message, read or write
LARGE_FILE = 2**28  # bytes
DTYPES = {  # torch's names, and those of safetensors
    **{f"float{bits}": f"F{bits}" for bits in (16, 32, 64)},
    **{f"{kind}{bits}": f"{kind[0].upper()}{bits}" for kind in ("int", "uint") for bits in (8, 16, 32, 64)},
    "bfloat16": "BF16",
    "bool": "BOOL",
    "complex64": "C64",
    "float8_e4m3fn": "F8_E4M3",
    "float8_e5m2": "F8_E5M2",
}


class TensorBytes:
    """The bytes of several tensors, one after another. `write` changes the tensors, if they are contiguous."""

    def __init__(self, tensors: Iterable[Tensor]) -> None:
        import torch

        flat = (to_host(tensor.detach()).contiguous() for tensor in tensors)
        self._views = [one.as_strided([one.numel()], [1]).view(torch.uint8).numpy().data for one in flat]
        self._bounds = [0, *accumulate(map(len, self._views))]
        self.size = self._bounds[-1]

    def read(self, start: int, size: int) -> bytes:
        return b"".join(self._views[k][within] for k, within, _ in overlaps(self._bounds, start, size))

    def write(self, start: int, piece: bytes) -> None:
        for k, within, part in overlaps(self._bounds, start, len(piece)):
            self._views[k][within] = memoryview(piece)[part]


def overlaps(bounds: Sequence[int], start: int, size: int) -> Iterator[tuple[int, slice, slice]]:
    """Yield the segments between `bounds` that a piece covers: the index, the part of the segment, and of the piece."""
    for k in range(max(0, bisect_right(bounds, start) - 1), len(bounds) - 1):
        if bounds[k] >= start + size:
            return
        low, high = max(start, bounds[k]), min(start + size, bounds[k + 1])
        yield k, slice(low - bounds[k], high - bounds[k]), slice(low - start, high - start)


def in_file_order(tensors: Tensors) -> dict[str, Tensor]:
    """Sort by name, with wide dtypes first, so that every tensor in a file is aligned."""
    return dict(sorted(tensors.items(), key=lambda item: (-item[1].element_size(), item[0])))


def empty_like(tensor: Tensor, device: str = "meta", rows: int | None = None) -> Tensor:
    """Return an uninitialized contiguous tensor like this one, on a device, and optionally with other `rows`."""
    import torch

    return torch.empty(tensor.shape if rows is None else (rows, *tensor.shape[1:]), dtype=tensor.dtype, device=device)


def shard_rows(template: Tensors, replicas: Sequence[int]) -> dict[str, Sequence[int]]:
    """Return the rows of each tensor in the shard of these replicas, in file order."""
    n, ordered = max(map(len, template.values())), in_file_order(template)
    return {name: replicas or range(len(one)) for name, one in ordered.items() if (len(one) == n) == bool(replicas)}


def worker_rows(template: Tensors, replicas: Sequence[int]) -> dict[str, Sequence[int]]:
    """Return the rows of each tensor that the worker of these replicas holds."""
    return shard_rows(template, replicas) | shard_rows(template, ())


def allocate(template: Tensors, replicas: Sequence[int]) -> dict[str, Tensor]:
    """Return uninitialized tensors on the CPU for the `worker_rows`."""
    return {
        name: empty_like(template[name], "cpu", len(rows)) for name, rows in worker_rows(template, replicas).items()
    }


def segments(template: Tensors, replicas: Sequence[int]) -> tuple[list[tuple[str, int]], list[int]]:
    """Return the rows of a shard as pairs (name, row), and the bounds between them in bytes."""
    rows = [(name, row) for name, some in shard_rows(template, replicas).items() for row in some]
    return rows, [0, *accumulate(template[name].nbytes // len(template[name]) for name, _ in rows)]


def describe(tensors: Tensors) -> dict[str, Any]:
    """Return the entries of a safetensors header. A dtype that the format lacks keeps torch's name."""
    entries, end = {}, 0
    for name, tensor in in_file_order(tensors).items():
        dtype, start, end = str(tensor.dtype).removeprefix("torch."), end, end + tensor.nbytes
        entries[name] = {"dtype": DTYPES.get(dtype, dtype), "shape": [*tensor.shape], "data_offsets": [start, end]}
    return entries


def template_of(entries: Mapping[str, Any]) -> dict[str, Tensor]:
    """Return the template that the entries of a header describe."""
    import torch

    names = {code: name for name, code in DTYPES.items()}
    return {
        name: torch.empty(one["shape"], dtype=getattr(torch, names.get(one["dtype"], one["dtype"])), device="meta")
        for name, one in entries.items()
        if name != "__metadata__"
    }


def header_of(tensors: Tensors, metadata: Mapping[str, str] | None = None) -> bytes:
    """Return the bytes of a safetensors file before those of its tensors."""
    text = json.dumps(({"__metadata__": metadata} if metadata else {}) | describe(tensors)).encode()
    text += b" " * (-(8 + len(text)) % 64)
    return len(text).to_bytes(8, "little") + text


def write_whole(tensors: Tensors, path: Path, metadata: Mapping[str, str]) -> None:
    """Write the file that `join_shards` would. Unlike the library, this keeps the order of the metadata."""
    with path.open("wb") as file:
        file.write(header_of(tensors, metadata))
        for tensor in in_file_order(tensors).values():
            content = TensorBytes([tensor])
            file.writelines(content.read(start, PIECE) for start in range(0, content.size, PIECE))


def join_shards(
    path: Path,
    template: Tensors,
    shards: Iterable[tuple[Sequence[int], Iterable[tuple[int, bytes]]]],
    metadata: Mapping[str, str] | None = None,
) -> None:
    """Write one safetensors file from shards: each has its replicas, and its pieces with their offsets."""
    header, entries = header_of(template, metadata), describe(template)
    with path.open("wb") as file:  # not mapped, since a full disk would then end the process by SIGBUS
        file.write(header)
        for replicas, pieces in shards:
            rows, bounds = segments(template, replicas)
            for start, piece in pieces:
                for k, within, part in overlaps(bounds, start, len(piece)):
                    name, row = rows[k]
                    first = len(header) + entries[name]["data_offsets"][0]
                    file.seek(first + row * (bounds[k + 1] - bounds[k]) + within.start)
                    file.write(memoryview(piece)[part])


def map_tensors(path: Path) -> dict[str, Tensor]:
    """Map a valid safetensors file copy-on-write: its tensors are writable, leave it unchanged, and outlive it."""
    import torch

    with path.open("rb") as file:
        first = 8 + int.from_bytes(file.read(8), "little")
        entries, size = json.loads(file.read(first - 8)), path.stat().st_size
        if sys.platform == "linux" and size > LARGE_FILE:
            # Linux refuses torch's mapping of a file that is larger than the memory. This one costs a file descriptor.
            mapped = mmap.mmap(file.fileno(), 0, flags=mmap.MAP_PRIVATE | mmap.MAP_NORESERVE)
            whole: Any = torch.frombuffer(mapped, dtype=torch.uint8).untyped_storage()
        else:
            whole = torch.UntypedStorage.from_file(str(path), False, size)
    # Each tensor gets a storage of its own, since a pickle has the whole storage of a view.
    found = {}
    for name, one in template_of(entries).items():
        start, end = entries[name]["data_offsets"]
        found[name] = torch.empty(0, dtype=one.dtype).set_(whole[first + start : first + end]).view(one.shape)
    return found
