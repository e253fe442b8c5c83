"""A run decides how torch computes it: in every worker, and only while it lasts."""

import os
import subprocess
import sys
from dataclasses import dataclass

import pytest
import torch

import dsgd
from dsgd.backends import ProcessesBackend
from dsgd.ensemble.kernels.compilers import lacking_to_compile
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.errors import KnobError
from dsgd.provenance.fingerprint import key
from dsgd.training.batched_runs import packs
from tests.helpers.worlds import corrections_for


@dataclass(frozen=True)
class Flags:
    every: int = 0

    def __call__(self, snapshot):
        strict = torch.get_deterministic_debug_mode() == 2
        return {"strict": int(strict), "benchmark": int(torch.backends.cudnn.benchmark)}


@dataclass(frozen=True)
class PutsAtTheEnd:
    every: int = 0

    def __call__(self, snapshot):
        if snapshot.step == 2:
            torch.zeros(2).put_(torch.tensor([0]), torch.ones(1))
        return {}


@pytest.mark.slow
@pytest.mark.parametrize(
    "backend", ["local", pytest.param(ProcessesBackend(2), marks=pytest.mark.thorough, id="processes")]
)
def test_deterministic_holds_where_the_run_is_computed_and_no_longer(small, monkeypatch, backend):
    monkeypatch.setattr(torch.backends.cudnn, "benchmark", True)
    before = TorchFlags.current()
    row = dsgd.train(small(deterministic=True, metrics=[Flags()], steps=2), backend=backend).history[-1]
    assert (row["strict"], row["benchmark"], TorchFlags.current()) == (1, 0, before)


@pytest.mark.slow
def test_a_refusal_in_the_last_measurement_names_the_operation_and_keeps_the_model(small):
    with pytest.raises(KnobError, match="deterministic: got true beside the operation put_,") as raised:
        dsgd.train(small(deterministic=True, metrics=[PutsAtTheEnd()], steps=2))
    torch.testing.assert_close(raised.value.result.params, dsgd.train(small(steps=2)).params, rtol=0, atol=0)


def test_deterministic_runs_are_others_and_are_trained_alone(small):
    assert key(small(deterministic=True)) != key(small())
    assert packs([small(seed=seed, deterministic=seed < 2) for seed in range(4)]) == [[0], [1], [2, 3]]
    with pytest.raises(ValueError, match=r"deterministic: .*true or false"):
        small(deterministic="yes")


def test_finished_runs_whose_gossip_may_have_been_rounded_are_trained_again(small):
    assert [bool(corrections_for(small(precision=one, dtype="float32"))) for one in ("full", "tf32")] == [False, True]


def test_the_callers_autocast_changes_no_run(small):
    run = small(dtype="float32", steps=2)
    with torch.autocast("cpu", torch.bfloat16):
        found = dsgd.train(run, device="cpu").params
        assert torch.is_autocast_enabled("cpu")
    torch.testing.assert_close(found, dsgd.train(run, device="cpu").params, rtol=0, atol=0)


def test_what_a_machine_lacks_to_compile(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("CC", raising=False)
    monkeypatch.setenv("CXX", "c++-99")
    monkeypatch.setattr("sysconfig.get_path", lambda *_: str(tmp_path))
    assert lacking_to_compile(cuda=True) == "a C compiler (gcc or clang)"
    (tmp_path / "clang").touch(0o755)
    assert lacking_to_compile(cuda=True) == "Python's headers (Python.h)"
    (tmp_path / "Python.h").touch()
    assert (lacking_to_compile(cuda=True), lacking_to_compile(cuda=False)) == ("", "a C++ compiler (c++-99)")


@pytest.mark.slow
@pytest.mark.thorough
def test_compile_without_a_compiler_is_a_sentence(tmp_path):
    """In a new process, since torch remembers the compiler that it has found."""
    (file := tmp_path / "net.py").write_text(
        "from tests.helpers.fusion import with_formulas\n\nnet = lambda: with_formulas()"
    )
    settings = "task=digits", "--model", f"{file}:net", "fusion=never", "steps=1", "compile=true"
    command = [sys.executable, "-m", "dsgd.cli", "run", *settings, "--device", "cpu"]
    ended = subprocess.run(
        [*command, "--out", tmp_path / "run"],
        env=os.environ | {"CXX": "c++-99"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "compile: got true on a machine without a C++ compiler (c++-99); expected false" in ended.stderr
