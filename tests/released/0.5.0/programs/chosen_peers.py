"""Adapted from docs/guides/extending.md: DAC chooses its peers by `step.loss`, and keeps state per neighbour."""

from dataclasses import dataclass

import torch

import dsgd
from dsgd.ensemble import as_rows
from dsgd.ensemble.rng import normal_rows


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


small = {
    "task": {"name": "digits", "train_size": 128, "test_size": 32, "partition": "shards"},
    "model": "linear",
    "topology": "complete",
    "n": 5,
    "batch_size": 4,
    "network": "wan",
    "dtype": "float64",
}
for length in ({"steps": 4}, {"seconds": 0.3}):
    result = dsgd.train(algorithm=Dac(tau=3.0), **length, **small)
    last = result.history[-1]
    numbers = (last[key] for key in ("train_loss_mean_model", "consensus_distance", "simulated_seconds"))
    print(last["step"], last["bytes_sent"], *(f"{number:.8f}" for number in numbers))
print(f"{dsgd.clock(result, 'mobile').at(2):.8f}")
