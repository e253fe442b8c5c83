"""Store the ledger of a run's messages in its folder."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.errors import InputError
from dsgd.storage.files import json_in, replacing
from dsgd.storage.hashes import HASH_ENTRY, check_hash, damaged, embed_hash

if TYPE_CHECKING:
    from dsgd.ensemble.ledger import Ledger

TRAFFIC = "traffic.json"


def write_traffic(folder: Path, traffic: Ledger) -> None:
    """Write a run's ledger with its hash. The file has no line break, which a copy in text mode would change."""
    content = json.dumps(
        HASH_ENTRY | traffic.record(), ensure_ascii=False, default=lambda number: number.item()
    ).encode()
    with replacing(folder / TRAFFIC, len(content)) as temporary:
        temporary.write_bytes(content)
        embed_hash(temporary)


def kept_ledger(folder: Path) -> Ledger | None:
    """Return the ledger in a folder's traffic.json; None if it has none. Raise InputError if it is damaged."""
    from dsgd.ensemble.ledger import ledger_from  # `dsgd --help` loads no NumPy

    if not (file := folder / TRAFFIC).is_file():
        return None
    check_hash(file)
    try:
        return ledger_from(json_in(file))
    except InputError:
        raise damaged(file, "no record of messages") from None
