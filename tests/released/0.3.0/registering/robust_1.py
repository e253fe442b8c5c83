"""Adapted from docs/robust.md."""

from dataclasses import dataclass

import torch

import dsgd


@dsgd.register("aggregation", "geometric_median")
@dataclass(frozen=True)
class GeometricMedian:
    """Three steps of Weiszfeld's method, from the replica's own vector."""

    floor: float = 0.1
    least_messages = 2

    def combine(self, own, heard, weights):
        vectors, z = torch.cat([own[None], heard]), own
        for _ in range(3):
            pull = 1 / (vectors - z).norm(dim=2, keepdim=True).clamp(min=self.floor)
            z = (pull * vectors).sum(dim=0) / pull.sum(dim=0)
        return z


result = dsgd.train(dsgd.Run(topology="complete", n=4, steps=2, aggregation="geometric_median"))
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
