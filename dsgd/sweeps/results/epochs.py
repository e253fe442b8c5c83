"""Find the epochs, rounds or tokens of a run that was given in another unit, and so has not recorded them."""

from __future__ import annotations

import re
from contextlib import suppress
from fractions import Fraction
from typing import TYPE_CHECKING

from dsgd.errors import UserError
from dsgd.recording.stored.opening import partial_run
from dsgd.settings.length import Epoch
from dsgd.settings.spec import steps_per
from dsgd.storage.run_record import read_record
from dsgd.training.run import Run

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from dsgd.analysis.histories import History
    from dsgd.storage.run_record import Record

# In the line of `dsgd.data.overview`, which a summary keeps.
EXAMPLES, LEAST_SHARE = re.compile(r"([\d,]+) training "), re.compile(r"; ([\d,]+)(?: to [\d,]+)? \w+ a replica")


def with_units(rows: History, units: Sequence[str], folder: Path, run: Run | None) -> History:
    """Return the measurements with the columns `units`, except for those that cannot be found."""
    for unit in units:
        if any(unit in row for row in rows):
            continue
        with suppress(UserError, OSError):
            if steps := _steps_per(unit, folder, run):
                rows = [{**row, unit: float(row["step"] / steps)} for row in rows]
    return rows


def _steps_per(unit: str, folder: Path, run: Run | None) -> Fraction | int | None:
    if run:
        return steps_per(run, unit)
    if unit == "round":
        return steps_per(partial_run(folder, ["topology", "local_steps"]), unit)
    if unit == "tokens":
        n = read_record(folder).config["topology"]["n"]
        return steps_per(partial_run(folder, ["task", "batch_size", "seed"], n=n), unit)
    epoch = _recorded(read_record(folder))
    return epoch.steps if epoch else None


def _recorded(record: Record) -> Epoch | None:
    """Return the epoch of a folder's run: by its summary if possible, since the data may be large or gone."""
    batch, topology, line = record.config.get("batch_size"), record.config.get("topology"), record.summary.get("data")
    examples, share = EXAMPLES.match(str(line)), LEAST_SHARE.search(str(line))
    if examples and batch == "full":
        return Epoch(Fraction(1))
    n = topology.get("n") if isinstance(topology, dict) else None
    # A replica with fewer examples than a mini-batch takes fewer in each step; only the partition says how many.
    if examples and isinstance(n, int) and isinstance(batch, int) and (not share or _count(share) >= batch):
        return Epoch(Fraction(_count(examples), n * batch))
    # Only these settings count, so the folder's other parts may be the user's own.
    run = partial_run(record.path, ["task", "batch_size", "seed"], n=n)
    if record.status in ("running", "unfinished", "interrupted"):  # no summary has the digest of its data yet
        return run.epoch
    return run.epoch if run.task.data.load().sha256 == record.summary.get("data_sha256") else None


def _count(found: re.Match[str]) -> int:
    return int(found[1].replace(",", ""))
