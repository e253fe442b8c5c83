"""Write files of replicas without needless copies, from this process or from workers."""

from __future__ import annotations

import json
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.ensemble.transfers import to_host
from dsgd.storage.files import replacing
from dsgd.storage.hashes import HASH_ENTRY, embed_hash

if TYPE_CHECKING:
    from torch import Tensor

ATTACKERS = "attackers"  # in a file's metadata, for those who read it without its run
WITH_RECORD = "with_model_record"  # likewise; a file without this key had no model record


class SavedLeaves(dict[str, "Tensor"]):
    """Tensors that have just been saved as `path`, and are mapped from there."""

    path: Path | None = None

    def __reduce__(self) -> tuple[object, ...]:
        return OrderedDict, (dict(self),)  # which `torch.load` accepts


def write_replicas(
    path: Path,
    write: Callable[[Path, dict[str, str]], None],
    size: int,
    attackers: Sequence[int],
    with_record: bool = True,
) -> None:
    """Let `write(file, metadata)` write a file of replicas with `size` bytes, completely or not at all."""
    metadata = dict(HASH_ENTRY)
    if attackers:
        metadata[ATTACKERS] = json.dumps([*attackers])
    if with_record:
        metadata[WITH_RECORD] = "true"
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path, size) as temporary:
        write(temporary, metadata)
        embed_hash(temporary)


def unshared(tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Return the tensors on the CPU for safetensors, copied only if they are not contiguous or share memory."""
    found: dict[str, Tensor] = {}
    storages: set[int] = set()
    for name, tensor in tensors.items():
        own = to_host(tensor.detach()).contiguous()
        found[name] = own.clone() if own.untyped_storage().data_ptr() in storages else own
        storages.add(own.untyped_storage().data_ptr())
    return found
