"""docs/extending.md: focal.py."""

from pathlib import Path
from dataclasses import dataclass

import dsgd


@dsgd.register("loss", "focal")
@dataclass(frozen=True)
class Focal:
    """(1 - q)^gamma (-log q), q the label's probability: Lin et al. 2017, arXiv 1708.02002."""

    gamma: float = 2.0

    def __call__(self, outputs, y):
        log_q = outputs.log_softmax(-1).gather(-1, y.unsqueeze(-1)).squeeze(-1)
        return -((1 - log_q.exp()) ** self.gamma) * log_q


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits loss=focal loss.gamma=1 topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
