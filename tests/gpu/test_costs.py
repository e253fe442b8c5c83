"""Launches, bytes and memory on the simulated GPU, and that it notices what a real one would."""

import json
from dataclasses import replace
from functools import partial
from importlib import import_module

import numpy as np
import pytest
import torch
from torch.utils._python_dispatch import _disable_current_modes

import dsgd
from benchmarks import gpu_counts
from benchmarks.gpu_counts import costs_of_workers, with_metrics
from dsgd.metrics.accuracy import EXAMPLES_AT_ONCE
from dsgd.models import ResNet18
from dsgd.storage.bundled import shipped_package
from tests.algorithms.test_logging import Logging
from tests.helpers.own_algorithms import Leaky

pytestmark = [pytest.mark.gpu, pytest.mark.usefixtures("gpu")]


def costs(run):
    with _disable_current_modes():  # it counts on a GPU of its own
        return gpu_counts.costs(run)


def test_the_default_step_is_a_dozen_launches_and_noise_a_few_more():
    plain, noisy = (costs(dsgd.Run(metrics=(), gradient_noise=noise))["step"] for noise in (0, 0.1))
    assert plain.waits == noisy.waits == 0
    assert plain.launches <= 12
    assert noisy.launches <= plain.launches + 5


def test_logging_waits_for_no_gpu_and_gives_the_numbers_of_the_cpu():
    run = dsgd.Run(algorithm=Leaky(), model="linear", n=4, steps=3, dtype="float64", metrics=["consensus"])
    assert costs(run)["step"].waits == 0
    on_gpu, on_cpu = (dsgd.train(run, device=device).history[-1]["correction"] for device in ("cuda", "cpu"))
    assert on_gpu == pytest.approx(on_cpu, rel=1e-10)


def test_logging_numbers_of_the_host_waits_for_no_gpu():
    def values(step, x):
        return {"rate": step.at.lr, "array": np.ones(x.rows), "tensor": torch.ones(x.rows, device="cpu")}

    assert costs(dsgd.Run(algorithm=Logging(values), model="linear", n=4, metrics=()))["step"].waits == 0


OPTIMIZERS = {
    "fused": {"optimizer": partial(torch.optim.AdamW, fused=True)},
    "capturable": {"optimizer": partial(torch.optim.AdamW, capturable=True)},
    "fused Adagrad": {"optimizer": partial(torch.optim.Adagrad, fused=True)},
    "reset": {"optimizer": torch.optim.AdamW, "optimizer_state": "reset"},
    "ASGD": {"optimizer": torch.optim.ASGD},
}


@pytest.mark.filterwarnings("ignore:.*with rounds of one step")
@pytest.mark.parametrize("name", OPTIMIZERS)
def test_the_launches_of_a_torch_optimizer_do_not_grow_with_the_replicas(name):
    runs = (dsgd.Run(n=n, model="linear", batch_size=2, lr=0.01, metrics=(), **OPTIMIZERS[name]) for n in (16, 32))
    few, many = (costs(run)["step"] for run in runs)
    assert many.launches < few.launches + 16
    assert many.waits == (few.waits if name == "ASGD" else 0)  # torch reads its counters, once per block


@pytest.mark.parametrize(
    ("norm", "metrics"),
    [
        ("batch", "consensus"),
        pytest.param("batch", "default", marks=pytest.mark.thorough),
        pytest.param("group", "default", marks=pytest.mark.thorough),
    ],
)
def test_sixteen_resnets_take_under_5_gb_and_few_launches(norm, metrics):
    run = replace(with_metrics("resnet18", 16), model=ResNet18(norm=norm))
    found = costs(run if metrics == "default" else replace(run, metrics=[metrics]))
    assert 0.7 < max(cost.peak for cost in found.values()) < 5
    assert found["step"].launches < 10 * 16
    assert found["step"].moved < 50
    assert found["step"].waits == 0


@pytest.mark.thorough
def test_sixteen_transformers_of_ten_million_parameters_take_under_10_gb(monkeypatch):
    monkeypatch.setattr("benchmarks.workloads.EXAMPLES", EXAMPLES_AT_ONCE)
    assert max(cost.peak for cost in costs(with_metrics("transformer", 16)).values()) < 10


def test_no_worker_holds_the_whole_ensemble_or_does_most_of_a_measurement(monkeypatch):
    monkeypatch.setattr("dsgd.ensemble.transfers.BLOCK", 2**22)
    workers, ensemble = costs_of_workers(with_metrics("mlp", 512), 4), 512 * 159_010 * 4 / 1e9
    assert all(one[name].peak < 0.8 * ensemble for one in workers for name in ("measurement", "checkpoint"))
    moved = [one["measurement"].moved for one in workers]
    assert max(moved) < 1.1 * min(moved)


def test_the_benchmark_runs(dsgd_command, monkeypatch):
    shipped_package("benchmarks")
    suite = import_module("dsgd_benchmarks.suite")
    monkeypatch.setattr(suite, "ON_GPU", (suite.Workload("cnn", n=1, batch_size=2),))
    for name, value in {"speed.LEAST": 2, "speed.WARM_UP": 1, "gpu_speed.SIDE": 16, "gpu_speed.IN_A_ROW": 2}.items():
        monkeypatch.setattr(f"dsgd_benchmarks.{name}", value)
    (row,) = json.loads(dsgd_command("bench", "--device", "cuda:0", "--seconds", "0.01", "--json")[1])["rows"]
    assert row["over_plain"] == pytest.approx(row["plain_examples_per_second"] / row["examples_per_second"])
    assert row["matrix_share"] > 0
    assert [*row["seconds_by_fusion"]] == ["always", "never"]
    assert "matrix peak" in suite.table([row])


def test_the_tool_counts_launches_bytes_and_memory(gpu):
    kept = torch.ones(1000, device="cuda").view(10, 100) * 2
    assert (gpu.launches, gpu.moved, gpu.peak, gpu.live) == (2, 12_000, 8000, kept.nbytes)
    assert not gpu.waits


WAITING = [
    float,
    torch.nonzero,
    lambda x: x.tolist(),
    lambda x: x[x > 0],
    lambda x: x[[0]],
    lambda x: x.new_tensor([1]),
]


@pytest.mark.parametrize("read", WAITING)
def test_the_tool_counts_waits(gpu, read):
    read(torch.ones(1, device="cuda"))
    assert gpu.waits.total() == 1


@pytest.mark.parametrize("other", ["cpu", "cuda:1"])
def test_the_tool_refuses_mixed_devices(other):
    with pytest.raises(RuntimeError, match="same device"):
        torch.ones(2, device="cuda") + torch.ones(2, device=other)


def test_the_tools_graph_reads_the_memory_of_the_capture():
    x, graph = torch.ones(2, device="cuda"), torch.cuda.CUDAGraph()
    with torch.cuda.graph(graph):
        y = 2 * x + 1
    x.fill_(3)
    graph.replay()
    assert y.tolist() == [7, 7]
    del x
    with pytest.raises(RuntimeError, match="freed"):
        graph.replay()
    with pytest.raises(RuntimeError, match="capturing"), torch.cuda.graph(torch.cuda.CUDAGraph()):
        y.tolist()
