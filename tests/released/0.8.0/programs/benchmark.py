"""Adapted from docs/guides/your-algorithm.md: a verdict on a custom algorithm, against a baseline that is tuned alike."""

from dataclasses import dataclass

import dsgd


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
        return state.keep(c=c).at(w)


task = {"name": "least_squares", "dimension": 4, "zeta": 1, "condition": 5}
run = dsgd.Run(algorithm=Leaky(), task=task, topology="ring", n=6, steps=20, gradient_noise=0.01)
search = {"lr": [0.1, 0.2], "momentum": [0], "algorithm.beta": [0.3, 0.9]}
found = dsgd.benchmark(run, search=search, baselines=["consensus"], seeds=3, widen=0, out="runs/paper")
print(found.name, found.rival, found.winner)
for name in (found.name, found.rival):
    print(name, *(f"{setting} {value}" for setting, value in sorted(found.tuned.best(run=name).items())))
    print(f"{found.results.final('suboptimality', run=name).mean:.8f}", len(found.results.select(run=name)))
found.tabulate("suboptimality", show="lr").save("table.tex")
