"""Write and read checkpoints: the full training state on disk, from which a run continues with identical results.

    RUN/checkpoints/ckpt-000120/{replicas.safetensors, state.json, MANIFEST.json}

A checkpoint is complete or does not exist. The tensors are named by their path, `ensemble/memory/optimizer/momentum`.
In format 2 they are in shards on shared storage, which the manifest lists, in place of replicas.safetensors.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

from dsgd._version import __version__
from dsgd.ensemble.ledger import ledger_from
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.state import Memory, State, named_tensors, tensor_name
from dsgd.errors import InputError, UserError
from dsgd.recording.identity import Numbers, recorded_identity
from dsgd.storage.checkpoint_files import FOLDER as FOLDER
from dsgd.storage.checkpoint_files import STATE as STATE
from dsgd.storage.checkpoint_files import TENSORS as TENSORS
from dsgd.storage.checkpoint_files import generations as generations
from dsgd.storage.checkpoint_files import step_of as step_of
from dsgd.storage.files import naming, not_written
from dsgd.storage.manifest import Damaged, check_files, manifest_of, remove, sealing
from dsgd.storage.mirror import Mirror, mirror_of
from dsgd.storage.replica_files import unshared
from dsgd.storage.shards import template_of
from dsgd.storage.shared import SHARD, StorageError, StoredShards
from dsgd.storage.snapshots import load_tensors, save_tensors
from dsgd.training.simulation import World

if TYPE_CHECKING:
    from torch import Tensor

FORMAT, SHARDED = 1, 2
KEPT = 3  # checkpoints

Place = tuple[str, ...]
Tell = Callable[[str], None]


class NotKept(UserError, RuntimeError):
    """A checkpoint could not be written; the older ones are unchanged."""


class Refused(InputError):
    """The checkpoint is complete, but this release cannot use it."""


@dataclass(frozen=True)
class Checkpoint:
    """The training state read from `path`, the `seconds` that its run had trained, and what identifies that run."""

    path: Path
    world: World
    seconds: float
    numbers: Numbers
    origin: Mapping[str, str]
    versions: Mapping[str, str]

    @property
    def logged(self) -> int:
        """Return the step up to which the log was complete when the state was saved."""
        return self.world.step - self.world.last


def save(
    run_folder: Path,
    world: World,
    origin: Mapping[str, str],
    seconds: float,
    damaged: Iterable[Path] = (),
    write: Callable[[Path], Mapping[str, Any]] | None = None,
) -> Path:
    """Write a checkpoint, then remove the damaged ones, and all but the newest three up to it.

    A state after the last step may not stay, so it pushes no other one out.
    If workers hold the tensors, `write(file)` writes them, or returns the manifest's entries for their shards.

    Raises:
        NotKept: It could not be written; the message has path, size and reason.
    """
    import torch

    path = path_of(run_folder, world.step)
    tensors = named_tensors(world)
    state = {"origin": dict(origin), "seconds": seconds, **_described(world)}
    if not world.last and (numbers := recorded_identity(run_folder).numbers):
        state["numbers"] = numbers
    note = {"format": FORMAT, "versions": {"dsgd": __version__, "torch": torch.__version__}}
    try:
        with naming(path, sum(tensor.nbytes for tensor in tensors.values())), sealing(path, note) as temporary:
            if write:
                note.update(write(temporary / TENSORS))
            else:
                save_tensors(unshared(tensors), temporary / TENSORS)
            (temporary / STATE).write_text(json.dumps(state, indent=2) + "\n", encoding="utf-8")
    except OSError as error:
        raise NotKept(f"checkpoint {not_written(path, error)}") from error
    if world.last:
        return path
    for bad in damaged:
        if bad != path:
            remove(bad)
    for old in [found for found in generations(run_folder) if step_of(found) < world.step][: 1 - KEPT]:
        remove(old)
    return path


def path_of(run_folder: Path, step: int) -> Path:
    """Return the folder of the checkpoint after so many steps."""
    return run_folder / FOLDER / f"ckpt-{step:06d}"


def size_of(path: Path) -> int:
    """Return the bytes of a checkpoint's tensors."""
    if (path / TENSORS).exists():
        return (path / TENSORS).stat().st_size
    return sum(shard["bytes"] for shard in manifest_of(path).get("shards", {}).values())


def make_way(run_folder: Path, damaged: Iterable[Path] = ()) -> bool:
    """Remove the least useful checkpoint: a damaged one, else the oldest. Return False if there is none to remove.

    The newest complete checkpoint stays, because the run can only continue from there.
    """
    spare = [path for path in damaged if path.exists()]
    spare += [path for path in generations(run_folder) if path not in spare][:-1]
    if spare:
        remove(spare[0])
    return bool(spare) and not spare[0].exists()


def latest(
    run_folder: Path, *, strict: bool = False, tell: Tell = print, until: int | None = None
) -> Checkpoint | None:
    """Load the newest intact checkpoint; return None if there is none. `tell` receives warnings about damaged ones.

    Checkpoints after the step `until` are passed over.

    Raises:
        Damaged: The newest one is damaged, and `strict` is set.
        Refused: It has another format.
    """
    damaged: list[Damaged] = []
    found = None
    for path in reversed(generations(run_folder)):
        if until is not None and step_of(path) > until:
            continue
        try:
            found = load(path)
            break
        except Damaged as error:
            if strict:
                raise
            damaged.append(error)
    for why in damaged:
        tell(f"{why}; {f'{found.path.name} is taken instead' if found else 'there is no older one'}")
    return found


def load(path: Path) -> Checkpoint:
    """Load the checkpoint in a folder.

    Raises:
        Damaged: Its bytes have changed; this is checked before anything is parsed.
        Refused: It has another format.
    """
    manifest = manifest_of(path)
    if (written := manifest.get("format")) not in (FORMAT, SHARDED):
        raise Refused(
            f"{path} has format {written}, and this dsgd {__version__} reads {FORMAT} and {SHARDED}; "
            "use the dsgd that wrote it"
        )
    check_files(path, manifest, (TENSORS, STATE) if written == FORMAT else (STATE,))
    state = json.loads((path / STATE).read_text(encoding="utf-8"))
    world = open_state(path, mirror_of(path), verify=True)
    return Checkpoint(path, world, state["seconds"], state.get("numbers", ()), state["origin"], manifest["versions"])


def open_state(path: Path, mirror: Mirror | None, verify: bool = False) -> World:
    """Return the state in a checkpoint without loading its tensors. With `verify`, raise Damaged for a bad shard."""
    manifest, state = manifest_of(path), json.loads((path / STATE).read_text(encoding="utf-8"))
    shards = _stored_shards(path, manifest, state["n"], mirror) if manifest["format"] == SHARDED else None
    if shards and verify:
        shards.verify()
    named = shards.template if shards else load_tensors(path / TENSORS)
    tensors, layout = {_place(name): tensor for name, tensor in named.items()}, _layout(state)
    _refuse_misfits(path, state, tensors, layout)
    return replace(_world(state, tensors, layout), read_rows=shards.read if shards else None)


def _stored_shards(path: Path, manifest: Mapping[str, Any], n: int, mirror: Mirror | None) -> StoredShards:
    files = manifest.get("shards", {})
    replicas = sorted(replica for shard in files.values() for replica in shard["replicas"])
    if replicas != [*range(n)] or not all(map(SHARD.fullmatch, files)):
        raise Damaged(f"{path} does not list the shards of its {n} replicas")
    if not (mirror and mirror.has_copy):
        raise StorageError(
            f"{path} has its tensors on shared storage; resume into a new folder with --storage "
            f"(in Python storage=), or delete {path.parent} to start again"
        )
    return StoredShards(f"{mirror.storage.address}/{mirror.name_of(path)}", files, template_of(manifest["tensors"]))


def _refuse_misfits(path: Path, state: Mapping[str, Any], tensors: Mapping[Place, Tensor], layout: Layout) -> None:
    """Raise Refused if a tensor's shape or number type differs from the description."""
    params = {("ensemble", "params"), *(("twins", name, "params") for name in state["twins"])}
    if missing := params - tensors.keys():
        raise Refused(f"{path} lacks {', '.join(map(tensor_name, missing))}")
    for place, tensor in tensors.items():
        # A fair twin has a row for each replica, any other a single one.
        single = place[0] == "twins" and "twin" not in state["twins"].get(place[1], ())
        rows = 1 if single else state["n"]
        given = str(tensor.dtype), tuple(tensor.shape)
        expected = (state["dtype"], (rows, layout.d)) if place in params else (given[0], (rows, *given[1][1:]))
        if given != expected:
            raise Refused(
                f"{path} holds {tensor_name(place)} as {given[0]} {given[1]}, "
                f"its layout asks for {expected[0]} {expected[1]}"
            )


def _described(world: World) -> dict[str, Any]:
    """Return everything in a training state except its tensors, in JSON's types."""
    params = world.ensemble.params
    others = ("ensemble", "twins", "traffic", "read_rows")
    plain = {f.name: getattr(world, f.name) for f in fields(world) if f.name not in others}
    plain = {name: value for name, value in plain.items() if value or name not in ("last", "plateau")}
    return {
        "world": plain,
        "traffic": world.traffic and world.traffic.record(),
        "n": params.rows,
        "dtype": str(params.matrix.dtype),
        "layout": {"names": params.layout.names, "shapes": params.layout.shapes},
        "ensemble": list(world.ensemble.memory),
        "twins": {name: list(twin.memory) for name, twin in world.twins.items()},
    }


def _world(state: Mapping[str, Any], tensors: Mapping[Place, Tensor], layout: Layout) -> World:
    """Rebuild the training state."""

    def within(*above: str) -> dict[Place, Tensor]:
        return {place[len(above) :]: t for place, t in tensors.items() if place[: len(above)] == above}

    ensemble = _state(within("ensemble"), state["ensemble"], layout)
    twins = {name: _state(within("twins", name), owners, layout) for name, owners in state["twins"].items()}
    plain: dict[str, Any] = {
        name: tuple(value) if isinstance(value, list) else value for name, value in state["world"].items()
    }
    traffic = ledger_from(state["traffic"]) if state.get("traffic") else None
    return World(ensemble=ensemble, twins=twins, traffic=traffic, **plain)


def _state(tensors: Mapping[Place, Tensor], owners: Sequence[str], layout: Layout) -> State:
    def under(*above: str) -> Memory:
        return {place[-1]: tensor for place, tensor in tensors.items() if place[:-1] == above}

    params = Params(tensors["params",], layout)
    return State(params, under("buffers"), {owner: under("memory", owner) for owner in owners})


def _place(name: str) -> Place:
    return tuple(map(unquote, name.split("/")))


def _layout(state: Mapping[str, Any]) -> Layout:
    named = state["layout"]
    return Layout(tuple(named["names"]), tuple(map(tuple, named["shapes"])))
