"""The runs and calls from which 0.8.0 wrote folders in Python. The folders hold digests of this code, so do not edit it."""

from dataclasses import dataclass

import torch
from torch import nn
from torch.utils.data import Dataset, TensorDataset

import dsgd

DIGITS = {"name": "digits", "train_size": 48, "test_size": 16}
NARROW = {"name": "mlp", "widths": [1]}
SMALL = dsgd.Run(task=DIGITS, model=NARROW, n=3, batch_size=4, steps=4, dtype="float64")
QUADRATIC = dsgd.Run(task={"name": "least_squares", "dimension": 3, "zeta": 1, "condition": 4}, n=4, steps=4)
LINEAR = {"model": "linear", "batch_size": 2, "steps": 15, "measure_every": 5, "dtype": "float64"}
ROWS = {"name": "table", "file": "rows.csv", "totals": "drop", "letter_case": "ignore"}

# Whole numbers give the same bits on every processor.
X, Y = (torch.arange(90).reshape(30, 3) ** 2 % 31 - 15) / 8, torch.arange(30) % 2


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
        return state.keep(c=self.beta * state.recall("c") + (w - v) / 2).at(w)


class Bigram(nn.Module):
    """A language model whose own loss has a penalty."""

    def __init__(self):
        super().__init__()
        self.embedding, self.head = nn.Embedding(12, 2), nn.Linear(2, 12)

    def forward(self, idx, targets):
        logits = self.head(self.embedding(idx))
        loss = nn.functional.cross_entropy(logits.flatten(0, 1), targets.flatten())
        return logits, loss + 0.1 * logits.square().mean()


def patches():
    return nn.Sequential(nn.Conv2d(1, 3, 16, stride=64), nn.Tanh(), nn.Flatten(), nn.Linear(12, 2))


def images():
    """They are so large that the light evaluation estimates."""
    pixels = (torch.arange(180)[:, None] ** 2 + torch.arange(128) ** 2) % 31 - 15
    x, y = (pixels[:, None, None] / 8).repeat(1, 1, 128, 1), torch.arange(180) % 2
    x[:, 0, 0, 0] = torch.arange(180) / 128
    return (x[:60], y[:60]), (x[60:], y[60:])


class Jittered(Dataset):
    """Examples with a random transform."""

    def __len__(self):
        return len(Y)

    def __getitem__(self, index):
        return X[index] + torch.randint(-4, 5, (3,)) / 8, Y[index]


def small(**settings):
    return SMALL.with_settings(steps=15, measure_every=5, **settings)


RUNS = {
    "estimates": lambda: dsgd.Run(task=images(), n=4, **LINEAR | {"model": patches}),
    "epochs": lambda: dsgd.Run(
        task=DIGITS, model=NARROW, n=3, batch_size=4, epochs=4, local_steps=5, optimizer="adamw", dtype="float64"
    ),
    "table": lambda: dsgd.Run(task={"name": "held_out", "source": ROWS, "size": 6, "last": True}, n=2, **LINEAR),
    "clients": lambda: dsgd.Run(task={"name": "table", "file": "sites.csv", "owner": "site"}, **LINEAR),
    "own_loss": lambda: dsgd.Run(task={"name": "text", "file": "input.txt", "context": 4}, n=2, **LINEAR | {"model": Bigram}),
    "attack": lambda: small(n=4, task={"partition": "shards"}, attack={"name": "sign_flip", "attackers": [1]}),
    "gradient_time": lambda: small(gradient="sam", network="wan"),
    "transform": lambda: dsgd.Run(task=(Jittered(), TensorDataset(X[:8] + 1, Y[:8])), n=2, **LINEAR),
    "twins": lambda: small(n=4, optimizer={"momentum": 0.9}, twins=["centralized", "average_direction_sam"]),
    "warm_start": lambda: dsgd.Run(
        task=ROWS | {"file": "later.csv"}, pretraining={"name": "saved", "path": "table"}, n=2, **LINEAR
    ),
    "extended": small,
}


class Runs(dict):
    def __missing__(self, name):
        return RUNS[name]()


def runs():
    return Runs()


def facts(result):
    """Return what a result shows of its settings, its nodes and its data."""
    run, preprocessing = result.run, result.preprocessing
    return {
        "steps": run.steps,
        "measure_every": run.measure_every,
        "lr": run.lr,
        "fair_twins": run.fair_twins,
        "microseconds": round(1e6 * dsgd.clock(result.folder).at(run.steps)) if run.network else None,
        "names": [*map(str, result.nodes.names or ())],
        "shard_sizes": [len(indices) for indices in result.nodes.indices],
        "first_indices": [indices[:3].tolist() for indices in result.nodes.indices],
        "classes": [*map(str, preprocessing.classes or ())] if preprocessing else None,
        "fault": result.fault,
    }


def sweep():
    return dsgd.sweep(QUADRATIC, topology=["ring", "complete"], seed=range(2), out="sweep", final_state_mb=0)


def weight_norm(model):
    return sum(p.square().sum() for p in model.parameters()).sqrt()


def measured():
    results = dsgd.sweep(SMALL, seed=range(2), out="measured", final_state_mb=0)
    return results.with_metrics({"name": "curvature", "examples": 16, "probes": 0}, weight_norm)


def tune():
    return dsgd.tune(SMALL, lr=[0.05, 0.5], validation=16, minimize="train_loss_mean_model", widen=0, out="tuned")


def benchmark():
    run = QUADRATIC.with_settings(algorithm=Leaky(), gradient_noise=0.1)
    search = {"lr": [0.1, 0.4], "momentum": [0]}
    return dsgd.benchmark(run, search=search, baselines=["consensus"], seeds=3, widen=0, out="benchmark")


def equivalence():
    return dsgd.equivalence(
        SMALL, lr=0.5, steps=2, batches=[6, 12], rate="scaled", seeds=1, lr_factors=[1], points=1, examples=16,
        baseline=False, progress=False, out="batches",
    )


def pickled():
    """The runs of runs.pickle, with the settings and defaults that 0.8.0 added. Two need files."""
    text = {"name": "text", "file": "input.txt", "context": 4}
    gpt = {"name": "gpt", "width": 4, "depth": 1, "heads": 1}
    return {name: RUNS[name]() for name in ("epochs", "table", "attack", "gradient_time", "twins")} | {
        "text": dsgd.Run(task=text, model=gpt, n=2, batch_size=2, tokens=48, dtype="float64")
    }
