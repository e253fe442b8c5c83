"""The checks of `dsgd doctor --gpu` pass on a sound GPU, and each finds its fault in the simulated one."""

import json
import subprocess
import sys

import pytest
import torch

from benchmarks.simulated_gpu.faults import FAULTS
from dsgd.selftest import gossip, small_runs, speed, user_models
from dsgd.selftest.checks import CHECKS
from tests.helpers.host import train_on
from tests.helpers.waiting import DEADLINE

pytestmark = [pytest.mark.gpu, pytest.mark.usefixtures("own_parts")]
ON_ONE_CARD = [name for name, fault in FAULTS.items() if CHECKS[fault.check].cards == 1]
LONG = ("cudnn-stays-on", "misaligned-vectors", "wrong-groups", "wrong-tf32")
CASES = [name for name in ON_ONE_CARD if name not in (*LONG, "misaligned-norms")]  # a small CNN shows it
CASES += [pytest.param(name, marks=pytest.mark.thorough) for name in LONG]
ERRORS = {
    "triton-without-compiler": "Failed to find C compiler",
    "misaligned-rows": "misaligned address",
    "misaligned-norms": "misaligned address in .*(convolution|batch_norm)",
    "misaligned-attention": "misaligned address in _transformer",
    "misaligned-vectors": "misaligned address in convolution",
    "steps-on-cpu": "same device",
    "cudnn-stays-on": "cudnn",
}


@pytest.fixture(autouse=True)
def _smaller(monkeypatch):
    """The tests of the whole command, in other processes, have the true sizes."""
    monkeypatch.setattr(gossip, "COLUMNS", 1000)
    monkeypatch.setattr(gossip, "STEPS", 3)
    monkeypatch.setattr(user_models, "REPLICAS", 2)
    monkeypatch.setattr(user_models, "LARGE_BLOCK", 5)
    monkeypatch.setattr(small_runs, "STEPS", 2)
    monkeypatch.setattr(small_runs, "train", train_on)
    monkeypatch.setattr(user_models, "train", train_on)
    monkeypatch.setitem(small_runs.DIGITS, "train_size", 32)
    monkeypatch.setitem(small_runs.DIGITS, "test_size", 9)
    monkeypatch.setitem(small_runs.MODELS, "ResNet", {"model": {"name": "cnn", "channels": [2]}})
    monkeypatch.setitem(small_runs.MODELS, "transformer", {"model": "linear"})


def cnn_run(name, **settings):
    """Stand for `custom_run` with a built-in model, which needs no module check."""
    return small_runs.small_run(**small_runs.MODELS[name], **settings)


def assert_passes_and_finds(name):
    fault = FAULTS[name]
    check = CHECKS[fault.check].function
    assert (healthy := check()).status == "ok", healthy.found
    with fault.put_in():
        if name in ERRORS:
            with pytest.raises(Exception, match=ERRORS[name]):
                check()
        else:
            assert check().status == ("note" if name == "atomic-sums" else "failed")


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize("name", CASES)
def test_a_check_passes_and_finds_its_fault(name):
    assert_passes_and_finds(name)


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize("name", ["misaligned-norms", "wrong-groups", "wrong-tf32"])
def test_a_check_of_convolutions_passes_and_finds_its_fault_in_a_small_cnn(monkeypatch, name):
    monkeypatch.setattr(user_models, "custom_run", cnn_run)
    assert_passes_and_finds(name)


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize(("name", "status"), [("same-bits", "note"), ("deterministic", "failed")])
def test_the_last_bit_of_one_parameter_counts(monkeypatch, name, status):
    def nudged(run):
        params = dict(small_runs.on_gpu(run))
        key, leaf = params.popitem()
        values = leaf.cpu().flatten().clone()
        values[-1] = torch.nextafter(values[-1], values[-1] + 1)
        return params | {key: values.view(leaf.shape)}

    monkeypatch.setattr("dsgd.selftest.training._resumed", nudged)
    finding = CHECKS[name].function()
    assert (finding.status, finding.found) == (status, "a second run has the same bits, a resumed run has other bits")


@pytest.mark.parametrize("name", ["stacked-rates", "optimum", "text-file"])
def test_a_check_of_a_feature_passes(name):
    finding = CHECKS[name].function()
    assert finding.status == "ok", finding.found


@pytest.mark.usefixtures("gpu")
def test_steps_that_were_not_captured_do_not_pass_for_graphs(monkeypatch):
    monkeypatch.setattr("dsgd.ensemble.kernels.cuda_graphs._waits", lambda compute: True)
    assert CHECKS["graphs"].function().status == "note"


@pytest.mark.parametrize("name", [name for name in CHECKS if name.startswith("time-") and not CHECKS[name].takes])
def test_a_timing_whose_clock_counts_launches(gpu, monkeypatch, name):
    def launches(work):
        gpu.reset()
        work()
        return gpu.launches

    for constant, value in {"_seconds": launches, "LEAST_ROUNDS": 1, "GOSSIPING": (129, 8), "REPLICAS": 4}.items():
        monkeypatch.setattr(speed, constant, value)
    monkeypatch.setattr(speed, "SIDE", 4)
    finding = CHECKS[name].function()
    assert (finding.ratio < 0.9) == (name not in ("time-channels-last", "time-sparse-gossip"))  # these save no launch
    assert (finding.status == "note") == (name == "time-sparse-gossip")


def test_rounding_that_adam_amplifies_fails_no_users_model():
    settings = "model=mlp model.norm=batch task.test_size=8 task.train_size=64 optimizer=adamw learning_rate=cosine"
    code = user_models.UserCode((), [*settings.split(), "learning_rate.warmup=5", "algorithm=centralized"])
    assert (user_models.own_model(code).status, user_models.own_equivalence(code).status) == ("ok", "skipped")


def doctor(*options):
    command = [sys.executable, "-m", "benchmarks.simulated_doctor", "--json", "--patience", "2", *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=6 * DEADLINE)
    return done.returncode, {line["name"]: line for line in json.loads(done.stdout)["checks"]}


@pytest.mark.thorough
@pytest.mark.usefixtures("gpu")
def test_the_whole_command_passes_on_two_cards_and_on_ray():
    status, lines = doctor("--ray", "--model", f"{user_models.CUSTOM_MODELS}:ResNet")
    assert list(lines) == list(CHECKS)
    assert {name: line["found"] for name, line in lines.items() if line["status"] not in ("ok", "note")} == {}
    assert (status, "one killed" in lines["processes"]["found"]) == (0, True)


@pytest.mark.thorough
@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize(
    ("fault", "status", "found", "remedy"),
    [
        ("tf32-gossip", "failed", "limit 1e-05", "NVIDIA_TF32_OVERRIDE=0"),
        ("direct-copies-hang", "note", "NCCL: no answer within 60 s; NCCL with NCCL_P2P_DISABLE=1 works", "P2P"),
        ("nccl-sends-zeros", "note", "other bytes", "backend.carrier=gloo"),
    ],
)
def test_the_command_names_a_fault_and_its_remedy(fault, status, found, remedy):
    exit_status, lines = doctor("--fault", fault, "--only", check := FAULTS[fault].check)
    assert (exit_status, lines[check]["status"]) == (status == "failed", status)
    assert found in lines[check]["found"]
    assert remedy in lines[check]["remedy"]
