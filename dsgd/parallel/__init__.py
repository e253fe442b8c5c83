"""Gossip in a training loop of your own or in a trainer, under any launcher of `torch.distributed`."""

from typing import TYPE_CHECKING

from dsgd._imports import lazy

if TYPE_CHECKING:
    from dsgd.parallel.gossip import Gossip as Gossip
    from dsgd.parallel.in_hugging_face import use_gossip as use_gossip
    from dsgd.parallel.in_lightning import GossipStrategy as GossipStrategy
    from dsgd.parallel.ranks import OutOfStep as OutOfStep
    from dsgd.parallel.replay import export as export
    from dsgd.parallel.trainer_gossip import TrainerGossip as TrainerGossip


__getattr__ = lazy(__name__)
