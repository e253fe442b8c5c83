"""The setting `deterministic` on a GPU. The simulated one always repeats its bits, and imitates torch's refusals."""

import os

import pytest
import torch
from torch import nn

import dsgd
from dsgd.errors import KnobError
from dsgd.gossip.mixing import Neighbours

pytestmark = pytest.mark.gpu


@pytest.fixture(autouse=True)
def _own_environment(monkeypatch):
    monkeypatch.setattr(os, "environ", {key: one for key, one in os.environ.items() if "CUBLAS" not in key})


def test_a_run_repeats_its_bits(small):
    run = small(model="cnn", dtype="float32", deterministic=True, steps=2, n=2)
    once, again = (dict(dsgd.train(run, device="cuda").params) for _ in range(2))
    torch.testing.assert_close(once, again, rtol=0, atol=0)


def test_cublas_has_its_workspace_before_the_first_pass(small):
    seen, module = set(), nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
    module.register_forward_hook(lambda _, x, out: seen.add((out.is_cuda, os.environ.get("CUBLAS_WORKSPACE_CONFIG"))))
    dsgd.train(small(model=module, deterministic=True, steps=1), device="cuda")
    assert {value for cuda, value in seen if cuda} == {":4096:8"}


def test_an_operation_without_a_deterministic_kernel_is_named(small):
    module = nn.Sequential(nn.Conv2d(1, 2, 3), nn.AdaptiveAvgPool2d(2), nn.Flatten(), nn.Linear(8, 10))
    with pytest.raises(KnobError, match=r"deterministic: got true beside the operation adaptive_avg_pool2d_backward"):
        dsgd.train(small(model=module, deterministic=True, steps=1), device="cuda")
    assert not torch.are_deterministic_algorithms_enabled()


@pytest.mark.parametrize("deterministic", [False, True])
def test_many_replicas_are_not_mixed_by_cusparse(small, monkeypatch, deterministic):
    made, csr = [], Neighbours.csr
    monkeypatch.setattr(Neighbours, "csr", lambda *given: made.append(given) or csr(*given))
    dsgd.train(small(n=200, batch_size=1, steps=1, deterministic=deterministic), device="cuda")
    assert bool(made) != deterministic
