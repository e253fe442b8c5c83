"""Read the networks that a command names, and compare a graph's seconds on them with those of an all-reduce."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from dsgd.cli import output
from dsgd.config_parsing.overrides import with_overrides
from dsgd.errors import ConfigError
from dsgd.recording.timing import network_name, network_of
from dsgd.reports.network_labels import NetworkLabel, computing_notes
from dsgd.settings.description import describe
from dsgd.settings.named_network import check_network, computing_time, on_graph
from topologies import NETWORKS, Identity, MixingMatrix, NetworkProfile, Schedule, seconds_a_step
from topologies.clock import SETTLED, MissingLink
from topologies.networks import Custom, network_doubts
from topologies.rates import pauses, sample
from topologies.units import SIZE

USUAL_SIZE = "45 MB"  # ResNet-18 in float32
MOST_STEPS = 2**14  # of a schedule, which the clock goes through


def networks_of(given: Sequence[str], knobs: Sequence[str] = (), own: Any = None) -> list[NetworkProfile]:
    """Return the networks that are given, else the run's `own`, else all named ones; each with the `knobs` changed.

    Raises:
        ValueError: One of them is wrong.
    """
    changes, problems = with_overrides({}, [knob.removeprefix("network.") for knob in knobs])
    if problems:
        raise ConfigError(*problems)
    usual = [own] if own else [name for name, kind in NETWORKS.items() if kind is not Custom and _is_ours(kind)]
    if not changes:
        return [network_of(one) for one in given or usual]
    # A name alone may lack a parameter that the knobs give.
    bases = (
        {"name": one} if isinstance(one, str) and one in NETWORKS else describe(network_of(one))
        for one in given or usual
    )
    return [network_of(base | changes) for base in bases]


def say_files(network: NetworkProfile, graph: Schedule | None = None) -> None:
    """Print on stderr which files the network has read."""
    if isinstance(network, Custom) and (line := network.summary(graph)):
        output.say(f"network: {line}")


def _is_ours(kind: type) -> bool:
    return kind.__module__ == Custom.__module__


def graph_seconds(schedule: Schedule, seed: int, networks: Sequence[str], size: str | None) -> dict[str, Any]:
    """Return the seconds of a step that sends a message of this size: by gossip, and by an all-reduce.

    Raises:
        ConfigError: A network or the size is wrong.
    """
    try:
        sent, found = SIZE.read("--size", size or USUAL_SIZE), []
        labels = []
        w = _steps(schedule)
        for network in (on_graph(one, schedule) for one in networks_of(networks)):
            check_network(network, schedule.n, seed)
            if doubts := network_doubts(network, schedule.n):
                raise ConfigError(doubts[0])
            speeds = network.speeds(schedule.n, seed)
            all_reduce = None
            with suppress(MissingLink):  # a file may have the graph's links alone
                all_reduce = seconds_a_step(speeds, None, sent)
            say_files(network, schedule)
            labels.append(NetworkLabel(network_name(network), computing_time(network)))
            found.append(
                {
                    "network": network_name(network),
                    "gossip": seconds_a_step(speeds, w, sent),
                    "gossip_overlapped": seconds_a_step(speeds, w, sent, overlap=True),
                    "all_reduce": all_reduce,
                }
            )
    except ConfigError:
        raise
    except (ValueError, OSError) as error:
        raise ConfigError(str(error)) from None
    note = " ".join(["A step is one gradient of 32 examples.", *computing_notes(labels)])
    return {"message_bytes": round(sent), "seconds_a_step": found, "seconds_note": note}


def _steps(schedule: Schedule) -> list[MixingMatrix]:
    """Return the matrices of a period, or of a sample, with the steps between them that mix nothing."""
    every, inner = pauses(schedule)
    matrices = sample(inner) if inner.period else sample(inner)[: max(1, SETTLED // every)]
    if every * len(matrices) > MOST_STEPS:
        raise ConfigError(f"--network: got a period of {every * len(matrices)} steps; expected at most {MOST_STEPS}")
    return [one for w in matrices for one in [*[Identity(schedule.n)] * (every - 1), w]]
