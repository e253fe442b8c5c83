"""Torch's optimizers and `random_k` on a GPU: the CPU's numbers, and no waiting."""

from functools import partial
from unittest.mock import patch

import pytest
import torch

from benchmarks.simulated_gpu import Gpu, install
from dsgd.backends import LocalBackend
from dsgd.gossip import Local
from dsgd.selftest.checks import CHECKS
from dsgd.training.gathering import local_state
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.fleets import CPU, Keeping, close
from tests.helpers.host import outside_gpu, train_on, train_on_cpu
from tests.helpers.post import everywhere

pytestmark = pytest.mark.gpu
# ASGD, Rprop and Adafactor wait inside torch's own step.
NAMES = "AdamW", "NAdam", "Adagrad", "SGD"
RANDOM_K = {"algorithm": {"name": "choco", "compressor": {"name": "random_k", "share": 0.3, "on_device": True}}}
ADAMW = {"optimizer": torch.optim.AdamW}
PARTS = {name: {"optimizer": getattr(torch.optim, name)} for name in NAMES} | {
    "fused": {"optimizer": partial(torch.optim.AdamW, fused=True)},
    "capturable": {"optimizer": partial(torch.optim.AdamW, capturable=True)},
    "random_k": RANDOM_K,
}
UNEQUAL = {"task": {"name": "digits", "train_size": 64, "partition": "dirichlet"}, "batch_size": "full"}
PARTS["padded"] = UNEQUAL


@pytest.mark.parametrize("name", PARTS)
def test_no_step_waits_but_the_first_after_a_resume(small, name, no_waiting):
    run, keeper = small(model="linear", n=3, steps=4, lr=0.01, metrics=(), **PARTS[name]), Keeping(2)
    with outside_gpu():
        expected = CPU.train(run, keeper=keeper).params
    simulation = Simulation(run, Local(run.n), torch.device("cuda"))
    worlds = [simulation.advance(world) for world in (simulation.start(), local_state(simulation, keeper.worlds[0]))]
    no_waiting()
    _, resumed = (simulation.advance(world, spend=True) for world in worlds)
    torch.cuda.set_sync_debug_mode("default")
    torch.testing.assert_close(dict(resumed.ensemble.params), dict(expected), check_device=False)


def test_a_checkpoint_with_fused_groups_resumes_without_them(small):
    run, keeper = small(model="linear", steps=4, lr=0.01, metrics=(), **PARTS["fused"]), Keeping(2)
    with outside_gpu(), patch("dsgd.optim.torch_stacks._is_unmodified", return_value=False):
        expected = CPU.train(run, keeper=keeper)
    assert "2 bool fused" in keeper.worlds[0].ensemble.memory["optimizer"]
    found = LocalBackend("cuda").train(run, world=keeper.worlds[0])
    torch.testing.assert_close(found.params, expected.params, check_device=False)


@pytest.mark.parametrize(
    "parts",
    [
        UNEQUAL,
        {"augment": "mixup", **UNEQUAL},  # a pass for each size
        {"links": "participation", "optimizer": torch.optim.ASGD},
        {"algorithm": "ad_psgd"},
        {"optimizer_state": "mix", "not_finite": "quarantine"},
        {"twins": ["centralized", "spectral_sam"], "fair_twins": True, "borrow_preconditioner": True},
    ],
    ids=lambda parts: next(iter(parts)),
)
def test_counters_on_the_host_go_with_all_that_selects_rows(small, parts):
    run, keeper = small(model="linear", steps=3, lr=0.01, metrics=(), **ADAMW | parts), Keeping(1)
    with outside_gpu():
        expected = CPU.train(run, keeper=keeper)
    for world in (None, keeper.worlds[0]):
        found = LocalBackend("cuda").train(run, world=world)
        torch.testing.assert_close(found.params, expected.params, check_device=False)


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize("parts", [ADAMW, RANDOM_K], ids=["AdamW", "random_k"])
def test_workers_on_gpus_agree_with_one_cpu_and_save_checkpoints(small, parts):
    run, keeper = small(steps=4, lr=0.01, **parts), Keeping(2)

    def work(place):
        install()
        place.transport.device = torch.device("cuda")
        with Gpu():
            return simulate(Simulation(run, place, place.transport.device), keeper=keeper)

    close(everywhere(((0, 3), (1, 2)), work)[0], expected := train_on_cpu(run), 1e-7)
    torch.testing.assert_close(CPU.train(run, world=keeper.worlds[0]).params, expected.params)


def test_the_doctor_finds_a_gpu_that_draws_other_indices(monkeypatch):
    from dsgd.gossip.compression import sparsifiers

    monkeypatch.setattr("dsgd.selftest.small_runs.STEPS", 2)
    monkeypatch.setattr("dsgd.selftest.small_runs.train", train_on)
    assert (healthy := CHECKS["algorithms"].function()).status == "ok", healthy.found
    draw = sparsifiers._stratified_indices
    monkeypatch.setattr(
        sparsifiers, "_stratified_indices", lambda keys, k, d, at: (draw(keys, k, d, at) + (at.type == "cuda")) % d
    )
    assert CHECKS["algorithms"].function().status == "failed"
