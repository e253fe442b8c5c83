"""docs/api and CONTRIBUTING.md: parts of one's own with their optional attributes."""

from dataclasses import dataclass, replace
from functools import cache

import numpy as np
import torch
from torch import nn

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.data import DataSet, Examples
from dsgd.ensemble import Batch, Scaled
from dsgd.gradients import Estimate


@dataclass(frozen=True)
class Blobs:
    draw: int = 0
    alike = "blobs"

    @cache
    def load(self):
        y = np.arange(90) % 3
        x = (np.random.default_rng(self.draw).normal(size=(90, 3)) + np.eye(3)[y]).astype("float32")
        return DataSet(Examples(x[:60], y[:60]), Examples(x[60:], y[60:]), 3, f"blobs {self.draw}")


@dataclass(frozen=True)
class Net:
    smooth = True
    reads_tokens = False

    def build(self, shape, classes):
        return nn.Sequential(nn.Linear(shape[0], 4), nn.Tanh(), nn.Linear(4, classes))


@dataclass(frozen=True)
class Scalar(Net):
    criterion = "output"


@dataclass(frozen=True)
class Halves:
    row_wise = classifies = True
    cost = "1"
    least_batch_size = 2

    def init(self, p):
        return {"last": torch.zeros_like(p.matrix)}

    def estimate(self, objective, p, noise, memory, at):
        loss, grads = objective.part(0, 2).loss_and_grad(p)
        mean = (grads.matrix + memory["last"]) / 2 + 0.01 * noise.normal(p.matrix, "own")
        return Estimate(loss, grads.like(mean), {"last": grads.matrix})


@dataclass(frozen=True)
class Norm:
    order: int = 2
    every: int | None = 0
    apart = ("order",)
    by_workers = True

    def check(self, data, module):
        if self.order > data.classes:
            raise ValueError("of my own")

    def __call__(self, snapshot):
        norms = snapshot.peers.joined(snapshot.params.matrix.norm(self.order, dim=1))
        judged = snapshot.judged()
        logits = Batch(judged.network, snapshot.test.x, snapshot.test.y, shared=True).logits(judged.mean)
        return {f"norm_{self.order}": float(norms.max()), f"logit_{self.order}": float(logits.max())}


@dataclass(frozen=True)
class Heavy:
    def init(self, p):
        return {"v": torch.zeros_like(p.matrix)}

    def update(self, grads, memory, p, lr):
        v = 0.5 * memory["v"] + grads.matrix
        return Scaled(p.like(v), -lr), {"v": v}


@dataclass(frozen=True)
class Falling:
    def at(self, step, steps):
        return 0.2 / (1 + step)

    def peak(self, steps):
        return 0

    def check(self, steps):
        if steps > 10:
            raise ValueError("of my own")


@dataclass(frozen=True)
class Hinge:
    smooth = capturable = False

    def __call__(self, outputs, y):
        return (1 - outputs.gather(-1, y.unsqueeze(-1)).squeeze(-1)).relu()


@dataclass(frozen=True)
class Soften:
    classes: int = 3
    softens = True

    def check(self, data):
        if data.classes != self.classes:
            raise ValueError("of my own")

    def apply(self, x, y, draws):
        noise = draws.each(lambda generator: generator.normal(size=x.shape[1:]), x).to(x.dtype)
        return x + 0.1 * noise, 0.7 * nn.functional.one_hot(y, 3).to(x.dtype) + 0.1


USED = set()


@dataclass(frozen=True)
class Here:
    device: str = "cpu"
    spreads = False

    def torch_device(self):
        return torch.device("cpu")

    def check(self, run):
        if run.seed == 7:
            raise ValueError("of my own")

    def train(self, run, observers=(), world=None, keeper=None):
        USED.add("train")
        return LocalBackend("cpu").train(run, observers, world, keeper)

    def packs(self, runs):
        return [list(range(len(runs)))]

    def train_pack(self, runs, observers):
        USED.add("train_pack")
        return LocalBackend("cpu").train_pack(runs, observers)


class Watcher:
    def stepped(self, step):
        print("stepped", step)

    def measured(self, row):
        print("measured", row["step"])

    def snapshotted(self, step, params):
        print("snapshot", step, tuple(params["0.weight"].shape))

    def event(self, event, **details):
        pass


base = dsgd.Run(task=Blobs(), model=Net(), n=4, batch_size=4, steps=4, dtype="float64")
for change in (
    {}, {"gradient": Halves()}, {"optimizer": Heavy()}, {"learning_rate": Falling()}, {"loss": Hinge()},
    {"augment": [Soften()]},
):
    run = replace(base, **change)
    print(*change, run.smooth, f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
last = dsgd.train(replace(base, metrics=[Norm(1), Norm(2)])).history[-1]
print(f"{last['norm_1']:.8f} {last['norm_2']:.8f} {last['logit_2']:.8f}")
for change in (
    {"gradient": Halves(), "batch_size": 1}, {"gradient": Halves(), "augment": [Soften()]}, {"augment": [Soften(4)]},
    {"metrics": [Norm(), Norm()]}, {"metrics": [Norm(4)]}, {"learning_rate": Falling(), "steps": 11},
    {"model": Scalar()},
):
    try:
        dsgd.train(replace(base, **change))
    except ValueError as error:
        print("refused", *change, "of my own" in str(error))
dsgd.train(replace(base, snapshot_every=2), observers=[Watcher()], backend=Here())
runs = dsgd.grid(lambda seed: replace(base, task=Blobs(seed), gradient=Halves(), seed=seed), seed=range(2))
print(f"{dsgd.sweep(runs, 'packed', backend=Here()).final('consensus_distance').mean:.8f}", sorted(USED))
