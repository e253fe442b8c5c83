"""A derived run keeps what was not named, and equals the run that is written out in full."""

import pickle
import random
from dataclasses import dataclass, replace
from functools import partial

import networkx as nx
import numpy as np
import pytest
from torch import nn, optim

import dsgd
from dsgd import Run, Task
from dsgd.data import Digits, Dirichlet, LabelNoise, Regression, Validated
from dsgd.optim.learning_rates import Cosine, Warmup
from dsgd.optim.optimizers import Sgd
from dsgd.provenance.fingerprint import key
from dsgd.training.run import derive
from topologies import Topology

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

G, W = nx.path_graph(12), np.full((3, 3), 1 / 3)
STEP = partial(optim.lr_scheduler.StepLR, step_size=500)
LAZY = {"graph": "ring", "n": 9, "weights": "lazy"}
NOISY = LabelNoise(Digits(64), 0.2)
SKEWED = {"name": "digits", "partition": {"name": "dirichlet", "alpha": 5.0}}
PERIODIC = {"name": "periodic", "every": 3}
ARRAYS = ((np.eye(4, dtype="float32").repeat(16, 0), np.arange(64) % 2),) * 2


def net(width=4, bias=True):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, width, bias), nn.Linear(width, 10))


def size(module):
    return 1.0


@dataclass(frozen=True)
class Falling:
    start: float = 1.0

    def at(self, step, steps):
        return self.start / (1 + step)


CHOICES = {
    "topology": ["ring", "torus", "complete"],
    "n": [9, 16, 25],
    "topology.weights": ["auto", "lazy"],
    "topology.schedule": ["static", "permuted"],
    "task.train_size": [1000, 1200],
    "task.partition.alpha": [1, 5.0],
    "learning_rate": ["constant", "cosine", "multistep"],
    "lr": [0.1, 0.3, 1],
    "learning_rate.warmup": [0, 2],
    "optimizer.momentum": [0, 0.9],
    "optimizer.weight_decay": [0, 0.01],
    "network.latency": ["1ms", "5ms"],
    "clip_norm": [0.0, 1],
    "length": [{"steps": 20}, {"epochs": 9}, {"seconds": 2}],
}


def in_full(flat):
    partition = {"name": "dirichlet", "alpha": flat["task.partition.alpha"]}
    return Run(
        task={"name": "digits", "train_size": flat["task.train_size"], "partition": partition},
        topology={
            "graph": flat["topology"],
            "weights": flat["topology.weights"],
            "schedule": flat["topology.schedule"],
        },
        learning_rate={"name": flat["learning_rate"], "warmup": flat["learning_rate.warmup"]},
        optimizer={"momentum": flat["optimizer.momentum"], "weight_decay": flat["optimizer.weight_decay"]},
        network={"name": "wan", "latency": flat["network.latency"]},
        **{name: flat[name] for name in ("n", "lr", "clip_norm")} | flat["length"],
    )


@pytest.mark.slow
@pytest.mark.parametrize("count", [8, pytest.param(100, marks=pytest.mark.thorough)])
def test_a_derived_run_is_the_run_written_out_in_any_order(count):
    generator = random.Random(0)
    flat = {name: values[0] for name, values in CHOICES.items()}
    run = in_full(flat)
    for _ in range(count):
        names = generator.sample([*CHOICES], generator.randint(1, 6))
        changes = {name: generator.choice(CHOICES[name]) for name in names}
        flat |= changes
        changes |= changes.pop("length", {})
        backwards = derive(run, dict(reversed(changes.items())))
        run, expected = run.with_settings(**changes), in_full(flat)
        assert run == backwards == expected == eval(str(run))
        assert key(run) == key(backwards) == key(expected)


# The old settings, the changes, and the keywords that replace old ones in the run written out.
KEPT = [
    ({"n": 32}, {"topology": G}, {"topology": G, "n": 12}),
    ({"topology": G}, {"topology": "star"}, {"topology": "star", "n": 12}),
    ({"topology": G}, {"n": 12}, {}),
    ({"topology": LAZY}, {"topology": G}, {"topology": {"graph": G, "weights": "lazy"}}),
    ({"topology": "permuted"}, {"topology": G}, {"topology": {"graph": G, "schedule": "permuted"}}),
    ({"topology": G}, {"topology": "permuted"}, {"topology": {"graph": G, "schedule": "permuted"}}),
    ({"topology": {"graph": G, "schedule": "permuted"}}, {"topology": "base_k"}, {"topology": "base_k", "n": 12}),
    ({"topology": {"graph": G, "schedule": "permuted"}}, {"topology": "ring"}, {"topology": "permuted", "n": 12}),
    ({"topology": LAZY}, {"topology": W}, {"topology": W}),
    ({"topology": LAZY}, {"topology": G, "topology.weights": "auto"}, {"topology": G}),
    ({"topology": LAZY}, {"topology": Topology("star", 5)}, {"topology": "star", "n": 5}),
    ({"topology": LAZY}, {"topology": "permuted"}, {"topology": LAZY | {"schedule": "permuted"}}),
    ({"topology": "base_k", "n": 8}, {"topology": "star"}, {"topology": "star"}),
    (
        {"topology": {"schedule": PERIODIC}},
        {"topology": "base_k"},
        {"topology": {"schedule": PERIODIC | {"inner": "base_k"}}},
    ),
    ({"topology": {"graph": {"name": "erdos_renyi", "p": 0.9, "seed": 2}}}, {"n": 8}, {"n": 8}),
    ({"task": SKEWED}, {"task": ARRAYS}, {"task": Task(ARRAYS, Dirichlet(5.0))}),
    ({"task": SKEWED}, {"task": Task()}, {"task": "digits"}),
    ({"task": ARRAYS}, {"task.partition": "shards"}, {"task": Task(ARRAYS, "shards")}),
    ({"task": Digits(64)}, {"task": "label_noise"}, {"task": {"name": "label_noise", "source": Digits(64)}}),
    ({"task": NOISY}, {"task": {"name": "validated", "size": 9}}, {"task": Validated(NOISY, 9)}),
    ({"task": NOISY}, {"task": {"name": "label_noise", "draw": 1}}, {"task": LabelNoise(Digits(64), 0.2, 1)}),
    ({"task": Validated(NOISY, 9)}, {"task": "regression"}, {"task": Regression(Validated(NOISY, 9))}),
    (
        {"task": Validated(NOISY, 9)},
        {"task": {"name": "label_noise", "draw": 1}},
        {"task": Validated(LabelNoise(Digits(64), 0.2, 1), 9)},
    ),
    ({"task": NOISY}, {"task": {"name": "regression", "source": "digits"}}, {"task": Regression(Digits(64))}),
    ({"learning_rate": "cosine"}, {"learning_rate": 0.3}, {"lr": 0.3}),
    ({"learning_rate": Warmup(STEP, 5), "lr": 0.5}, {"lr": 0.2}, {"lr": 0.2}),
    ({"learning_rate": STEP, "lr": 0.5}, {"learning_rate": "cosine"}, {"learning_rate": "cosine"}),
    ({"learning_rate": Cosine(0.5, 5)}, {"learning_rate": STEP}, {"learning_rate": Warmup(STEP, 5), "lr": 0.5}),
    (
        {"learning_rate": Cosine(0.5, 5)},
        {"learning_rate.warmup_epochs": 1},
        {"learning_rate": Cosine(0.5, warmup_epochs=1.0)},
    ),
    ({"learning_rate": Falling()}, {"learning_rate.start": 2.0}, {"learning_rate": Falling(2.0)}),
    ({"optimizer": partial(optim.Adam, lr=0.01)}, {"lr": 0.2}, {"optimizer": optim.Adam, "lr": 0.2}),
    ({"learning_rate": "cosine"}, {"optimizer": partial(optim.Adam, lr=0.01)}, {"optimizer": optim.Adam, "lr": 0.01}),
    ({"optimizer": optim.SGD}, {"optimizer.momentum": 0.9}, {"optimizer": partial(optim.SGD, momentum=0.9)}),
    ({"optimizer": Sgd(0.9)}, {"optimizer": "sgd"}, {}),
    ({"optimizer": Sgd(0.9)}, {"optimizer": Sgd()}, {"optimizer": "sgd"}),
    ({"model": {"name": net, "width": 8}}, {"model.bias": False}, {"model": {"name": net, "width": 8, "bias": False}}),
    (
        {"algorithm": "choco"},
        {"algorithm.compressor.share": 0.5},
        {"algorithm": {"name": "choco", "compressor": {"share": 0.5}}},
    ),
    (
        {"lr_scaling": {"name": "linear", "base_batch_size": 8}},
        {"lr_scaling": "sqrt"},
        {"lr_scaling": {"name": "sqrt", "base_batch_size": 8}},
    ),
    ({"metrics": [size]}, {"epochs": 2}, {"epochs": 2}),
    ({"epochs": 2, "batch_size": "full"}, {"epochs": None}, {"epochs": None, "steps": 2}),
]


@pytest.mark.slow
@pytest.mark.parametrize(("old", "changes", "new"), KEPT)
def test_what_is_not_named_is_kept(old, changes, new):
    run, expected = Run(**old).with_settings(**changes), Run(**old | new)
    assert run == expected == derive(None, old | new | {"gradient.name": "plain"})
    assert repr(run) == repr(expected)  # 1 equals 1.0, but has another digest


@pytest.mark.parametrize(
    ("old", "changes", "blamed"),
    [
        ({"topology": G}, {"n": 8}, "n"),
        ({}, {"topology": G, "n": 8}, "n"),
        ({"topology": W[:2, :2] + np.eye(2) / 3}, {"topology.weights": "lazy"}, "topology.weights"),
        ({"topology": LAZY}, {"topology": "base_k"}, "topology.weights"),
        ({"topology": "permuted"}, {"topology": W}, "topology.schedule"),
        ({"topology": W[:2, :2] + np.eye(2) / 3}, {"topology.schedule": "permuted"}, "topology.schedule"),
        ({"learning_rate": Falling()}, {"lr": 0.2}, "learning_rate.lr"),
        ({"learning_rate": Falling()}, {"learning_rate": "cosine"}, "lr"),
        ({}, {"lr": 0.2, "learning_rate.lr": 0.3}, "lr"),
        ({}, {"steps": 2, "epochs": 3}, "epochs"),
        ({"task": ARRAYS}, {"task.train_size": 8}, "task.train_size"),
        ({}, {"metrics.every": 8}, "metrics.every"),
    ],
)
def test_what_cannot_be_kept_is_refused(old, changes, blamed):
    run = Run(**old)
    with pytest.raises(dsgd.UserError, match=f"^{blamed}: "):
        run.with_settings(**changes)


def test_deriving_and_showing_load_no_data(monkeypatch):
    monkeypatch.setattr(Digits, "load", lambda self: 1 / 0)
    run = Run(SKEWED, net, G, epochs=2, metrics=[size]).with_settings(lr=0.2)
    shown = f"Run(task={SKEWED}, model=net, topology=<graph of 11 edges>, n=12, lr=0.2, metrics=[size], epochs=2)"
    assert (str(run), run.lr, str(pickle.loads(pickle.dumps(Run())))) == (shown, 0.2, "Run()")


@pytest.mark.parametrize(
    ("old", "change"),
    [
        ({"n": 9}, {"topology": "torus"}),
        ({"topology": {"weights": "lazy"}}, {"topology": G}),
        ({"task": SKEWED}, {"task": "xor"}),
        ({"lr": 0.5}, {"learning_rate": "cosine"}),
        ({"optimizer": Sgd(0.9)}, {"optimizer": "sgd"}),
        ({"learning_rate": "wsd", "topology": "star"}, {"lr": 0.3, "n": 5}),
    ],
)
def test_replace_keeps_what_it_does_not_name(old, change):
    run = Run(**old)
    assert replace(run, **change) == run.with_settings(**change) != Run(**change)
