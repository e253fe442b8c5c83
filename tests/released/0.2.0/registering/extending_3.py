"""docs/extending.md: periodic.py."""

from pathlib import Path
from dataclasses import dataclass

import dsgd


@dsgd.register("algorithm", "periodic_average")
@dataclass(frozen=True)
class PeriodicAverage:
    """Gossip SGD with a global average every `every` steps: Chen et al. 2021, arXiv 2105.09080."""

    every: int = 10

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        moved = state.params + update
        average = (step.at.step + 1) % self.every == 0
        return state.at(step.average(moved) if average else step.mix(moved))


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits algorithm=periodic_average algorithm.every=5 topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
