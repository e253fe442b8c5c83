"""The files of FedAvg, DFedSAM and MuLoCo in docs/guides/recipes.md train as plain PyTorch loops of their papers do."""

import re
from copy import deepcopy
from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
import torch
from torch import optim
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import dsgd
from dsgd.checks.fit import sampler_of
from dsgd.storage.safe_yaml import read_text
from topologies import RandomPull

PAGE = (Path(__file__).parents[2] / "docs" / "guides" / "recipes.md").read_text("utf-8")
FILES = dict(re.findall(r"```yaml\n# (\w+)\.yaml\n(.*?)```", PAGE, re.DOTALL))
pytestmark = pytest.mark.slow  # torch's first optimizer imports for two seconds
N, ROUNDS, LOCAL = 4, 2, 2
RING = sum(torch.eye(N, dtype=torch.float64).roll(k, 0) for k in (-1, 0, 1)) / 3


def recipe(name, *words):
    """Return the page's run in short, with its initial model and each replica's examples as its full batch."""
    short = [f"n={N}", f"local_epochs={LOCAL}", f"rounds={ROUNDS}", "task.train_size=64", "batch_size=full"]
    run = dsgd.load_config(read_text(FILES[name], name), [*short, "dtype=float64", "metrics=consensus", *words])
    data = run.task.data.load()
    x, y = torch.from_numpy(data.train.x).double(), torch.from_numpy(data.train.y)
    start = dsgd.train(replace(run, learning_rate=1e-300, steps=1)).model(0)
    return run, [deepcopy(start) for _ in range(N)], [(x[own], y[own]) for own in sampler_of(run, data).shards]


def backward(model, batch):
    model.zero_grad()
    cross_entropy(model(batch[0]), batch[1]).backward()


def matrix(models):
    return torch.stack([parameters_to_vector(model.parameters()) for model in models]).detach()


def put(rows, models):
    for row, model in zip(rows, models, strict=True):
        vector_to_parameters(row.clone(), model.parameters())


def assert_trains_to(run, models, tolerance=1e-10):
    result = dsgd.train(run)
    torch.testing.assert_close(matrix(map(result.model, range(N))), matrix(models), rtol=0, atol=tolerance)


def test_fedavg():
    run, models, batches = recipe("fedavg")
    for _ in range(ROUNDS):
        for model, batch in [*zip(models, batches, strict=True)] * LOCAL:
            backward(model, batch)
            optim.SGD(model.parameters(), lr=0.1).step()
        put(matrix(models).mean(0).expand(N, -1), models)
    assert_trains_to(run, models)


PROTOCOL = [
    "topology=random_pull",
    "topology.schedule.neighbours=2",
    "task.partition=balanced_dirichlet",
    "batch_size=8",
]


@pytest.mark.parametrize(("words", "times"), [([], 1), (["gossip={name: repeated, times: 4}"], 4), (PROTOCOL, 1)])
def test_dfedsam(words, times):
    run, models, _ = recipe("dfedsam", *words)
    data = run.task.data.load()
    x, y, sampler = torch.from_numpy(data.train.x).double(), torch.from_numpy(data.train.y), sampler_of(run, data)
    length = 2 * LOCAL if words == PROTOCOL else LOCAL  # 16 examples per node
    for number in range(ROUNDS):
        optimizers = [optim.SGD(model.parameters(), lr=0.1 * 0.998**number, momentum=0.9) for model in models]
        for node, step in product(range(N), range(number * length, (number + 1) * length)):
            model, optimizer, rows = models[node], optimizers[node], sampler.indices_of(node, step).copy()
            batch = x[rows], y[rows]
            backward(model, batch)
            w, g = matrix([model]), parameters_to_vector(p.grad for p in model.parameters())
            put(w + 0.01 * g / g.norm(), [model])
            backward(model, batch)
            put(w, [model])
            optimizer.step()
        W = torch.from_numpy(RandomPull(N, 2)(number).sparse().toarray()) if words == PROTOCOL else RING
        put(W.matrix_power(times) @ matrix(models), models)
    assert_trains_to(run, models, 1e-12)


@pytest.mark.skipif(not hasattr(optim, "Muon"), reason="torch 2.9 brought Muon")
def test_muloco():
    def inner(model):
        hidden = [model[1].weight, model[3].weight]
        rest = [p for p in model.parameters() if all(p is not one for one in hidden)]
        return optim.Muon(hidden, lr=0.02, weight_decay=0.01), optim.AdamW(rest, lr=0.002)

    run, models, batches = recipe("muloco", "task.partition=shards")
    optimizers, slow = list(map(inner, models)), matrix(models)[0].clone()
    outer = optim.SGD([slow], lr=0.7, momentum=0.6, nesterov=True)
    for _ in range(ROUNDS):
        for model, batch, both in [*zip(models, batches, optimizers, strict=True)] * LOCAL:
            backward(model, batch)
            for optimizer in both:
                optimizer.step()
        slow.grad = slow - matrix(models).mean(0)
        outer.step()
        put(slow.expand(N, -1), models)
    assert_trains_to(run, models)
