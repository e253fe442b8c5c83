"""A run leaves the user's process as it was, and does not disturb the user's other threads."""

import random
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from random import random as imported

import numpy as np
import pytest
import scipy.stats
import torch
from torch import nn
from torch.utils.checkpoint import CheckpointFunction

import dsgd
from dsgd.backends import local
from dsgd.ensemble.kernels.derivatives import twice_differentiable
from dsgd.ensemble.kernels.draws import numpy_state
from dsgd.introspection.global_generators import may_draw
from tests.helpers.offline import ROOT
from tests.helpers.process_state import Cnn, Noisy, train
from tests.helpers.waiting import DEADLINE

# ruff: noqa: NPY002 - the global generator is the subject


@pytest.mark.slow
def test_runs_leave_attributes_generators_and_flags_as_they_were():
    # In this process an earlier test would have made any lasting change already.
    subprocess.run([sys.executable, "-m", "tests.helpers.process_state"], cwd=ROOT, timeout=DEADLINE, check=True)


def test_a_subclass_of_checkpoints_keeps_its_forward():
    class Hundred(CheckpointFunction):
        forward = staticmethod(lambda ctx, function, keeps, x: x + 100)

    with twice_differentiable(torch.nn.LSTM(1, 1)):
        pass
    assert Hundred.apply(torch.sin, False, torch.zeros(())) == 100


def same(one, other):
    return all(leaf.equal(other.params[name]) for name, leaf in one.params.items())


@pytest.fixture
def other_thread():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        yield pool


@pytest.mark.slow
@pytest.mark.parametrize("threads", [1, 2])
def test_another_thread_keeps_its_random_numbers_and_the_run_its_bits(other_thread, monkeypatch, threads):
    monkeypatch.setattr(local, "threads_for", lambda _: threads)
    model, drawn, relu = Cnn(), [], torch.relu
    with monkeypatch.context() as patched:
        patched.setattr(threading, "enumerate", list)
        alone = train(model=model)

    def interrupted(x):
        other_thread.submit(lambda: drawn.append((random.random(), np.random.rand()))).result()
        return relu(x)

    monkeypatch.setattr(torch, "relu", interrupted)
    random.seed(5)
    np.random.seed(5)
    assert same(train(model=model), alone)
    of_python, of_numpy = random.Random(5), np.random.RandomState(5)
    assert len(drawn) > 8
    assert drawn == [(of_python.random(), of_numpy.rand()) for _ in drawn]


def imports_late(x):
    import random

    return x * random.random()


@dataclass
class Factor:
    value: float = field(default_factory=imported)


@pytest.mark.parametrize(
    "draw",
    [
        lambda x: x * random.random(),
        lambda x: x * np.random.rand(),
        lambda x: x * imported(),
        lambda x, draw=np.random.rand: x * draw(),
        partial(lambda draw, x: x * draw(0, 1), random.uniform),
        lambda x: x * scipy.stats.norm.rvs(),
        imports_late,
        lambda x: x * Factor().value,
        lambda x: torch.ops.custom.shake(x),
    ],
)
def test_code_that_may_draw_is_found_in_attributes_and_hooks(draw):
    held, hooked, on_weight = Cnn(), Cnn(), Cnn()
    assert not may_draw([held, nn.LSTM(2, 2)])
    held.last.extra = {"functions": [draw]}
    hooked.last.register_forward_hook(lambda layer, x, y: draw(y))
    on_weight.last.weight.register_hook(draw)
    assert all(map(may_draw, (held, hooked, on_weight)))


class Shaking(nn.Module):
    def forward(self, x):
        return x * (random.random() + np.random.rand())


@pytest.mark.slow
@pytest.mark.parametrize("where", ["model", "augment", "task"])
def test_a_run_that_needs_the_global_generators_repeats_beside_a_thread(other_thread, where):
    parts = {
        "model": nn.Sequential(Shaking(), Cnn()),
        "augment": [imports_late],
        "task": dsgd.data.from_torch(Noisy(), Noisy(), lazy=True, workers=0),
    }
    settings, before = {"model": Cnn(), where: parts[where]}, (random.getstate(), numpy_state())
    assert same(train(**settings), train(**settings))
    assert (random.getstate(), numpy_state()) == before


@pytest.mark.slow
@pytest.mark.parametrize("where", ["file", "global hook", "patch", "loss"])
def test_code_outside_the_model_repeats_beside_a_thread(other_thread, where, tmp_path, monkeypatch, request):
    settings, file, forward = {"model": Cnn()}, str(tmp_path / "model.pt"), nn.Linear.forward
    if where == "file":
        torch.save(nn.Sequential(Shaking(), Cnn()), file)
        settings["model"] = lambda: torch.load(file, weights_only=False)
    elif where == "global hook":
        request.addfinalizer(nn.modules.module.register_module_forward_hook(lambda _, x, y: y * imported()).remove)
    elif where == "patch":
        monkeypatch.setattr(nn.Linear, "forward", lambda layer, x: forward(layer, x) * imported())
    else:
        settings["loss"] = lambda outputs, y: outputs.square().mean(-1) * imported()
    assert same(train(**settings), train(**settings))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [np.random.PCG64, np.random.Philox])
def test_numpy_may_have_another_bit_generator(kind, request):
    request.addfinalizer(partial(np.random.set_bit_generator, np.random.get_bit_generator()))
    np.random.set_bit_generator(kind(1))
    model = nn.Sequential(Shaking(), Cnn())
    assert same(train(model=model), train(model=model))
    np.random.set_state(numpy_state())  # as a Lightning checkpoint does
    assert np.random.rand() == np.random.RandomState(kind(1)).rand()


def test_rays_logs_come_back_after_a_connection(monkeypatch):
    from ray._private import worker

    from dsgd.backends import ray_cluster

    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr(worker, "_worker_logs_enabled", True)
    for name in ("_connect", "_disconnect", "keep_token_private"):
        monkeypatch.setattr(ray_cluster, name, lambda *_, **__: None)
    with ray_cluster.connected():
        assert not worker._worker_logs_enabled
    assert worker._worker_logs_enabled
