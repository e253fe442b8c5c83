"""Builds of a user's model that ignore the seed, or differ in their architecture, get a warning."""

from itertools import count
from pathlib import Path

import pytest
import torch
from torch import nn

import dsgd
from dsgd.checks.repeated_builds import build_and_compare

pytestmark = pytest.mark.filterwarnings("error:model")

TINY = {"n": 3, "steps": 1, "batch_size": 4}
LARGE = 100


@pytest.fixture(autouse=True)
def low_limit(monkeypatch):
    monkeypatch.setattr("dsgd.checks.repeated_builds.SMALL", 64 * LARGE)


def net(width=4):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, width), nn.LayerNorm(width), nn.Linear(width, 10))


def seeded(width=4):
    torch.manual_seed(42)
    return net(width)


def with_generator():
    module = net()
    nn.init.normal_(module[1].weight, generator=torch.Generator().manual_seed(1))
    return module


def constant():
    module = seeded()
    for leaf in module.parameters():
        nn.init.constant_(leaf, 0.1)
    return module


def compare(model, **settings):
    run = dsgd.Run(model=model, **TINY, **settings)
    return build_and_compare(run, run.task.data.load(), run.pretraining)


@pytest.mark.parametrize("model", [seeded, with_generator, lambda: seeded(LARGE)])
@pytest.mark.parametrize("settings", [{"seed": 1}, {"starts": "own"}])
def test_a_fixed_seed_is_found(model, settings):
    with pytest.warns(UserWarning, match="equal initial weights in 1.weight"):
        compare(model, **settings)


def test_weights_that_are_meant_to_be_equal_get_no_warning():
    state = net().state_dict()

    def loaded():
        module = seeded()
        module.load_state_dict(state)
        return module

    models = net, net(), constant, loaded
    before = torch.get_rng_state()
    for model in models:
        compare(model, seed=1)
    compare(seeded)
    compare(seeded, seed=1, pretraining={"name": "scratch", "seed": 0})
    assert torch.get_rng_state().equal(before)


def test_a_large_model_is_built_once():
    built = []
    compare(lambda: built.append(net(LARGE)) or built[-1], seed=1)
    assert len(built) == 1


def test_shared_layers_keep_the_weights_of_the_run():
    shared = net()

    def with_new_head():
        shared[3] = nn.Linear(4, 10)
        return shared

    assert compare(with_new_head, seed=1)[3].weight.equal(compare(lambda: nn.Linear(4, 10), seed=1).weight)


@pytest.mark.slow
def test_different_architectures_are_found():
    widths = count(2)
    with pytest.warns(UserWarning, match="different architectures"):
        dsgd.train(model=lambda: net(next(widths)), **TINY)
    with pytest.warns(UserWarning, match="different architectures"), pytest.raises(dsgd.UserError, match="starts=own"):
        dsgd.train(model=lambda: net(next(widths)), starts="own", **TINY)


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts", "undrawn")
def test_a_command_warns(dsgd_command):
    Path("net.py").write_text(
        "import torch\n"
        "def net():\n"
        "    torch.manual_seed(0)\n"
        "    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))\n"
    )
    words = "run seed=0,1 task=digits n=4 steps=2 batch_size=4 --model net.py:net"
    with pytest.warns(UserWarning, match="equal initial weights"):
        assert dsgd_command(*words.split())[0] == 0
