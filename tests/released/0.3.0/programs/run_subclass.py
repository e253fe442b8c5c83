"""A subclass of Run with a field and a method of its own."""

from dataclasses import dataclass, replace

import dsgd
from dsgd.gossip.attacks import SignFlip
from dsgd.gossip.links import Lossy


@dataclass(frozen=True)
class Tagged(dsgd.Run):
    tag: str = "baseline"

    def label(self):
        return f"{self.tag} on {self.n} nodes"


run = Tagged(batch_size=4, steps=4, dtype="float64", links=Lossy(), attack=SignFlip(), tag="attacked")
run = replace(run, seed=1)
print(type(run).__name__, run.label(), isinstance(run, dsgd.Run))
result = dsgd.train(run)
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
