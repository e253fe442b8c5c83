"""Adapted from docs/extending.md."""

from dataclasses import dataclass

import dsgd
from dsgd.ensemble import Noise
from dsgd.gossip.compression import Compressor, Sign


@dsgd.register("algorithm", "deep_squeeze")
@dataclass(frozen=True)
class DeepSqueeze:
    """Gossip on compressed replicas, with error feedback: Tang et al. 2019, arXiv 1907.07346."""

    compressor: Compressor = Sign()
    gamma: float = 0.1

    def init(self, p):
        return {"error": p.matrix * 0}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        moved = state.params + update
        if not step.gossips:
            return state.at(moved)
        v = moved + state.recall("error")
        q = self.compressor.compress(v, Noise(step.at.step, step.rows))
        return state.keep(error=v - q).at(moved + (step.mix(q) - q) * self.gamma)


result = dsgd.train(algorithm="deep_squeeze", n=4, batch_size=4, steps=4, dtype="float64")
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
