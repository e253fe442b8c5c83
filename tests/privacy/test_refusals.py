"""dsgd refuses the runs whose epsilon would be false."""

import sys
from dataclasses import dataclass

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, WeightedRandomSampler, default_collate

import dsgd
from dsgd.data import Digits, Iid, Shards, Xor, from_torch
from dsgd.data.derived.input_noise import InputNoise
from dsgd.data.derived.validation import Validated
from dsgd.errors import KnobError
from dsgd.gradients import Decor, DpSgd
from dsgd.learning_task.pretraining import Pretrained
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


class Remembering(nn.Linear):
    def __init__(self):
        super().__init__(5, 3)
        self.centre = 0.0

    def forward(self, x):
        self.centre += float(x.mean())
        return super().forward(x - self.centre)


def centring_in_a_closure():
    centre = torch.zeros(5, dtype=torch.float64)

    class Module(nn.Linear):
        def forward(self, x):
            return super().forward(x - centre.lerp_(x.mean(dim=0).double(), 0.1).to(x))

    return Module(5, 3)


class WritingLate(nn.Linear):
    """Writes only once the noise has made its weights large, which the trial does not see."""

    def forward(self, x):
        if self.weight.abs().max() > 5:
            self.bias.data.copy_(x[0, :3])
        return super().forward(x)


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


@pytest.mark.slow
@pytest.mark.parametrize("method", [DpSgd(), Decor()])
@pytest.mark.parametrize(
    ("settings", "key", "reason"),
    [
        ({"task": task_of(partition=Iid())}, "task.partition", "4 times"),
        ({"model": {"name": "mlp", "norm": "batch"}}, "model", "running_mean"),
        ({"model": Centring}, "model", "centre"),
        ({"task": dsgd.Task(Digits(), Shards()), "pretraining": Pretrained(Digits())}, "pretraining", "no noise"),
        ({"model": centring_in_a_closure}, "model", "a closure"),
        ({"model": lambda: nn.Sequential(nn.BatchNorm1d(5), nn.Linear(5, 3))}, "model", "running_mean"),
        ({"model": lambda: WritingLate(5, 3), "plain": True, "lr": 100.0}, "model", "writes to parameters"),
        ({"model": lambda: WritingLate(5, 3), "lr": 100.0}, "model", "writes to parameters"),
        ({"model": Remembering}, "model", "centre"),
        ({"task": dsgd.Task(Xor(), Shards()), "model": "sim_bn"}, "model", "sim_bn"),
        ({"keep_best": "own_test_loss_replicas_mean", "own_tests": True}, "keep_best", "training data"),
        ({"keep_best": "sam_test_loss", "twins": ["sam"]}, "keep_best", "training data"),
        ({"keep_best": "train_loss_mean_model"}, "keep_best", "training data"),
        ({"early_stopping": {"monitor": "running_loss", "patience": 1}}, "early_stopping", "training data"),
        ({"gradient_noise": 0.1}, "gradient_noise", "clipped"),
        ({"algorithm": Own(2)}, "algorithm", "two private gradients"),
        ({"twins": ["decor"]}, "twins", "not a run's gradient method"),
    ],
)
def test_both_methods_refuse(method, settings, key, reason):
    assert_refused(method, settings, key, reason)


def test_pretraining_is_refused_on_the_same_examples_in_another_form():
    data, public = task_of().data, from_torch(examples(128)[64:], examples(6))
    wrapped = InputNoise(Validated(data, 8))
    for own, other in ((wrapped, data), (data, wrapped), (data, from_torch(examples(32), examples(9)))):
        settings = {"task": dsgd.Task(own, Shards()), "pretraining": Pretrained(other, steps=1)}
        assert_refused(LOCAL, settings, "pretraining", "no noise")
    assert dsgd.train(private_run(LOCAL, pretraining=Pretrained(public, steps=1))).history[-1]["epsilon"] > 0


@pytest.mark.slow
def test_a_frozen_batch_norm_trains_and_keeps_its_statistics():
    module = nn.Sequential(nn.Linear(5, 4), nn.BatchNorm1d(4).eval(), nn.Linear(4, 3))
    assert not dsgd.train(private_run(DpSgd(), model=module, steps=2)).model()[1].running_mean.any()


def test_real_time_may_not_decide_which_messages_count():
    with pytest.raises(ValueError, match=r"straggler_timeout: .*differential privacy"):
        dsgd.train(private_run(DpSgd()), backend={"name": "processes", "straggler_timeout": 1.0})


def test_an_own_algorithm_with_one_gradient_trains():
    torch.testing.assert_close(trajectory(private_run(DpSgd(), algorithm=Own(1))), trajectory(private_run(DpSgd())))


def blended():
    def mixup(items):
        x, y = default_collate(items)
        return [(one + one.roll(1, 0)) / 2 for one in (x, torch.eye(3)[y])]

    return dsgd.Task(from_torch(DataLoader(examples(), 4, collate_fn=mixup), examples(6), lazy=True), Shards())


def weighted():
    loader = DataLoader(examples(), batch_size=4, sampler=WeightedRandomSampler(range(1, 65), 64))
    return dsgd.Task(from_torch(loader, examples(6), lazy=True), Shards())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "settings", "key", "reason"),
    [
        (DpSgd(), {"augment": ["mixup"]}, "augment", "mix examples"),
        (DpSgd(), {"task": blended()}, "task", "mixes examples"),
        (DpSgd(), {"task": weighted()}, "task", "sampling rate"),
        (DpSgd(), {"twins": ["sam"]}, "twins", "Poisson"),
        (DpSgd(), {"twins": ["centralized"], "fair_twins": False}, "twins", "fair_twins=true"),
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
        dsgd.wrap(method, module, torch.optim.SGD(module.parameters(), lr=0.1))


@pytest.mark.parametrize(
    "parameters",
    [{"epsilon": 1, "noise_std": 1}, {"epsilon": 0}, {"delta": 1}, {"max_grad_norm": 0}, {"edge_noise_std": -1}],
)
def test_impossible_parameters(parameters):
    with pytest.raises(KnobError, match=f"^{next(iter(parameters))}: "):
        Decor(**parameters)


def test_a_missing_accountant_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "opacus.accountants", None)
    assert_refused(DpSgd(), {}, "gradient", "pip install opacus")
