"""GPUs that Ray counts: those of an imitated Apple Silicon Mac, which torch's CUDA does not see, and tasks on them."""

import os
from types import SimpleNamespace

import pytest
import torch

import dsgd
from dsgd.backends import RayBackend, ray_actors, ray_tasks
from dsgd.backends.session import Session
from tests.backends.test_flags_in_workers import SET, Flags, flags_in, users_flags
from tests.helpers.fleets import CPU, close
from tests.helpers.local_ray import local_cluster
from tests.helpers.waiting import DEADLINE

ray = pytest.importorskip("ray")
pytestmark = pytest.mark.skipif(torch.cuda.is_available(), reason="the GPU that Ray counts must be unusable")


@pytest.mark.parametrize(
    ("settings", "on_node", "gpus"),
    [
        ({}, None, 0),
        ({"address": "auto"}, False, 0),
        ({"address": "auto"}, True, 1),  # a head without a GPU
        ({"address": "auto", "device": "cuda"}, None, 1),
    ],
)
def test_auto_takes_a_gpu_only_if_torch_can_use_it(monkeypatch, settings, on_node, gpus):
    asked = []
    monkeypatch.setattr(ray, "cluster_resources", lambda: {"CPU": 8, "GPU": 1})
    monkeypatch.setattr(ray_actors, "is_own_cluster", lambda: not settings)
    monkeypatch.setattr(ray_actors, "gpus_have_cuda", lambda seconds: asked.append(seconds) or on_node)
    assert RayBackend(**settings)._gpus(Session(), None) == gpus
    assert len(asked) == (on_node is not None)


@pytest.mark.parametrize(("gpus", "stacks"), [(0, 3), (1, 1)])
def test_auto_stacks_as_many_runs_as_suit_the_clusters_device(monkeypatch, gpus, stacks):
    monkeypatch.setattr(ray_actors, "connect", lambda *arguments: None)
    monkeypatch.setattr(RayBackend, "_fleet", lambda *arguments: SimpleNamespace(needs=SimpleNamespace(gpus=gpus)))
    runs = [dsgd.Run(n=16, batch_size=64, lr=lr) for lr in (0.1, 0.2, 0.3)]
    assert len(RayBackend(address="auto").packs(runs)) == stacks


@pytest.mark.parametrize(("gpus", "calls"), [(1, 1), (0.5, 1), (0, 0)])
def test_ray_is_to_end_the_process_of_a_task_with_a_gpu(gpus, calls):
    assert ray_tasks.task_of(lambda: None, 1, gpus)._max_calls == calls  # 0: without limit


@pytest.fixture(scope="module")
def mac():
    """A cluster that counts one GPU; yield its address."""
    with local_cluster(2, num_gpus=1) as address:
        yield address


@pytest.mark.cluster
@pytest.mark.thorough
@pytest.mark.parametrize("where", ["local", "remote"])
def test_on_a_mac_actors_and_tasks_train_on_the_cpu_under_the_programs_flags(mac, small, where):
    run = small(steps=4, metrics=("consensus", Flags()))
    settings = {"address": "local" if where == "local" else mac, "timeout": DEADLINE, "wait": DEADLINE}
    with users_flags():
        expected = CPU.train(run)
        close(RayBackend(2, **settings).train(run), expected)
        ((_, (recording,)),) = RayBackend(**settings).spread([[run]])
    close(recording.outcome, expected)
    assert flags_in(expected.history) == SET


@pytest.mark.cluster
@pytest.mark.usefixtures("mac")
def test_each_task_with_a_gpu_has_a_new_process():
    task = ray_tasks.task_of(lambda: os.getpid(), 1, 1)  # Ray takes no built-in function
    assert len(set(ray.get([task.remote() for _ in range(3)], timeout=DEADLINE))) == 3
