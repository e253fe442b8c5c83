"""Seeded stacks whose runs differ in all that they may, and the comparison of each run with that run alone."""

import random
import warnings
from dataclasses import dataclass

import torch
from torch import nn

import dsgd
from dsgd.algorithms import ALGORITHMS
from dsgd.algorithms.traits import is_built_in, traits_of
from dsgd.backends.local import LocalBackend
from dsgd.data import Digits, Regression
from dsgd.ensemble import norm
from dsgd.ensemble.rng import normal_rows
from dsgd.errors import Diverged
from dsgd.gradients import GRADIENTS, Estimate, Gsam, Rsgs
from dsgd.optim.optimizers import OPTIMIZERS
from tests.helpers.algorithms import fitting
from tests.helpers.rows import near

DIGITS = {"name": "digits", "train_size": 64, "test_size": 8}
OVERFLOWS = float("inf")


@dataclass(frozen=True)
class Normalized:
    """A custom algorithm that reads the learning rate in the ways that the manual allows."""

    row_wise = lr_by_row = True

    def init(self, p):
        return {"m": 0 * p}

    def advance(self, state, step):
        state, g = step.estimate(state)
        m = 0.5 * state.recall("m") + step.at.lr / step.at.lr_max * g
        lr = step.at.lr
        lr /= (1 + step.at.step) ** 0.5  # a float would stay as it is
        noise = normal_rows(g.matrix, step.rows, "own", step.at.step)
        state = state.at(0.01 * step.at.lr**0.5 * noise + state.params)
        length = lr / (1 + norm(m))
        return state.keep(m=m).log(length=length).at(step.mix(state.params) - length * m)


@dataclass(frozen=True)
class Lookahead:
    """A custom gradient method with noise."""

    row_wise = lr_by_row = True

    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        assert len(objective.x) == p.rows
        ahead = p - at.lr * p.like(noise.normal(p.matrix, "ahead")) * 0.01
        return Estimate(*objective.loss_and_grad(ahead), memory)


@dataclass(frozen=True)
class Squashed:
    """A custom optimizer."""

    lr_by_row = True

    def init(self, p):
        return {}

    def update(self, grads, memory, p, lr):
        lr *= 0.5
        return -lr * (grads.tanh() + p), memory


@dataclass(frozen=True)
class Pausing:
    """A custom schedule, whose rate is 0 at other steps in each run."""

    lr: float

    def at(self, step, steps):
        return self.lr * (step != int(self.lr > 0.07) + 1)


@dataclass(frozen=True)
class Overflowing:
    """A schedule under which any method diverges: by huge steps, and at the latest by an infinite one."""

    start: int

    def at(self, step, steps):
        return [0.1, 1e200, OVERFLOWS][min(2, max(0, step + 1 - self.start))]


def cnn():
    """Without a bias before the normalization: its gradient would be rounding errors, which Adam scales up."""
    return nn.Sequential(
        nn.Conv2d(1, 2, 3, bias=False), nn.BatchNorm2d(2), nn.Dropout(0.2), nn.Flatten(), nn.Linear(72, 10)
    )


STACKED_ALGORITHMS = [name for name, kind in ALGORITHMS.items() if traits_of(kind).lr_by_row]
STACKED_OPTIMIZERS = [name for name, kind in OPTIMIZERS.items() if getattr(kind, "lr_by_row", False)]
HEAVY_BALL = {"name": "sgd", "momentum": 0.9, "nesterov": True, "weight_decay": 0.01}
SMALL_SHARDS = {"task": DIGITS | {"partition": {"name": "dirichlet", "alpha": 1.0}}, "batch_size": 16}
OTHERS = {
    **{name: {"gradient": name} for name, kind in GRADIENTS.items() if getattr(kind, "lr_by_row", False) is True},
    "gsam": {"gradient": Gsam(rho_max=0.03, rho_min=0.03)},
    "rsgs": {"gradient": Rsgs(margin=1.0)},  # with the default, an untrained model has no gradient
    "custom algorithm": {"algorithm": Normalized(), "optimizer": "sgd"},
    "custom gradient": {"gradient": Lookahead(), "model": "linear"},
    "custom optimizer": {"optimizer": Squashed()},
    "custom module": {"model": cnn},
    "custom schedule": {"algorithm": "qg_dsgdm", "optimizer": "sgd", "learning_rate": Pausing(1.0)},
    "clipping": {"clip_norm": 0.5},
    "lost messages": {"links": "lossy"},
    "churn": {"links": "participation", "model": "linear"},
    "attack": {"attack": {"name": "sign_flip", "attackers": 1}, "aggregation": "median", "topology": "complete"},
    "flipped labels": {"attack": {"name": "flipped_labels", "attackers": 1}, "aggregation": "clipped_gossip"},
    "shared moments": {"optimizer": "adamw", "optimizer_state": "average"},
    "reset": {"optimizer_state": "reset", "local_steps": 2},
    "local parameters": {"local_parameters": ["*.bias"]},
    "augmentation": {"augment": ["flip"], "model": "linear"},
    "whole training set": {"batch_size": "full"},
    "padded shards": SMALL_SHARDS | {"model": "linear"},
    "regression": {"task": Regression(Digits(train_size=64, test_size=8)), "model": "linear"},
    "gossip until": {"gossip": {"name": "until", "trace_xi": 1e-3}},
    "partial gossip": {"gossip": {"name": "partial", "share": 0.5}},
}
CASES = {name: fitting(name) for name in STACKED_ALGORITHMS} | OTHERS


def mixed_runs(name, optimizer, draw):
    """Return a stack with two seeds, two graphs, three schedules and two noise levels; some of its runs diverge."""
    rng = random.Random(f"{name} {optimizer} {draw}")
    model = rng.choice(["linear", {"name": "mlp", "widths": [4]}])
    common = {"task": DIGITS, "model": model, "batch_size": 4, "steps": 6, "measure_every": 3, "dtype": "float64"}
    common |= {"optimizer": optimizer, "metrics": ["consensus", "running_loss"]} | CASES[name]
    seeds, noisy = rng.sample(range(100), 2), rng.random() < 0.7
    if name == "padded shards":
        seeds = [0, 0]  # the shards of some seeds are not worth padding
    takes_any_graph = is_built_in(type(dsgd.Run(**{"n": 4, "topology": "path"} | common).scheme))
    runs = []
    for place, lr in enumerate(rng.sample([0.02, 0.02, 0.05, 0.1, OVERFLOWS], 5)):
        schedule = rng.choice(
            [{"name": "constant"}, {"name": "cosine", "warmup": 2, "floor": 0}, {"name": "multistep"}]
        )
        settings = {"seed": seeds[place % 2], "gradient_noise": noisy * rng.choice([0.1, 0.5])}
        settings |= {"n": 4, "topology": rng.choice(["path", "complete"]) if takes_any_graph else "path"} | common
        settings["learning_rate"] = Pausing(lr) if "learning_rate" in common else schedule | {"lr": lr}
        if lr == OVERFLOWS:
            settings["learning_rate"] = Overflowing(rng.randrange(1, 3))
        runs.append(dsgd.Run(**settings))
    return runs


def check_each_as_alone(name, optimizer, draw, device):
    backend = LocalBackend(device)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UserWarning)
        warnings.simplefilter("error", RuntimeWarning)  # NumPy's, of the rows that have diverged
        runs = mixed_runs(name, optimizer, draw)
        assert backend.packs(runs) == [[*range(len(runs))]]
        outcomes = backend.train_pack(runs, [()] * len(runs))
        for run, stacked in zip(runs, outcomes, strict=True):
            assert isinstance(stacked, Diverged) == isinstance(run.learning_rate, Overflowing)
            if isinstance(stacked, Diverged):
                continue
            alone = backend.train(run)
            torch.testing.assert_close(dict(stacked.params), dict(alone.params), rtol=1e-10, atol=1e-12)
            for row, expected in zip(stacked.history, alone.history, strict=True):
                assert row == near(expected, rel=1e-10, abs=1e-12)


def accepted(name):
    """Return the optimizers that stack, and that a case takes."""
    if "optimizer" in CASES[name]:
        return [CASES[name]["optimizer"]]
    needed = traits_of(ALGORITHMS[name]()).needs.optimizer if name in STACKED_ALGORITHMS else "any"
    return {"any": [HEAVY_BALL, *STACKED_OPTIMIZERS], "sgd": [HEAVY_BALL, "sgd"]}.get(needed, ["sgd"])
