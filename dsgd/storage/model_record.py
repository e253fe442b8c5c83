"""Define a run's model: its replicas, and a record of all else that decides the model's tensors.

    RUN/model_record.safetensors   frozen/NAME, STEP/NAME (recalibrated statistics), and JSON in the metadata

`ModelRecord.tensors` serves results, reopened folders and warm starts. It needs neither the run's code nor its data.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.ensemble.params import Layout
from dsgd.errors import InputError
from dsgd.storage.files import replacing
from dsgd.storage.hashes import HASH_ENTRY, damaged, embed_hash
from dsgd.storage.manifest import file_digest
from dsgd.storage.shards import write_whole
from dsgd.storage.snapshots import read_leaves, read_metadata

if TYPE_CHECKING:
    import torch
    from torch import Tensor

MODEL_RECORD = "model_record.safetensors"
PREPROCESSING = "preprocessing.json"  # beside the record: how raw rows become the model's inputs
FROZEN = "frozen"
COLUMNS = 2**15  # of all replicas that are averaged at a time


@dataclass(frozen=True)
class ModelRecord:
    """All that decides a run's models beside its replicas.

    Args:
        parameters: The names of the trained parameters, in the order of a replica's row.
        buffers: The names of the buffers that training changes, likewise.
        local_parameters: The run's patterns for the tensors that stay with their node.
        running_statistics: The run's setting, which decides the buffers of the averaged model.
        quarantine: Replicas that are not finite do not count in the mean.
        left_out: The other replicas that do not count, by step: attackers, and nodes that have left for good.
        last_step: The step of the final replicas.
        best_step: The step of the replicas that `keep_best` has kept, if any.
        recalibrated: The averaged model's recalibrated buffers at these two steps.
        frozen: The small parameters and buffers that training leaves unchanged, as real numbers.
        sketches: A few numbers by which each of the large ones is recognised.
        sources: The files of initial weights that may hold the large ones.
        loaded: The frozen tensors that came from a file of initial weights, and not from the model's constructor.
        seed: The seed with which the model was built, if it is known.
        inferred: The folder had no record, and this one follows from its other files.
        source_hashes: The first digits of the SHA-256 of that folder's input files, which stand in for the sketches.
        clients: The name of the client whose data each replica was trained on, if the clients have names.
    """

    parameters: Sequence[str] = ()
    buffers: Sequence[str] = ()
    local_parameters: Sequence[str] = ()
    running_statistics: str = "mix"
    quarantine: bool = False
    left_out: Mapping[int, Sequence[int]] = field(default_factory=dict)
    last_step: int = 0
    best_step: int | None = None
    recalibrated: Mapping[int, Mapping[str, Tensor]] = field(default_factory=dict)
    frozen: Mapping[str, Tensor] = field(default_factory=dict)
    sketches: Mapping[str, Sequence[float]] = field(default_factory=dict)
    sources: Sequence[Path] = ()
    loaded: Sequence[str] = ()
    seed: int | None = None
    inferred: bool = False
    source_hashes: Sequence[str] = ()
    clients: Sequence[str] = ()

    def counted(self, leaves: Mapping[str, Tensor], step: int) -> list[int]:
        """Return the replicas that count in the averaged model, of the tensors (n, ...) after `step` steps."""
        parameters = [leaf for name, leaf in leaves.items() if name not in self.buffers]
        replicas = sorted({*range(len(parameters[0]))} - {*self.left_out.get(step, ())})
        if self.quarantine:
            return [j for j in replicas if all(leaf[j].isfinite().all() for leaf in parameters)]
        return replicas

    def tensors(self, leaves: Mapping[str, Tensor], step: int, replica: int | None = None) -> dict[str, Tensor]:
        """Return the trained tensors of the averaged model, or of a replica, of the tensors (n, ...) of a step."""
        if replica is not None:
            return {name: leaf[replica] for name, leaf in leaves.items()}

        counted = self.counted(leaves, step)
        dtype = next(leaf.dtype for leaf in leaves.values() if leaf.is_floating_point())
        rows = [[name] for name in leaves] if self.inferred else [self.parameters, self.buffers]
        tensors: dict[str, Tensor] = {}
        for names in rows:
            if row := {name: leaves[name] for name in names if name in leaves}:
                takes_first = self.running_statistics == "first" and names[0] in self.buffers
                tensors |= _mean(row, counted[:1] if takes_first else counted, dtype)
        return tensors | dict(self.recalibrated.get(step, {}))

    def needs_data(self, step: int) -> bool:
        """Return True if the averaged model of this step has recalibrated buffers that are not recorded."""
        return self.running_statistics == "recalibrate" and bool(self.buffers) and step not in self.recalibrated


def _mean(leaves: Mapping[str, Tensor], replicas: list[int], dtype: torch.dtype) -> dict[str, Tensor]:
    """Average some replicas of tensors (n, ...), which may be mapped from a file that is larger than the memory."""
    import torch

    layout = Layout(tuple(leaves), tuple(tuple(leaf.shape[1:]) for leaf in leaves.values()))
    row = leaves[layout.names[0]].new_empty(layout.d, dtype=dtype)
    # Blocks of the whole row, with the remainder in the last, round as one mean of all columns does on a CPU.
    for left, right in pairwise([0, *range(COLUMNS, layout.d - COLUMNS, COLUMNS), layout.d]):
        parts = []
        for name, (start, size, _) in layout.spans.items():
            if max(left, start) < min(right, start + size):
                columns = leaves[name].reshape(-1, size)[:, max(0, left - start) : right - start]
                parts.append(columns[replicas].to(row))
        if parts:
            row[left:right] = torch.cat(parts, dim=1).mean(dim=0)
    return dict(layout.leaves(row))


def write_model_record(folder: Path, record: ModelRecord, sha256: str | None = None) -> None:
    """Write the file, completely or not at all. Raise InputError if it would not have the given hash."""
    tensors = {f"{FROZEN}/{name}": tensor for name, tensor in record.frozen.items()}
    for step, buffers in record.recalibrated.items():
        tensors |= {f"{step}/{name}": tensor for name, tensor in buffers.items()}
    facts = {name: value for name, value in vars(record).items() if name not in (FROZEN, "recalibrated")}
    facts["sources"] = [*dict.fromkeys(_relative(source, folder) for source in record.sources)]
    if not record.clients:  # a restored record must have the hash of the original, which may lack this key
        facts.pop("clients", None)
    with replacing(folder / MODEL_RECORD) as temporary:
        write_whole(tensors, temporary, HASH_ENTRY | {"record": json.dumps(facts)})
        embed_hash(temporary)
        if sha256 and file_digest(temporary) != sha256:
            raise InputError("the run's code and files now give another record")


def _relative(file: Path, folder: Path) -> str:
    """Name a file from a folder, so that it is found from any working directory, and after both have moved."""
    try:
        return Path(os.path.relpath(file.resolve(), folder.resolve())).as_posix()
    except ValueError:  # another drive of Windows
        return str(file.resolve())


def read_model_record(folder: Path) -> ModelRecord | None:
    """Read the file; None if the folder has none. Raise ValueError if it is damaged."""
    path = folder / MODEL_RECORD
    if not path.is_file():
        return None
    groups: dict[str, dict[str, Tensor]] = {}
    for key, tensor in read_leaves(path).items():
        group, _, name = key.partition("/")
        groups.setdefault(group, {})[name] = tensor
    try:
        facts = json.loads(read_metadata(path)["record"])
        facts["left_out"] = {int(step): replicas for step, replicas in facts["left_out"].items()}
        facts["sources"] = [(folder / source).resolve() for source in facts["sources"]]
        facts[FROZEN] = groups.pop(FROZEN, {})
        facts["recalibrated"] = {int(step): buffers for step, buffers in groups.items()}
        return ModelRecord(**facts)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise damaged(path, error) from None
