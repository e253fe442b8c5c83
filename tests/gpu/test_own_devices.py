"""A module that names its GPU works wherever one that follows its inputs does."""

from dataclasses import replace

import pytest
import torch
from torch import nn

import dsgd
from tests.helpers.host import train_on_cpu
from tests.helpers.language_models import CHARACTERS, LastPosition, text_task

pytestmark = pytest.mark.gpu
GPU = {"name": "local", "device": "cuda"}
DIGITS = {"name": "digits", "train_size": 48, "test_size": 8}


class Anywhere(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Conv1d(8, 1, 1), nn.BatchNorm1d(1), nn.Flatten(), nn.Linear(8, 10))

    def forward(self, x):
        return self.layers(x.reshape(-1, 8, 8))


class Moving(Anywhere):
    def forward(self, x):
        return super().forward(x.to("cuda"))


class Positions(LastPosition):
    def logits(self, idx):
        return super().logits(idx + torch.zeros(idx.shape[1], dtype=torch.int64, device="cuda"))


def run_of(model, **settings):
    return dsgd.Run(task=DIGITS, model=model, n=2, batch_size=8, steps=2, **settings)


def assert_same(found, expected):
    torch.testing.assert_close(dict(found.params), dict(expected.params), check_device=False, atol=1e-3, rtol=0)


def test_a_sweep(tmp_path):
    results = dsgd.sweep(run_of(Moving), lr=[0.01, 0.05], backend=GPU, out=tmp_path)
    assert_same(results.result(lr=0.05), train_on_cpu(run_of(Anywhere, lr=0.05)))


def test_asynchronous_gossip_and_the_clock():
    run, expected = (run_of(model, algorithm="ad_psgd", network="lan") for model in (Moving, Anywhere))
    assert_same(dsgd.train(run, backend=GPU), train_on_cpu(expected))
    assert [*dsgd.clock(run).seconds] == [*dsgd.clock(expected).seconds]


@pytest.mark.parametrize("out", [None, "run"])
def test_a_language_model_trains_on_its_own_loss(tmp_path, out):
    run = dsgd.Run(task=text_task(tmp_path), model=LastPosition(penalty=1.0), n=2, batch_size=4, steps=2)
    found = dsgd.train(replace(run, model=Positions(penalty=1.0)), backend=GPU, out=out and tmp_path / out)
    assert_same(found, train_on_cpu(run))


def test_too_small_a_vocabulary_is_named_and_the_gpu_survives(tmp_path):
    run = dsgd.Run(task=text_task(tmp_path), model=LastPosition(vocabulary=5), n=2, batch_size=4, steps=2)
    with pytest.raises(dsgd.UserError, match=f"a vocabulary of at least {len(CHARACTERS)} tokens"):
        dsgd.train(run, backend=GPU)
    assert torch.ones(2, device="cuda").sum() == 2
