"""An error of CUDA reaches the user with the way on, and the driver leaves its GPU to the workers."""

import gc
import shlex
from dataclasses import replace

import pytest
import torch
from torch import nn

import dsgd
from benchmarks.simulated_gpu import gpu as simulated
from dsgd.errors import GpuError
from dsgd.storage.run_folder import read_summary
from dsgd.training.simulation import Simulation
from tests.helpers.architectures import conv_norm, head
from tests.helpers.commands import SMALL
from tests.helpers.fleets import close
from tests.helpers.host import train_on_cpu
from tests.helpers.recurrent import SMALL_METRICS

pytestmark = pytest.mark.gpu
ILLEGAL = "CUDA error: an illegal memory access was encountered"


@pytest.fixture
def failing_in_step_3(gpu, monkeypatch):
    advance = Simulation.advance

    def failing(simulation, world, spend=False):
        if world.step == 2 and not simulation.run.plain and world.ensemble.params.matrix.is_cuda:
            gpu.error = f"{ILLEGAL}\nCUDA kernel errors might be asynchronously reported"
        return advance(simulation, world, spend)

    monkeypatch.setattr(Simulation, "advance", failing)


def convolutional():
    return nn.Sequential(conv_norm(1, 4, 3), conv_norm(4, 4, 3), nn.Tanh(), *head(4))


@pytest.mark.usefixtures("failing_in_step_3", "undrawn", "short_lanczos")
@pytest.mark.parametrize(
    "command",
    ["run compile=true", "run --sweep", "equivalence --seeds=1 --points=1 --examples=8 --lr-factors=none"],
)
def test_the_printed_command_continues_from_the_last_checkpoint(gpu, dsgd_command, monkeypatch, command):
    monkeypatch.setattr("dsgd.sweeps.trainer.holds_much_gpu_memory", lambda device: True)
    status, _, err = dsgd_command(
        *command.split(), *SMALL, "topology.n=3", "steps=4", "checkpoint_every=2", "--out", "run"
    )
    line = [line for line in err.splitlines() if ILLEGAL in line][-1]
    assert status == 1
    assert "plain=true turns off all GPU fast paths; the last checkpoint is of step 2" in line
    gpu.error = ""
    printed = shlex.split(line.partition("continue by: dsgd")[2])
    for words in (printed, ["resume", "run"]):
        status, _, err = dsgd_command(*words)
        assert status == 0, err
    summary = read_summary(printed[1])
    assert (summary["resumed_at"], summary["kernels"]) == (2, "plain")


@pytest.mark.usefixtures("failing_in_step_3")
def test_a_program_continues_with_plain(gpu, small, tmp_path):
    model = nn.Sequential(conv_norm(1, 4, 3), *head(4))
    run = small(model=model, n=3, steps=4, twins=["centralized"], optimizer={"name": "sgd", "momentum": 0.9}, lr=0.01)
    how = {"out": tmp_path / "run", "checkpoint_every": 2, "resume": True}
    with pytest.raises(GpuError, match=f"^{ILLEGAL}; .*plain=true.* checkpoint is .*2"):
        dsgd.train(run, **how)
    gpu.error = ""
    close(dsgd.train(replace(run, plain=True), **how), train_on_cpu(run), 1e-7)
    assert read_summary(tmp_path / "run")["resumed_at"] == 2


PLACES = {
    "the module check": lambda name, args: name == "tanh",
    "channels last": lambda name, args: name == "convolution" and not args[1].is_contiguous(),
    "fusion": lambda name, args: name == "convolution" and args[-1] > 1,
    "a Hessian product": lambda name, args: name == "convolution" and args[1].shape[-1] > 3,
}


@pytest.mark.parametrize("place", PLACES)
def test_no_fallback_hides_the_first_error(gpu, small, monkeypatch, place):
    def check(name, args):
        if PLACES[place](name, args):
            raise RuntimeError("cuDNN error: CUDNN_STATUS_EXECUTION_FAILED")

    monkeypatch.setattr(simulated, "check_operation", check)
    with pytest.raises(GpuError, match=r"^cuDNN error: CUDNN_STATUS_EXECUTION_FAILED; .*plain=true"):
        dsgd.train(small(model=convolutional, steps=1, metrics=[SMALL_METRICS["curvature"]]))


def test_the_loop_takes_what_cudnn_only_refuses(gpu, small, monkeypatch):
    def check(name, args):
        if PLACES["fusion"](name, args):
            raise RuntimeError("cuDNN error: CUDNN_STATUS_NOT_SUPPORTED")

    monkeypatch.setattr(simulated, "check_operation", check)
    assert dsgd.train(small(model=convolutional, steps=1)).kernels == "in_turn"


def test_the_estimate_of_an_equivalence_returns_its_memory(gpu, dsgd_command, monkeypatch):
    held = []
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.cuda, "empty_cache", lambda: held.append(gpu.live))
    gc.collect()
    assert (
        dsgd_command("equivalence", "task=digits", "model=cnn", "n=4", "steps=4", "--examples=8", "--dry-run")[0] == 0
    )
    assert held
    assert held[-1] < gpu.peak / 100
