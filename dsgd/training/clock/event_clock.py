"""Give an asynchronous run its events, from its network, its graph and the size of its model."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields

import numpy as np

from dsgd.ensemble.ledger import Message, Messages
from dsgd.ensemble.params import Layout
from dsgd.errors import KnobError
from dsgd.gossip.shared_part import shared_part
from dsgd.training.settings.named_network import network_name
from dsgd.training.spec import RunSpec
from topologies import Speeds
from topologies.arguments import about
from topologies.events import Event, Events, equal_speeds

PAIRS = "pairs"  # the route of a ledger's message that the two nodes of an event send each other


def pair_messages(run: RunSpec, parameters: Layout, statistics: Layout) -> Messages:
    """Return the ledger's entry of each step: one message, with all that a replica shares."""
    sent = [parameters, statistics] if run.running_statistics == "mix" else [parameters]
    numbers = sum(part.layout.d if (part := shared_part(one, run.local_parameters)) else one.d for one in sent)
    return (Message(numbers * np.dtype(run.dtype).itemsize, PAIRS, when="beside"),)


def events_of(run: RunSpec, messages: Messages) -> Events:
    """Return the run's events. Without a network all nodes are equally fast."""
    with about("network"):
        speeds = run.network.speeds(run.n, run.seed) if run.network else equal_speeds(run.n, run.seed)
    return Events(speeds, run.topology, messages[0].size, run.local_steps)


def bytes_in(events: Sequence[Event], messages: Messages) -> int:
    """Return the bytes of the events' exchanges."""
    return 2 * messages[0].size * sum(event.node != event.partner for event in events)


def refuse_other_speeds(run: RunSpec, speeds: Speeds) -> None:
    """Raise KnobError unless these are the speeds that decide an asynchronous run's events."""
    own = run.network and run.network.speeds(run.n, run.seed)
    if not (own and all(np.all(getattr(own, f.name) == getattr(speeds, f.name)) for f in fields(Speeds) if f.compare)):
        has = f"its own ({network_name(run.network)})" if run.network else "a run that has it (this one has none)"
        got = "got another for a run of ad_psgd, whose network decides what is trained"
        raise KnobError("network", f"{got}; expected {has}: train it again with this network")
