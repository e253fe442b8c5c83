"""Save checkpoints while a run trains, and stop the run on request."""

from __future__ import annotations

import contextlib
import errno
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from numbers import Real
from typing import TYPE_CHECKING, Any

from dsgd.backends.supervisor import PlaceLost
from dsgd.backends.transfer import WorkerShards
from dsgd.errors import bad_value
from dsgd.recording.checkpoints import (
    FOLDER,
    KEPT,
    SHARDED,
    NotKept,
    generations,
    make_way,
    open_state,
    path_of,
    save,
    size_of,
    step_of,
)
from dsgd.storage.files import FULL, remedy, room
from dsgd.storage.manifest import MANIFEST, remove
from dsgd.storage.mirror import Superseded, mirror_of
from dsgd.storage.replica_files import SavedLeaves, write_replicas
from dsgd.storage.shards import describe
from dsgd.storage.shared import StorageError
from dsgd.storage.snapshots import BEST, ENSEMBLE, TWINS, load_tensors, snapshot_path, write_leaves

if TYPE_CHECKING:
    from pathlib import Path

    from torch import Tensor

    from dsgd.ensemble.ledger import Ledger
    from dsgd.storage.run_folder import RunFolder
    from dsgd.training.simulation import World

Write = Callable[["Path"], Mapping[str, Any]] | None  # see `save`

BUFFERS = "buffers"  # in the summary: their dtypes and shapes, which a training state lacks
FINAL_STATE = "the final training state, which extending the run and restoring its files need"
ON_FULL_DISK = ("continue", "stop")
MOST_LAST = 2**28  # bytes; a run among many does not write a larger final state only to delete it


@dataclass(frozen=True)
class Keeping:
    """The checkpoint settings of a run.

    Args:
        checkpoint_every: The steps between two checkpoints; 0 saves none by steps.
        on_full_disk: If a checkpoint cannot be written, "continue" the run or "stop" it.
        checkpoint_minutes: The longest time between two checkpoints; 0 saves none by time.
        final_state_mb: The largest final training state that is kept, so that the run can get more steps.
    """

    checkpoint_every: int = 200
    on_full_disk: str = "continue"
    checkpoint_minutes: float = 10.0
    final_state_mb: float = 32.0

    def __post_init__(self) -> None:
        for name in ("checkpoint_every", "checkpoint_minutes", "final_state_mb"):
            if not isinstance(value := getattr(self, name), Real) or not math.isfinite(value):
                raise bad_value(name, value, "a finite number (0 switches it off)")


@dataclass
class FolderKeeper:
    """Saves checkpoints in a run's folder, and can ask the run to stop.

    `steps` is the length of the run. `wished` says if the run should stop. `warn` reports a checkpoint that could not
    be written, once until another one succeeds. `seconds` is the training time before a resume. The `damaged`
    checkpoints are removed after the next complete one. A run among many has `in_stack_of`, the number of runs that
    share its time; it keeps no other checkpoint than its final state once it is finished.
    """

    folder: RunFolder
    keeping: Keeping
    steps: int
    origin: Mapping[str, str]
    wished: Callable[[], bool]
    warn: Callable[[str], None]
    seconds: float = 0.0
    damaged: Sequence[Path] = ()
    failure: Exception | None = None  # the first since the last checkpoint; the error that stops a run remains
    began: float = field(default_factory=time.perf_counter)

    optional: bool = False
    in_stack_of: int = 0
    last: int | None = None  # the step of `keep_last`, which is earlier than `steps` in a run that stops early
    has_replicas: bool = False  # `keep_last` has written them
    trained_names: Sequence[str] = ()  # of the parameters in the final state
    lost: set[str] = field(default_factory=set)  # what the disk had no room for at the run's end
    forgets = True

    def __post_init__(self) -> None:
        self.mirror, self.scratch_folder = mirror_of(self.folder.path), self.folder.path
        self.shard_storage = self.mirror.storage.address if self.mirror else ""

    @property
    def interval(self) -> float:
        return 60 * self.keeping.checkpoint_minutes

    @property
    def in_sweep(self) -> bool:
        return bool(self.in_stack_of)

    @property
    def most_last_bytes(self) -> float:
        return max(MOST_LAST, 1e6 * self.keeping.final_state_mb) if self.in_stack_of and not self.every else math.inf

    def elapsed(self) -> float:
        """Return the run's training time so far."""
        return self.seconds + (time.perf_counter() - self.began) / max(1, self.in_stack_of)

    @property
    def every(self) -> int:
        return self.keeping.checkpoint_every

    def keep(self, world: World) -> None:
        """Write a checkpoint. The last step is left to `keep_last`."""
        if world.step != self.steps:
            self._save(world)

    def keep_last(self, world: World, params: Mapping[str, Tensor]) -> None:
        """Write the trained replicas, and a checkpoint from which a resume only has to measure.

        Both are a precaution: if the disk refuses them, the run goes on. `finish` reports a result that does not fit.
        """
        self.last = world.step
        with contextlib.suppress(Exception), self.noting_loss(FINAL_STATE):
            write_leaves(self.folder.path / ENSEMBLE, params, self.folder.attackers)
            self.has_replicas = True
            self._save_last(world)

    def keep_shards(self, world: World, shards: WorkerShards) -> World | None:
        """Write a checkpoint whose tensors the workers hold. Return the saved state, or None if there is no new one."""
        path = (self._save_last if world.last else self._save)(world, partial(self._write_shards, shards))
        return open_state(path, self.mirror) if path else None

    def keep_replicas(self, step: int, shards: WorkerShards) -> dict[str, Tensor]:
        """Write a snapshot, the result, the best replicas or the twins from the workers, and map the file."""
        run = self.folder.path
        paths = {"snapshot": snapshot_path(run, step), "result": run / ENSEMBLE, "best": run / BEST}
        path = paths.get(shards.kind, run / TWINS)
        attackers = self.folder.attackers if shards.kind in paths else ()
        self.fitted(lambda: write_replicas(path, shards.write, shards.size, attackers))
        tensors = load_tensors(path)
        leaves = SavedLeaves({name: tensors[name] for name in shards.template})
        leaves.path = path
        return leaves

    def upload(self, commit: Path | None = None) -> None:
        """Copy the run's folder to its shared storage, if it has one. See `Mirror.upload`."""
        if self.mirror:
            self.mirror.upload(self.folder.path, commit)

    def _write_shards(self, shards: WorkerShards, file: Path) -> dict[str, Any]:
        """Pull the shards into a file, or have them written to shared storage and return their manifest entries."""
        if not (mirror := self.mirror):
            shards.write(file)
            return {}
        folder = mirror.name_of(path_of(self.folder.path, shards.world.step))
        try:
            return {"format": SHARDED, "tensors": describe(shards.template), "shards": shards.upload(folder)}
        except StorageError:
            with contextlib.suppress(StorageError):
                mirror.remove_orphans(self.folder.path)
            raise

    def _save(self, world: World, write: Write = None) -> Path | None:
        """Write a checkpoint, after all earlier measurements. If that fails, the older checkpoints remain."""
        seconds, path = self.elapsed(), None
        try:
            self.folder.flush()
            path = self.fitted(lambda: save(self.folder.path, world, self.origin, seconds, self.damaged, write))
            self.damaged = ()
            self.upload(path / MANIFEST)
            if not self._stops:
                self.failure = None
        except PlaceLost, Superseded:
            raise
        except Exception as error:  # also a tensor that safetensors does not take, or no memory for its copy
            self._not_kept(error, world.ensemble.params.matrix.nbytes)
        return path

    def _save_last(self, world: World, write: Write = None) -> Path | None:
        """Write the state after the last step, if there is room for it."""
        self.last, path = world.step, path_of(self.folder.path, world.step)
        self.trained_names = world.ensemble.params.layout.names
        if self.has_last:  # the run was resumed from it
            return None
        try:
            self.folder.flush()
            save(self.folder.path, world, self.origin, self.elapsed(), write=write)
            self.damaged = [found for found in self.damaged if found.name != path.name]
            self.upload()
        except (NotKept, OSError, StorageError) as error:
            would_stay = world.ensemble.params.matrix.nbytes <= 1e6 * self.keeping.final_state_mb
            if _number(error) in FULL and would_stay:
                self.lost.add(FINAL_STATE)
            return None
        return path

    @property
    def has_last(self) -> bool:
        """True if the folder has the checkpoint of `keep_last`."""
        return any(step_of(found) == self.last for found in generations(self.folder.path) if found not in self.damaged)

    def finish(self, params: Mapping[str, Tensor], traffic: Ledger | None = None, **facts: object) -> dict[str, Any]:
        """Write the result and the summary, and remove the checkpoints that are not kept. Return the summary."""
        path = self.folder.path
        buffers = {name: leaf for name, leaf in params.items() if name not in self.trained_names}
        if self.trained_names and buffers:
            entries = describe(buffers)
            facts[BUFFERS] = {name: {key: entries[name][key] for key in ("dtype", "shape")} for name in buffers}
        try:
            summary = self.folder.finish(None if self.has_replicas else params, traffic, **facts)
        except OSError as error:
            if error.errno not in FULL:
                raise
            # The precautions must not take the room of the result, or of the checkpoint before them.
            self._give_up_final_state()
            if not isinstance(params, SavedLeaves):  # else that file is the only copy
                (path / ENSEMBLE).unlink(missing_ok=True)
            summary = self.fitted(lambda: self.folder.finish(params, traffic, **facts))
        self._remove(1e6 * self.keeping.final_state_mb)
        if self.lost:
            self.warn(f"warning: the disk is full, so {path} has its model but lacks {' and '.join(sorted(self.lost))}")
        return summary

    def write_result[Written](self, write: Callable[[], Written]) -> Written:
        """Call `write` for a file that the run's models need. On a full disk it takes the final state's room."""
        try:
            return self.fitted(write)
        except OSError as error:
            if error.errno not in FULL:
                raise
        self._give_up_final_state()
        return write()

    @contextlib.contextmanager
    def noting_loss(self, name: str) -> Iterator[None]:
        """Note a name for the warning of `finish` if the block fails on a full disk."""
        try:
            yield
        except OSError as error:
            if error.errno in FULL:
                self.lost.add(name)
            raise

    def _give_up_final_state(self) -> None:
        self._remove(1e6 * self.keeping.final_state_mb)  # a larger one is no loss
        if self.has_last:
            self.lost.add(FINAL_STATE)
        self._remove(most=0)

    def _remove(self, most: float) -> None:
        """Remove the final state if it has more than `most` bytes, and the other checkpoints of a run among many."""
        for age, found in enumerate(reversed(generations(self.folder.path))):
            if step_of(found) not in (self.last, self.steps):
                if self.in_stack_of or age > KEPT:
                    remove(found)
            elif found in self.damaged or size_of(found) > most:
                remove(found)
        with contextlib.suppress(OSError):  # if there are others
            (self.folder.path / FOLDER).rmdir()

    def fitted[Written](self, write: Callable[[], Written]) -> Written:
        """Call `write`; while the disk is full, delete old checkpoints, but never the newest complete one."""
        while True:
            try:
                return write()
            except (NotKept, OSError) as error:
                if _number(error) not in FULL or not make_way(self.folder.path, self.damaged):
                    raise

    def stopping(self) -> bool:
        return self.wished() or (self.failure is not None and self._stops)

    @property
    def _stops(self) -> bool:
        """True if the run stops when a checkpoint cannot be written."""
        return self.keeping.on_full_disk == "stop" and self.every > 0

    def _not_kept(self, error: Exception, result: int) -> None:
        """Store the error, and warn about it, and about a final result of `result` bytes that will not fit either."""
        with contextlib.suppress(OSError):  # the disk may be full
            self.folder.event("not_kept", error=str(error))
        if self.failure is None:
            self.failure = error
            kept = generations(self.folder.path)
            there = f"the newest is of step {step_of(kept[-1])}" if kept else "there is none before it"
            goes_on = "stops" if self._stops else "goes on"
            self.warn(f"warning: {error}; {there}, and the run {goes_on}{self._of_result(error, result)}")

    def _of_result(self, error: Exception, size: int) -> str:
        cause = error.__cause__ or error
        fits = _number(error) != errno.EDQUOT and room(self.folder.path) >= size
        return "" if self._stops or fits else f"; its result of {size} bytes will not fit either: {remedy(cause)}"


def _number(error: BaseException) -> int | None:
    """Return the system's error number for a failed write."""
    return getattr(error.__cause__ if isinstance(error, NotKept) else error, "errno", None)
