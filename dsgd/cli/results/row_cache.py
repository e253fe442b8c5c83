"""Cache the table rows of a sweep's finished runs, so that a job need not read the logs of all other jobs."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from dsgd._version import __version__
from dsgd.storage.added_metrics import ADDED_METRICS
from dsgd.storage.files import json_in, replacing
from dsgd.storage.hashes import HASH_ENTRY, check_hash, embed_hash
from dsgd.storage.run_folder import CONFIG, METRICS, SUMMARY
from dsgd.storage.run_index import INDEX
from dsgd.sweeps.results.run_store import RESULTS, StoredRun

CACHE = ".rows.json"
SOURCES = (SUMMARY, METRICS, CONFIG, "env.json")

Row = dict[str, Any]


def cached_rows(folder: Path, runs: Sequence[StoredRun], read: Callable[[StoredRun], Row]) -> list[Row]:
    """Return a row for each run. Call `read` only for runs whose files have changed since the last call.

    Of two jobs that write the cache at once, one loses its new rows, which the next job then reads again.
    """
    file = folder / INDEX / CACHE
    cached = {}
    with suppress(OSError, ValueError):
        if file.is_file() and check_hash(file):
            cached = json_in(file)
    rows = []
    finished = {}
    for run in runs:
        stamp = _stamp(run.path)  # first, so that a change during the reading is noticed later
        row = cached[stamp] if stamp in cached else read(run)
        if stamp and row["state"] in RESULTS:
            finished[stamp] = row
        rows.append(row)
    content = json.dumps(HASH_ENTRY | finished).encode()
    with suppress(OSError), replacing(file, len(content)) as temporary:
        temporary.write_bytes(content)
        embed_hash(temporary)
    return rows


def _stamp(path: Path) -> str | None:
    """Return a text that changes with a run's files, and in any copy of them; None if one is missing."""
    try:
        files = [os.stat(f"{path}/{name}") for name in SOURCES]
    except OSError:
        return None
    with suppress(OSError):
        files.append(os.stat(f"{path}/{ADDED_METRICS}"))
    versions = (f"{file.st_size}:{file.st_mtime_ns}:{file.st_ctime_ns}" for file in files)
    return " ".join([path.name, __version__, *versions])
