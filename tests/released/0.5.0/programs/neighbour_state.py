"""Adapted from docs/guides/extending.md: node numbers, an update's matrix, a factor per row, and cached neighbours."""

from dataclasses import dataclass

import dsgd


@dataclass(frozen=True)
class Cached:
    """Average with the last model of each node that was ever heard. Higher nodes take longer steps."""

    def init(self, p, n):
        return {"models": p.matrix.new_zeros(p.rows, n, p.matrix.shape[1]), "met": p.matrix.new_zeros(p.rows, n)}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        factor = (1 + step.nodes[:, None].to(update.matrix)) / step.n
        moved = state.params + state.params.like(update.matrix) * factor
        heard, memory = step.neighbours(moved), state.memory["algorithm"]
        models = heard.write(memory["models"], heard.vectors)
        met = heard.write(memory["met"], heard.read(memory["met"]) + 1 + heard.senders)
        mean = (moved.matrix + (models * met[:, :, None]).sum(dim=1)) / (1 + met.sum(dim=1, keepdim=True))
        return state.remember("algorithm", {"models": models, "met": met}).at(moved.like(mean))


task = {"name": "digits", "train_size": 64, "test_size": 16}
small = {"task": task, "model": "linear", "n": 4, "batch_size": 4, "steps": 4, "dtype": "float64"}
for topology in ("star", "one_peer_exponential"):
    last = dsgd.train(algorithm=Cached(), topology=topology, **small).history[-1]
    print(topology, f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
