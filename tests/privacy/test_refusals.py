"""dsgd refuses the runs whose epsilon would be false."""

import sys
from dataclasses import dataclass

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, WeightedRandomSampler

import dsgd
from dsgd.data import Digits, Iid, Shards, from_torch
from dsgd.errors import KnobError
from dsgd.gradients import Decor, DpSgd
from dsgd.training.recipe.pretraining import Pretrained
from tests.helpers.privacy import examples, private_run, task_of, trajectory

pytestmark = pytest.mark.filterwarnings("ignore")
CENTRAL, LOCAL = Decor(threat_model="central"), Decor(edge_noise_std=0)


class Centring(nn.Linear):
    def __init__(self):
        super().__init__(5, 3)
        self.register_buffer("centre", torch.zeros(5))

    def forward(self, x):
        if self.training:
            self.centre.lerp_(x.mean(dim=0), 0.1)
        return super().forward(x - self.centre)


@dataclass(frozen=True)
class Own:
    gradients: int

    def init(self, p):
        return {}

    def advance(self, state, step):
        for _ in range(self.gradients):
            state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        return state.at(step.mix(state.params) + update)


def assert_refused(method, settings, key, reason):
    with pytest.raises(ValueError, match=f"^{key}: .*{reason}"):
        dsgd.train(private_run(method, **settings))


@pytest.mark.parametrize("method", [DpSgd(), Decor()])
@pytest.mark.parametrize(
    ("settings", "key", "reason"),
    [
        ({"task": task_of(partition=Iid())}, "task.partition", "4 times"),
        ({"model": {"name": "mlp", "norm": "batch"}}, "model", "running_mean"),
        ({"model": Centring}, "model", "centre"),
        ({"task": dsgd.Task(Digits(), Shards()), "pretraining": Pretrained(Digits())}, "pretraining", "no noise"),
        ({"keep_best": "train_loss_mean_model"}, "keep_best", "training data"),
        ({"early_stopping": {"monitor": "running_loss", "patience": 1}}, "early_stopping", "training data"),
        ({"gradient_noise": 0.1}, "gradient_noise", "clipped"),
        ({"algorithm": Own(2)}, "algorithm", "two private gradients"),
        ({"twins": ["decor"]}, "twins", "not a run's gradient method"),
    ],
)
def test_both_methods_refuse(method, settings, key, reason):
    assert_refused(method, settings, key, reason)


def test_an_own_algorithm_with_one_gradient_trains():
    torch.testing.assert_close(trajectory(private_run(DpSgd(), algorithm=Own(1))), trajectory(private_run(DpSgd())))


def weighted():
    loader = DataLoader(examples(), batch_size=4, sampler=WeightedRandomSampler(range(1, 65), 64))
    return dsgd.Task(from_torch(loader, examples(6), lazy=True), Shards())


@pytest.mark.parametrize(
    ("method", "settings", "key", "reason"),
    [
        (DpSgd(), {"augment": ["mixup"]}, "augment", "mix examples"),
        (DpSgd(), {"task": weighted()}, "task", "sampling rate"),
        (DpSgd(), {"twins": ["sam"]}, "twins", "Poisson"),
        (DpSgd(), {"twins": ["centralized"]}, "twins", "fair_twins=true"),
        (Decor(), {"topology": {"graph": "ring", "schedule": "random_matching"}}, "topology", "one undirected"),
        (Decor(), {"topology": "exponential"}, "topology", "one undirected"),
        (Decor(), {"links": "on_off"}, "links", "all other nodes"),
        (Decor(), {"algorithm": "ad_psgd"}, "algorithm", "all other nodes"),
        (Decor(), {"attack": "sign_flip"}, "attack", "all other nodes"),
        (Decor(), {"not_finite": "quarantine"}, "not_finite", "all other nodes"),
        (CENTRAL, {}, "algorithm", "exact mean"),
        (CENTRAL, {"algorithm": "centralized", "clip_norm": 1.0}, "clip_norm", "exact mean"),
        (CENTRAL, {"algorithm": "centralized", "local_parameters": ["3.*"]}, "local_parameters", "exact mean"),
        (Decor(epsilon=0.01), {}, "gradient.epsilon", "more than 0.10"),
    ],
)
def test_refusals_that_local_noise_for_nodes_does_not_need(method, settings, key, reason):
    assert_refused(method, settings, key, reason)
    assert dsgd.train(private_run(LOCAL, steps=2, **settings)).history[-1]["epsilon"] > 0


@pytest.mark.parametrize("lists", ["[[0, 1], [1, 2]]", "[[0, 0], [1, 2]]"])
def test_an_example_may_not_be_listed_twice(lists, tmp_path):
    (file := tmp_path / "shards.json").write_text(lists)
    settings = {"task": task_of(partition=dsgd.data.IndexLists(str(file))), "n": 2, "batch_size": 1}
    assert_refused(DpSgd(), settings, "task.partition", "2 times")


@pytest.mark.parametrize("method", [DpSgd(), Decor()])
def test_a_users_own_loop_gets_no_false_privacy(method):
    module = nn.Linear(5, 3)
    with pytest.raises(KnobError, match="seed reveals the noise"):
        dsgd.wrap(module, torch.optim.SGD(module.parameters(), lr=0.1), method)


@pytest.mark.parametrize(
    "parameters",
    [{"epsilon": 1, "noise_std": 1}, {"epsilon": 0}, {"delta": 1}, {"max_grad_norm": 0}, {"edge_noise_std": -1}],
)
def test_impossible_parameters(parameters):
    with pytest.raises(KnobError, match=f"^{next(iter(parameters))}: "):
        Decor(**parameters)


def test_a_missing_accountant_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "opacus.accountants", None)
    assert_refused(DpSgd(), {}, "gradient", r"dsgd\[privacy\]")
