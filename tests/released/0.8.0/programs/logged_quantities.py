"""Adapted from docs/guides/your-algorithm.md: an algorithm logs its quantities, and stacks its learning rates."""

from dataclasses import dataclass

import dsgd
from dsgd.ensemble import dot, norm


@dataclass(frozen=True)
class Leaky:
    beta: float = 0.9
    row_wise = lr_by_row = True

    def init(self, p):
        return {"c": 0 * p}

    def advance(self, state, step):
        state, g = step.estimate(state)
        state, u = step.update(state, g)
        v = state.params + u + state.recall("c")
        w = step.mix(v)
        c = self.beta * state.recall("c") + (w - v) / 2
        return state.keep(c=c).log(correction=norm(c), alignment=dot(g, c)).at(w)


task = {"name": "digits", "train_size": 32, "test_size": 16, "partition": "shards"}
run = dsgd.Run(task=task, model="linear", algorithm=Leaky(), n=4, batch_size=4, steps=4, dtype="float64")
for row in dsgd.train(run, metrics=["gauges"], measure_every=2).history:
    print(row["step"], *(f"{name} {row[name]:.8f}" for name in ("correction", "alignment") if name in row))

results = dsgd.sweep(run, lr=[0.1, 0.3], seed=[0, 1], out="runs/rates")
for lr in (0.1, 0.3):
    print(lr, f"{results.final('correction', lr=lr).mean:.8f} {results.final('train_loss', lr=lr).mean:.8f}")
