"""Find out from a run's folder alone what each of its steps has sent.

A folder has the ledger in traffic.json, or in a checkpoint. For one of an earlier release the ledger is made again from
the configuration and the shapes of the saved replicas. Either way it must add up to the measured `bytes_sent`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

from dsgd.algorithms import ALL_ALGORITHMS, Consensus, Streaming
from dsgd.declarations import declared
from dsgd.ensemble.ledger import Ledger, ledger_from
from dsgd.ensemble.params import Layout
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError, KnobError, UserError
from dsgd.gradients import GRADIENTS
from dsgd.gradients.gradient import GradientTraits
from dsgd.recording.checkpoints import STATE, TENSORS, generations
from dsgd.recording.job import BESIDE_RUN
from dsgd.storage.files import json_in
from dsgd.storage.inputs import placed
from dsgd.storage.run_folder import TRAFFIC
from dsgd.storage.run_record import CONFIG, Record
from dsgd.storage.snapshots import ENSEMBLE
from dsgd.training.clock.dry_run import refuse_unplanned
from dsgd.training.clock.event_clock import PAIRS
from dsgd.training.clock.stopwatch import Timeline, bytes_of, meeting_of
from dsgd.training.engine.traffic import planned_ledger
from dsgd.training.run import Run
from dsgd.training.settings.named_network import network_decides
from dsgd.training.settings.parts import part

OF_GRAPH = ("topology", "local_steps", "links", "seed")
OF_MESSAGES = ("algorithm", "gossip", "dtype", "running_statistics", "all_reduce", "local_parameters")
RUNNING = ("running_mean", "running_var", "num_batches_tracked")  # the buffers of batch normalisation


@dataclass(frozen=True)
class _Recorded(Consensus):
    """Stands for the algorithm of a ledger, with the traits that a schedule and links read."""

    streaming: Streaming
    all_reduces: bool


def kept_ledger(path: Path) -> Ledger | None:
    """Return the ledger in a folder's traffic.json; None if it has none. Raise InputError if it is damaged."""
    if not (file := path / TRAFFIC).is_file():
        return None
    record = json_in(file)
    try:
        return ledger_from(record)
    except InputError as error:
        raise InputError(f"{file}: {error}") from None


def ledger_and_run(record: Record, run: Run | None = None) -> tuple[Ledger, Run]:
    """Return the messages of the steps that a folder has taken, and a run with its graph and links.

    Unless `run` is given, the run has no more of the folder's settings than are needed. So neither the data nor the
    user's model, gradient method or recorded algorithm have to be there.

    Raises:
        ValueError: The messages were not recorded and cannot be found again, or the graph is not known here.
    """
    config, steps = placed(record.path / CONFIG, record.config), max(1, record.planned_steps or 0, record.steps)
    for ledger in (kept_ledger(record.path), _in_checkpoint(record.path)):
        if ledger and ledger.steps >= record.steps:
            if ledger.steps and any(one.route == PAIRS for one in ledger[0]):
                return ledger, run or _run_of(config, (*OF_GRAPH, "network"), {"algorithm": "ad_psgd", "steps": steps})
            given = {"algorithm": _Recorded(Streaming(ledger.gossips_in_round), ledger.all_reduces), "steps": steps}
            return ledger, run or _run_of(config, OF_GRAPH, given)
    known = run or _sending_run(config, steps)
    refuse_unplanned(known, record.steps)
    layouts = _layouts_in(record.path)
    if layouts is None and run is None:
        unread = BESIDE_RUN if network_decides(config) else (*BESIDE_RUN, "network")
        known = _run_of(config, tuple(name for name in config if name not in unread), {})
    ledger = planned_ledger(known, record.steps, layouts)
    if layouts and not known.steps_by_events:
        # dsgd 0.1 mixed running statistics, and did not save them. A layer of batch normalisation has two for each
        # number of its weight; other normalisations have the same weight and none, so the measured bytes decide.
        channels = sum(
            shape[0]
            for name, shape in zip(layouts[0].names, layouts[0].shapes, strict=True)
            if name.endswith("weight") and len(shape) == 1
        )
        if channels and not layouts[1].d:
            other = planned_ledger(known, record.steps, (layouts[0], Layout(("statistics",), ((2 * channels,),))))
            ledger = other if _adds_up(record, known, other) else ledger
    return ledger, known


def _adds_up(record: Record, run: Run, ledger: Ledger) -> bool:
    """True if the ledger has the bytes of the first measurement that has any."""
    row = next((row for row in record.rows if row.get("bytes_sent") and row["step"] <= ledger.steps), None)
    return row is not None and row["bytes_sent"] == _formerly(record, run, ledger, range(row["step"]))


def _run_of(config: dict[str, Any], names: tuple[str, ...], given: dict[str, Any]) -> Run:
    with filtered_warnings("ignore"):  # the run has had its warnings
        return Run(**{name: config[name] for name in names if name in config} | given)


def _sending_run(config: dict[str, Any], steps: int) -> Run:
    """Return a run that sends what the configuration's does."""
    given: dict[str, Any] = {"steps": steps}
    algorithm = config.get("algorithm", "consensus")
    if (name := algorithm.get("name") if isinstance(algorithm, dict) else algorithm) not in tuple(ALL_ALGORITHMS):
        raise KnobError(
            "algorithm",
            f"got {name}, your own, whose messages may depend on the training; expected a record of them: train the "
            "run with this release, and take its result or its folder",
        )
    with suppress(UserError):  # of dsgd's gradient methods some replace the algorithm
        if declared(GradientTraits, part(GRADIENTS, None, config.get("gradient"), "gradient")).centralized:
            given["algorithm"] = "centralized"
    moments = ("optimizer", "optimizer_state") if config.get("optimizer_state", "local") != "local" else ()
    events = ("network",) if network_decides(config) else ()
    return _run_of(config, (*OF_GRAPH, *OF_MESSAGES, *moments, *events), given)


def _in_checkpoint(path: Path) -> Ledger | None:
    for found in reversed(generations(path)):
        with suppress(OSError, ValueError, KeyError):
            return ledger_from(json_in(found / STATE)["traffic"])
    return None


def _layouts_in(path: Path) -> tuple[Layout, Layout] | None:
    """Return the layouts of a replica's parameters and running statistics, from the heads of the folder's files."""
    from safetensors import SafetensorError

    with suppress(OSError, ValueError, SafetensorError):
        shapes = _shapes_in(path / ENSEMBLE)
        parts = ({k: v for k, v in shapes.items() if k.endswith(RUNNING) == kind} for kind in (False, True))
        parameters, statistics = (Layout(tuple(one), tuple(one.values())) for one in parts)
        return parameters, statistics
    for found in reversed(generations(path)):
        with suppress(OSError, ValueError, KeyError, TypeError, SafetensorError):
            named = json_in(found / STATE)["layout"]
            buffers = {name: shape for name, shape in _shapes_in(found / TENSORS).items() if "ensemble/buffers" in name}
            parameters = Layout(tuple(named["names"]), tuple(map(tuple, named["shapes"])))
            return parameters, Layout(tuple(buffers), tuple(buffers.values()))
    return None


def _shapes_in(file: Path) -> dict[str, tuple[int, ...]]:
    """Return the shape of one replica's part of each tensor in a file."""
    from safetensors import safe_open

    with safe_open(file, "np") as tensors:
        return {name: tuple(tensors.get_slice(name).get_shape()[1:]) for name in tensors.keys()}  # noqa: SIM118  # no dict


def check_bytes(record: Record, run: Run, ledger: Ledger, timeline: Timeline) -> None:
    """Raise InputError unless the timeline's bytes are those that the run has measured, from each row to the next."""
    measured = [(row["step"], row["bytes_sent"]) for row in record.rows if type(row.get("bytes_sent")) is int]
    measured = [(0, 0), *(one for one in measured if 0 < one[0] <= timeline.steps)]
    for (start, before), (stop, after) in pairwise(measured):
        counted = int(timeline.bytes_sent[stop] - timeline.bytes_sent[start])
        if after - before == counted:
            continue
        formerly = counted if run.steps_by_events else _formerly(record, run, ledger, range(start, stop))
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


def _formerly(record: Record, run: Run, ledger: Ledger, steps: range) -> int:
    """Return the bytes as dsgd 0.2 counted them: outer steps by their edges, and relay_sgd without its counters."""
    total = 0
    for step in steps:
        largest, met = max((one.size for one in ledger[step]), default=0), meeting_of(run, step)
        messages = tuple(one for one in ledger[step] if not one.edges or one.size == largest)
        total += bytes_of(messages, met, bool(record.config.get("all_reduce")))
    return total
