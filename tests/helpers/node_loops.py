"""Plain loops that take one node at a time, in float64. They take only data, mini-batches and start from dsgd."""

import heapq
import re
from pathlib import Path

import torch
from torch.func import functional_call
from torch.nn.functional import cross_entropy

import dsgd
from dsgd.checks.fit import sampler_of
from dsgd.ensemble.rng import normal_rows

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "extending.md"
SMALL = {
    "task": {"name": "digits", "train_size": 240, "partition": {"name": "dirichlet", "alpha": 1.0}},
    "model": {"name": "mlp", "widths": [8]},
    "n": 6,
    "batch_size": "full",
    "dtype": "float64",
    "lr": 0.2,
    "steps": 12,
    "metrics": ["consensus"],
}
TIMES = [1.0, 1.07, 1.31, 2.03, 2.99, 7.1]
UNEQUAL = {"step_time": TIMES, "time_unit": "s", "latency": "1.7 s"}
LOSSY = {"name": "lossy", "probability": 0.3}
CHURN = {"name": "participation", "probability": 0.7}


def source_of(file):
    """Return a file of the guide."""
    return re.search(rf"```python\n# {file}\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)[1]


def example(file, name):
    """Return an algorithm of the guide, without registering it."""
    names = {"__name__": __name__}
    exec(re.sub(r"@dsgd.register.*\n", "", source_of(file)), names)
    return names[name]


def small_run(**settings):
    return dsgd.Run(**{name: value for name, value in (SMALL | settings).items() if value is not None})


def flat(result):
    """Return the replicas (n, d), buffers included."""
    return torch.cat([leaf.reshape(len(leaf), -1).double() for _, leaf in sorted(result.params.items())], dim=1)


def gap(a, b):
    return float((a - b).abs().max())


class Problem:
    """The loss of each node on its mini-batch of a step, as a function of one vector in the order of `flat`."""

    def __init__(self, run):
        data = run.task.data.load()
        self.run, self.n, self.lr, self.sampler = run, run.n, run.when(0).lr, sampler_of(run, data)
        self.x, self.y = torch.from_numpy(data.train.x).double(), torch.from_numpy(data.train.y)
        self.module = run.pretraining.start(run.model, data, run.seed).double()
        self.leaves = dict(sorted(self.module.named_parameters()))
        self.start = torch.cat([leaf.detach().flatten() for leaf in self.leaves.values()])

    def loss(self, node, vector, step=0):
        parts = vector.split([leaf.numel() for leaf in self.leaves.values()])
        leaves = {name: part.view_as(leaf) for (name, leaf), part in zip(self.leaves.items(), parts, strict=True)}
        batch = self.sampler.indices(step)[node, : self.sampler.size_of(node)]
        return cross_entropy(functional_call(self.module, leaves, (self.x[batch],)), self.y[batch])

    def grad(self, node, vector, step=0):
        vector = vector.clone().requires_grad_()
        return torch.autograd.grad(self.loss(node, vector, step), vector)[0]


def stale_gossip(f, order, times, latency, max_staleness, every=1):
    """Return models, messages sent, the last second and the mean age, on a static graph without failures.

    In the order consensus this is algorithm 1 of Bornstein et al. 2023. No two turns may end at the same second.
    """
    w, early = f.run.topology(0).toarray(), order == "consensus"
    x, turns, ages, messages = [f.start] * f.n, [0] * f.n, [], 0
    sent = [[(0.0, f.start)] if early and every == 1 else [] for _ in range(f.n)]
    coming = sorted((times[i], i) for i in range(f.n))

    def mix(i, own, now):
        mixed = own
        for j in (j for j in range(f.n) if j != i and w[i, j]):
            arrived = [version for version, (second, _) in enumerate(sent[j]) if second + latency <= now + 1e-9]
            if arrived and (age := turns[j] // every - arrived[-1]) <= max_staleness:
                mixed = mixed + w[i, j] * (sent[j][arrived[-1]][1] - own)
                ages.append(age)
        return mixed

    for _ in range(f.n * f.run.steps):
        now, i = heapq.heappop(coming)
        gossips = (turns[i] + 1) % every == 0
        messages += gossips * (int((w[:, i] != 0).sum()) - 1)
        if order == "adapt_then_combine":
            x[i] = x[i] - f.lr * f.grad(i, x[i], turns[i])
            if gossips:
                sent[i].append((now, x[i]))
                x[i] = mix(i, x[i], now)
        else:
            if gossips and not early:
                sent[i].append((now, x[i]))
            mixed = mix(i, x[i], now) if gossips else x[i]
            x[i] = mixed - f.lr * f.grad(i, x[i] if order == "consensus" else mixed, turns[i])
        turns[i] += 1
        if early and (turns[i] + 1) % every == 0:
            sent[i].append((now, x[i]))
        heapq.heappush(coming, (now + times[i], i))
    return torch.stack(x), messages, now, sum(ages) / len(ages)


def dac(f, peers=2, tau=30.0):
    """Return the models of DAC on the complete graph, and for each step the messages (sender, receiver) it has sent."""
    x, score, met, log = [f.start] * f.n, [{} for _ in range(f.n)], [set() for _ in range(f.n)], []
    for t in range(f.run.steps):
        old_x, old_score, x = x, [dict(one) for one in score], list(x)
        links = f.run.round(t)
        present = [i for i in range(f.n) if links.present is None or links.present[i]]
        log.append([])
        for i in present:
            u = torch.special.ndtr(normal_rows(f.start.new_zeros(1, f.n), [(f.run.seed, i)], "dac", t)[0])
            key = {j: tau * score[i].get(j, 0) - (-u[j].log()).log() for j in present if j != i}
            asked = sorted(key, key=key.get)[-peers:]
            log[-1] += [(j, i) for j in asked]
            heard = [j for j in asked if links.w.toarray()[i, j]]
            met[i] |= {*heard}
            score[i] |= {j: 1 / float(f.loss(i, old_x[j], t)) for j in heard}
            for j in {*range(f.n)} - met[i] - {i}:
                if knowing := [k for k in sorted(heard, reverse=True) if j in old_score[k]]:
                    score[i][j] = old_score[max(knowing, key=score[i].get)][j]
            merged = (old_x[i] + sum(old_x[j] for j in heard)) / (len(heard) + 1)
            x[i] = merged - f.lr * f.grad(i, merged, t)
    return torch.stack(x), log
