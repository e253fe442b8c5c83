"""Find out from a run's folder alone what each of its steps has sent.

A folder has the ledger in traffic.json, or in a checkpoint. For one of an earlier release the ledger is made again from
the configuration and the shapes of the saved replicas. Either way it must add up to the measured `bytes_sent`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

from dsgd.algorithms import Consensus, Streaming
from dsgd.ensemble.ledger import Ledger, ledger_from
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError
from dsgd.recording.checkpoints import STATE, generations
from dsgd.recording.old_traffic import bytes_as_in_0_2, rebuild_ledger
from dsgd.storage.files import json_in
from dsgd.storage.run_folder import CONFIG
from dsgd.storage.run_record import Record
from dsgd.storage.traffic_file import kept_ledger as kept_ledger
from dsgd.training.clock.event_clock import FRESH, NEWEST, PAIRS
from dsgd.training.clock.stopwatch import Timeline
from dsgd.training.provenance.old_tables import recorded_config
from dsgd.training.run import Run

OF_GRAPH = ("topology", "local_steps", "links", "seed")


@dataclass(frozen=True)
class _Recorded(Consensus):
    """Stands for the algorithm of a ledger, with the traits that a schedule and links read."""

    streaming: Streaming
    all_reduces: bool


def ledger_and_run(record: Record, run: Run | None = None) -> tuple[Ledger, Run]:
    """Return the messages of the steps that a folder has taken, and a run with its graph and links.

    Unless `run` is given, the run has no more of the folder's settings than are needed. So neither the data nor the
    user's model, gradient method or recorded algorithm have to be there.

    Raises:
        ValueError: The messages were not recorded and cannot be found again, or the graph is not known here.
    """
    config = recorded_config(record.path / CONFIG, record.config)
    steps = max(1, record.planned_steps or 0, record.steps)
    for ledger in (kept_ledger(record.path), _in_checkpoint(record.path)):
        if ledger and ledger.steps >= record.steps:
            if ledger.steps and any(one.route == PAIRS for one in ledger[0]):
                return ledger, run or _run_of(config, ("network",), {"algorithm": "ad_psgd", "steps": steps})
            if ledger.steps and any(one.route in (NEWEST, FRESH) for one in ledger[0]):
                return ledger, run or _run_of(config, ("network", "max_staleness"), {"steps": steps})
            given = {"algorithm": _Recorded(Streaming(ledger.gossips_in_round), ledger.all_reduces), "steps": steps}
            return ledger, run or _run_of(config, (), given)
    return rebuild_ledger(record, config, steps, run, partial(_run_of, config))


def _run_of(config: dict[str, Any], names: tuple[str, ...], given: dict[str, Any]) -> Run:
    with filtered_warnings("ignore"):  # the run has had its warnings
        return Run(**{name: config[name] for name in (*OF_GRAPH, *names) if name in config} | given)


def _in_checkpoint(path: Path) -> Ledger | None:
    for found in reversed(generations(path)):
        with suppress(OSError, ValueError, KeyError):
            return ledger_from(json_in(found / STATE)["traffic"])
    return None


def check_bytes(record: Record, run: Run, ledger: Ledger, timeline: Timeline) -> None:
    """Raise InputError unless the timeline's bytes are those that the run has measured, from each row to the next."""
    measured = [(row["step"], row["bytes_sent"]) for row in record.rows if type(row.get("bytes_sent")) is int]
    measured = [(0, 0), *(one for one in measured if 0 < one[0] <= timeline.steps)]
    for (start, before), (stop, after) in pairwise(measured):
        counted = int(timeline.bytes_sent[stop] - timeline.bytes_sent[start])
        if after - before == counted:
            continue
        formerly = counted if run.steps_by_events else bytes_as_in_0_2(record, run, ledger, range(start, stop))
        # A run that a later release continued has both ways of counting between two rows.
        least, most = sorted((counted, formerly))
        continued = any(
            one.get("event") == "resumed" and one.get("step") in range(start, stop) for one in record.events
        )
        if not (least <= after - before <= most if continued else after - before in (least, most)):
            raise InputError(
                f"{record.path}: got {after - before:,} bytes_sent from step {start} to {stop}; expected {counted:,} "
                "by its graph and model, so its seconds would be wrong: put back its files, or train it again"
            )
