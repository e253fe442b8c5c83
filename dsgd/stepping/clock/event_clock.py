"""Give an asynchronous run its events, from its network, its graph and the size of its model."""

from __future__ import annotations

from dataclasses import fields, replace

import numpy as np

from dsgd.ensemble.ledger import Ledger, Message, Messages
from dsgd.ensemble.params import Layout
from dsgd.errors import KnobError
from dsgd.gossip.links.links import can_fail
from dsgd.gossip.shared_part import shared_part
from dsgd.settings.named_network import network_name
from dsgd.settings.spec import RunSpec
from dsgd.stepping.clock.work import Work, work_of
from topologies import NetworkProfile, Speeds
from topologies.arguments import about
from topologies.broadcasts import Broadcasts
from topologies.events import Events, equal_speeds

# The routes of a ledger's one message per step in an asynchronous run
PAIRS = "pairs"  # the two nodes of an event send it to each other
NEWEST = "newest"  # it goes to all neighbours, which mix it until a newer one arrives
FRESH = "fresh"  # it goes to all neighbours, which read it once


def pair_messages(run: RunSpec, parameters: Layout, statistics: Layout) -> Messages:
    """Return the ledger's entry of each step: one message, with all that a replica shares."""
    sent = [parameters, statistics] if run.running_statistics == "mix" else [parameters]
    numbers = sum(part.layout.d if (part := shared_part(one, run.local_parameters)) else one.d for one in sent)
    return (Message(numbers * np.dtype(run.dtype).itemsize, PAIRS, when="beside"),)


def _turn_speeds(run: RunSpec, network: NetworkProfile, ledger: Ledger, work: Work) -> Speeds:
    """Return a network's speeds with the time of each node's whole turn. Every turn takes the mean gradients."""
    with about("network"):
        speeds = network.speeds(run.n, run.seed)
    if not speeds.per_gradient:
        return speeds
    recorded = ledger.gradients(0) if ledger.steps else None
    gradients = work.mean_gradients if recorded is None else recorded
    return replace(speeds, step_time=work.by_batch_size(speeds).step_time * gradients, per_gradient=False)


def events_of(run: RunSpec, ledger: Ledger, work: Work | None = None) -> Events | Broadcasts:
    """Return the run's events, by its ledger's first step. Without a network all nodes are equally fast."""
    if run.network:
        speeds = _turn_speeds(run, run.network, ledger, work or work_of(run))
    else:
        speeds = equal_speeds(run.n, run.seed)
    (message,) = ledger[0]
    clock = speeds, run.topology, message.size, run.local_steps, run.round if can_fail(run.links) else None
    limit = run.max_staleness
    if limit is None:
        return Events(*clock)
    return Broadcasts(*clock, max_staleness=limit, early=message.when == "beside", reuses=message.route == NEWEST)


def refuse_other_speeds(run: RunSpec, network: NetworkProfile, ledger: Ledger, work: Work) -> None:
    """Raise KnobError unless the network has the speeds that decide an asynchronous run's events."""
    speeds = _turn_speeds(run, network, ledger, work)
    own = run.network and _turn_speeds(run, run.network, ledger, work)
    if not (own and all(np.all(getattr(own, f.name) == getattr(speeds, f.name)) for f in fields(Speeds) if f.compare)):
        has = f"its own ({network_name(run.network)})" if run.network else "a run that has it (this one has none)"
        kind = "of ad_psgd" if run.max_staleness is None else "with max_staleness"
        got = f"got another for a run {kind}, whose network decides what is trained"
        raise KnobError("network", f"{got}; expected {has}: train it again with this network")
