"""Gossip averaging: each replica mixes its parameters with its neighbours, in one process or between several."""

from dsgd.gossip.communicator import Communicator
from dsgd.gossip.distributed.communicator import Distributed, Transport
from dsgd.gossip.distributed.messages import MessageError, PeerLost
from dsgd.gossip.local import KEPT, Local
from dsgd.gossip.quarantine import Quarantine
from dsgd.gossip.strategies import (
    GOSSIPS,
    ONCE,
    Adaptive,
    Gossip,
    GossipTraits,
    Mix,
    Once,
    Partial,
    Phases,
    Plan,
    Repeated,
    Until,
)

__all__ = [
    "GOSSIPS",
    "KEPT",
    "ONCE",
    "Adaptive",
    "Communicator",
    "Distributed",
    "Gossip",
    "GossipTraits",
    "Local",
    "MessageError",
    "Mix",
    "Once",
    "Partial",
    "PeerLost",
    "Phases",
    "Plan",
    "Quarantine",
    "Repeated",
    "Transport",
    "Until",
]
