"""Move checkpoints and results between the workers and their driver in pieces, so that no process holds all replicas.

A worker copies its own rows to the host and trains on. The driver then pulls the copies into one file, or has the
workers write them to shared storage. No single call takes long, so the timeout still tells a slow link from a loss.
"""

from __future__ import annotations

import tempfile
import time
import uuid
import warnings
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.backends.session import Place
from dsgd.ensemble.state import World, named_tensors, with_tensors
from dsgd.gossip.distributed.exchange import Blocks
from dsgd.storage.shards import PIECE, TensorBytes, empty_like, join_shards, map_tensors, segments, worker_rows
from dsgd.storage.shared import StorageError

if TYPE_CHECKING:
    from torch import Tensor

FIRST_PIECE, IN_FLIGHT = 2**16, 4  # bytes, and calls


@dataclass(frozen=True)
class ShardTraits:
    """The optional attributes of a keeper that writes shards itself. Any other gets tensors of a temporary file.

    Args:
        keep_shards: A method `(world, shards)` that saves a checkpoint; `world` has the template. It returns the saved
            state, or None if it has saved none.
        keep_replicas: A method `(step, shards)` that saves and returns the tensors of any other kind.
        shard_storage: The address of the shared storage, which every worker tests before it trains.
        scratch_folder: A folder for temporary files.
    """

    keep_shards: Callable[[World, WorkerShards], World | None] | None = None
    keep_replicas: Callable[[int, WorkerShards], dict[str, Tensor]] | None = None
    shard_storage: str = ""
    scratch_folder: Path | None = None


class WorkerShards:
    """The copies of one `kind` that the workers hold for the driver. All methods raise PlaceLost.

    The kind is "state", "snapshot", "result", "best" or "twins". For a state, `world` has all but the tensors' numbers.
    """

    def __init__(self, workers: Sequence[Place], blocks: Blocks, kind: str, timeout: float) -> None:
        self.workers, self.kind, self.timeout = workers, kind, timeout
        self.template, self.world = workers[0].ask("describe", kind)(timeout)
        self.size = sum(tensor.nbytes for tensor in self.template.values())
        shards = [*zip(workers, blocks, strict=True), (workers[0], ())]
        if kind == "twins":  # one row, of which every worker has a copy
            shards = [(workers[0], (0,))]
        self._shards = [(worker, replicas) for worker, replicas in shards if segments(self.template, replicas)[0]]

    def write(self, path: Path, metadata: Mapping[str, str] | None = None) -> None:
        """Pull all shards into one safetensors file."""
        join_shards(path, self.template, self._pull(), metadata)

    def _pull(self) -> Iterator[tuple[Sequence[int], Iterator[tuple[int, bytes]]]]:
        for worker, replicas in self._shards:
            ask = partial(worker.ask, "read_piece", self.kind, bool(replicas))
            yield replicas, _in_pieces(ask, segments(self.template, replicas)[1][-1], self.timeout)

    def mapped(self) -> dict[str, Tensor]:
        """Return the tensors, mapped from a temporary file that takes disk space until they are freed."""
        try:
            with tempfile.TemporaryDirectory(prefix="dsgd-", ignore_cleanup_errors=True) as folder:
                self.write(path := Path(folder, self.kind))
                found = map_tensors(path)
        except OSError as error:
            reason = f"{tempfile.gettempdir()} cannot take the replicas ({error.strerror})"
            warnings.warn(f"{reason}, so they are kept in memory; set TMPDIR or out", stacklevel=2)
            found = {name: empty_like(tensor, "cpu") for name, tensor in self.template.items()}
            for replicas, pieces in self._pull():
                content = TensorBytes(found[name][row] for name, row in segments(self.template, replicas)[0])
                for start, piece in pieces:
                    content.write(start, piece)
        return {name: found[name] for name in self.template}

    def upload(self, folder: str) -> dict[str, dict[str, Any]]:
        """Let each worker write its shard into a folder of the storage; return replicas, size and hash by file name.

        Raises:
            StorageError: A worker could not write. All workers have ended their writing.
        """
        # A worker that was cut off may still write, so no two attempts at a checkpoint use the same names.
        attempt = uuid.uuid4().hex[:8]
        shards = {f"shard-{attempt}-{k:04d}.safetensors": shard for k, shard in enumerate(self._shards)}
        files, pause = dict[str, Any](), 0.005
        while len(files) < len(shards):
            asked = {
                name: worker.ask("upload", self.kind, bool(replicas), f"{folder}/{name}")
                for name, (worker, replicas) in shards.items()
                if name not in files
            }
            files |= {name: found for name, answer in asked.items() if (found := answer(self.timeout))}
            time.sleep(pause := min(2 * pause, 0.1))
        if problem := next((found for found in files.values() if isinstance(found, str)), ""):
            raise StorageError(problem)
        return {name: {**files[name], "replicas": [*map(int, replicas)]} for name, (_, replicas) in shards.items()}


def state_template(world: World) -> World:
    """Return a state with its tensors on the meta device."""
    return with_tensors(world, {name: empty_like(tensor) for name, tensor in named_tensors(world).items()})


def send_state(worker: Place, world: World, replicas: Sequence[int], timeout: float) -> World:
    """Send a worker its rows of a state, unless it can read them from storage. Return the state's template."""
    if world.read_rows:
        return world
    tensors, template = named_tensors(world), named_tensors(world := state_template(world))
    content = TensorBytes(tensors[name][row] for name, rows in worker_rows(template, replicas).items() for row in rows)
    worker.ask("expect", template, replicas)(timeout)
    for _ in _in_pieces(lambda at, size: worker.ask("write_piece", at, content.read(at, size)), content.size, timeout):
        pass
    return world


def _in_pieces(
    ask: Callable[[int, int], Callable[[float], Any]], total: int, timeout: float
) -> Iterator[tuple[int, Any]]:
    """Call `ask(start, size)` for consecutive pieces of `total` bytes, a few at once; yield each start and answer."""
    start, size = 0, FIRST_PIECE
    pending: deque[tuple[int, int, float, Callable[[float], Any]]] = deque()
    while start < total or pending:
        while start < total and len(pending) < IN_FLIGHT:
            pending.append((start, size, time.monotonic(), ask(start, size)))
            start += size
        at, asked, began, answer = pending.popleft()
        found = answer(timeout)
        # Gossip shares the link and has the same timeout, so pieces stay as small as a slow link needs.
        fast = time.monotonic() - began < timeout / 30
        size = min(PIECE, 2 * asked) if fast else max(FIRST_PIECE, asked // 2)
        yield at, found
