"""Count the bytes of compression, churn and two custom algorithms, alone and in a sweep.

python docs/examples/own_messages.py
"""

from dataclasses import dataclass, field

import torch

import dsgd
from dsgd.ensemble import Noise
from dsgd.gossip.compression import Compressor, Int8

NON_IID = {"name": "digits", "partition": {"name": "dirichlet", "alpha": 0.3}}


@dataclass(frozen=True)
class Rounded:
    """v + (W - I) Q(v): neighbours get rounded parameters, and the mean of all stays as it is."""

    compressor: Compressor = field(default_factory=Int8)
    row_wise = lr_by_row = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        v = state.params + update
        q = self.compressor.compress(v, Noise(step.at.step, step.rows))
        return state.at(v + step.mix(q) - q)


@dataclass(frozen=True)
class Trimmed:
    """Each number becomes its mean over a replica and its neighbours, without the least and the greatest."""

    row_wise = lr_by_row = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        v = state.params + update
        everyone = torch.cat([v.matrix[None], step.neighbours(v).vectors])
        if len(everyone) < 3:  # a local step, or too few neighbours to trim
            return state.at(v)
        return state.at(v.like(everyone.sort(dim=0).values[1:-1].mean(dim=0)))


METHODS: dict = {
    "adapt_then_combine": {"algorithm": "adapt_then_combine"},
    "half absent": {"algorithm": "adapt_then_combine", "links": {"name": "participation", "probability": 0.5}},
    "choco": {"algorithm": {"name": "choco", "compressor": {"name": "top_k", "share": 0.01}}},
    "rounded": {"algorithm": Rounded()},
    "trimmed": {"algorithm": Trimmed()},
}


def main(steps=100, seeds=3):
    base = dsgd.Run(task=NON_IID, topology="ring", n=8, lr=0.3, batch_size=8, steps=steps, measure_every=steps)
    for method, settings in METHODS.items():
        run = base.with_settings(**settings)
        alone = dsgd.train(run, seed=0).history
        (among,) = dsgd.sweep(run, seed=range(seeds), out="runs/messages").select(seed=0).values()
        for how, (*_, row) in (("alone", alone), ("in a sweep", among)):
            measured = f"accuracy {row['test_accuracy_mean_model']:.3f}, distance {row['consensus_distance']:.3f}"
            print(f"{method:19} {how:11} {measured}, sent {row['bytes_sent'] / 1e6:.2f} MB")


if __name__ == "__main__":
    main()
