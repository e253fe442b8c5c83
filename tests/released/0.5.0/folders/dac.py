"""The plug-in of docs/guides/extending.md, 0.5.0."""

from dataclasses import dataclass

import torch

import dsgd
from dsgd.ensemble import as_rows
from dsgd.ensemble.rng import normal_rows


@dsgd.register("algorithm", "dac")
@dataclass(frozen=True)
class Dac:
    """Average with peers whose models fit the own data: Zec et al. 2022, arXiv 2206.08839."""

    peers: int = 2
    tau: float = 30.0
    chooses_peers = True

    def init(self, p, n):
        return {"score": p.matrix.new_zeros(p.rows, n), "met": p.matrix.new_zeros(p.rows, n)}

    def advance(self, state, step):
        score, met = state.memory["algorithm"]["score"], state.memory["algorithm"]["met"]
        gumbel = -(-torch.special.log_ndtr(normal_rows(score, step.rows, "dac", step.at.step))).log()
        keys = (self.tau * score + gumbel).where(step.candidates(), -torch.inf)
        peers = step.candidates() & (keys >= keys.topk(self.peers).values[:, -1:])
        models, scores = step.neighbours(state.params, peers), step.neighbours(as_rows(score), peers)
        fit = models.filled / step.loss(models.vectors)
        score, met = models.write(score, fit), models.write(met, 1.0)
        trust = fit[:, :, None] * (scores.vectors > 0)
        for one, hearsay in zip(trust, scores.vectors, strict=True):  # the best peer's score of each stranger
            score = hearsay.where((met == 0) & (one > 0) & (one == trust.amax(dim=0)), score)
        total = state.params.matrix + (models.vectors * models.filled[:, :, None]).sum(dim=0)
        merged = state.params.like(total / (1 + models.filled.sum(dim=0))[:, None])
        state, grads = step.estimate(state.at(merged).remember("algorithm", {"score": score, "met": met}))
        state, update = step.update(state, grads)
        return state.at(state.params + update)
