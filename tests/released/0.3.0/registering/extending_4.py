"""Adapted from docs/extending.md."""

from dataclasses import dataclass

import torch

import dsgd


@dsgd.register("algorithm", "neighbour_median")
@dataclass(frozen=True)
class NeighbourMedian:
    """Each number becomes its median over a replica and its neighbours."""

    row_wise = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        moved = state.params + update
        vectors, weights = step.neighbours(moved)  # (k, rows, d) and (k, rows)
        heard = vectors.where(weights[..., None] != 0, torch.nan)
        everyone = torch.cat([moved.matrix[None], heard])
        return state.at(moved.like(everyone.nanmedian(dim=0).values))


result = dsgd.train(algorithm="neighbour_median", n=4, batch_size=4, steps=4, dtype="float64")
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
