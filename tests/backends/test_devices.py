"""Which GPUs a run, a sweep and a worker take on a machine that torch is made to describe, and what is refused."""

import json
import os
import pickle
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch

from dsgd.backends import LocalBackend, ProcessesBackend, RayBackend, devices, pool
from dsgd.backends.worker import device_of
from dsgd.cli.train.run import on_all_gpus
from dsgd.config_parsing import load
from dsgd.ensemble.kernels.channels_last import gains_by_channels_last
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.gossip.distributed import nccl
from dsgd.sweeps import trainer as runs


@pytest.fixture
def machine(monkeypatch, tmp_path):
    """A call that gives this machine NVIDIA's driver, and cards of these generations."""

    def describe(*majors):
        cards = [SimpleNamespace(name=f"card {major}", total_memory=8e10, major=major, minor=0) for major in majors]
        monkeypatch.setattr(torch.cuda, "is_available", lambda: bool(cards))
        monkeypatch.setattr(torch.cuda, "device_count", lambda: len(cards))
        monkeypatch.setattr(torch.cuda, "current_device", lambda: 0)
        monkeypatch.setattr(torch.cuda, "get_arch_list", lambda: ["sm_75", "sm_90a", "sm_100", "compute_120"])
        monkeypatch.setattr(torch.cuda, "get_device_properties", lambda gpu: cards[gpu or 0])

    (tmp_path / "driver").write_text("NVRM version: NVIDIA UNIX x86_64 Kernel Module  550.54.15  Tue Mar  5 2024\n")
    monkeypatch.setattr(devices, "DRIVER", tmp_path / "driver")
    monkeypatch.setattr(torch.version, "cuda", "13.0")
    monkeypatch.setattr("dsgd.backends.processes.usable_cores", lambda: 64)
    monkeypatch.setattr(torch.distributed, "is_nccl_available", lambda: True)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    return describe


@pytest.mark.parametrize(
    ("settings", "count", "carrier", "last"),
    [
        ({}, 8, "nccl", "cuda:7"),
        ({"actors": 10}, 10, "gloo", "cuda:1"),
        ({"straggler_timeout": 1}, 8, "gloo", "cuda:7"),
        ({"actors": 2, "device": "cuda:3"}, 2, "gloo", "cuda:3"),
        ({"device": "cpu"}, 64, "gloo", "cpu"),
    ],
)
def test_processes_on_eight_gpus(machine, small, settings, count, carrier, last):
    machine(*[9] * 8)
    terms = ProcessesBackend(**settings).terms(small(n=64))
    assert (terms.count, terms.carrier, str(device_of(terms, count - 1))) == (count, carrier, last)


@pytest.mark.parametrize(
    ("word", "backend"),
    [
        ("steps=1", ProcessesBackend()),
        ("backend.device=cuda", ProcessesBackend(device="cuda")),
        ("backend.device=cuda:1", LocalBackend("cuda:1")),
        ("backend.device=cpu", LocalBackend("cpu")),
        ("backend=local", LocalBackend()),
        ("topology.n=1", LocalBackend()),
        ("backend=ray", RayBackend()),
    ],
)
def test_the_command_takes_all_gpus_unless_it_is_told_otherwise(machine, word, backend):
    machine(9, 9)
    assert on_all_gpus(load(None, ["task=digits", word]), 0).backend == backend


@pytest.mark.parametrize(("workers", "backend"), [(0, LocalBackend()), (1, LocalBackend()), (2, ProcessesBackend(2))])
def test_with_a_users_file_the_command_takes_one_gpu_unless_it_is_given_workers(machine, monkeypatch, workers, backend):
    machine(9, 9, 9)
    monkeypatch.setattr("dsgd.cli.train.run.carried", lambda: ("logged.py",))
    assert on_all_gpus(load(None, ["task=digits"]), workers).backend == backend


def test_on_an_imitated_windows_the_command_takes_one_of_several_gpus(machine, monkeypatch):
    machine(9, 9)
    monkeypatch.delattr("os.setsid")
    assert on_all_gpus(load(None, ["task=digits"]), 0).backend == LocalBackend()


def test_each_process_of_a_sweep_takes_another_gpu_and_none_an_old_one(machine, monkeypatch):
    machine(6, 9, 13)
    assert [runs.default_workers(LocalBackend(device)) for device in ("auto", "cuda:1")] == [2, 1]
    assert LocalBackend().torch_device().index == 1
    setup = pickle.dumps(((), TorchFlags.current(), LocalBackend(), "auto", 1, 1))
    taken, closed = [], Mock(**{"recv_bytes.side_effect": [setup, EOFError] * 3})

    def process(target, args):
        with pytest.raises(SystemExit):
            target(*args)
        return Mock()

    monkeypatch.setattr(torch.cuda, "set_device", taken.append)
    monkeypatch.setattr(torch, "set_num_threads", Mock())
    monkeypatch.setattr(pool, "leave_signals_to_parent", Mock())  # later tests need them
    monkeypatch.setattr(pool, "get_context", lambda _: Mock(Pipe=lambda: (Mock(), closed), Process=process))
    monkeypatch.setattr(pool, "wait", lambda pipes, timeout: [])
    pool.train_in_pool([Mock()] * 3, lambda: bool(taken), LocalBackend(), "auto", devices.gpus_of("auto"), 3)
    assert taken == [1, 2, 1]


@pytest.mark.parametrize(
    ("cards", "device", "said"),
    [
        ((), "cuda", r"sees no GPU.*driver 550\.54\.15.*CUDA 13\.0"),
        ((7,), "auto", r"no code for the card 7.*driver 550\.54\.15.*CUDA 13\.0"),
        ((11,), "cuda", "no code for the card 11"),
        ((9, 9), "cuda:2", "below 2"),
    ],
)
def test_a_gpu_that_torch_cannot_use_is_an_error_here_and_in_a_worker(machine, cards, device, said):
    machine(*cards)
    for choose in (LocalBackend.torch_device, lambda job: device_of(job, 0)):
        with pytest.raises(ValueError, match=said):
            choose(LocalBackend(device))


@pytest.mark.slow
def test_the_doctor_and_a_run_name_a_gpu_that_stays_unused(machine, dsgd_command):
    machine()
    assert "550.54.15" in dsgd_command("run", "task=digits", "steps=1")[2]
    assert "550.54.15" not in dsgd_command("run", "task=digits", "steps=1", "--device", "cpu")[2]
    machine(9, 6, 9)
    found = json.loads(dsgd_command("doctor", "--json")[1])
    assert (found["a_run_takes"], found["gpus"]["cuda:2"]) == ("2 GPUs, a process each", "card 9, 80 GB")
    assert "no code for the card 6" in found["warnings"][-1]


@pytest.mark.parametrize(
    ("place", "script", "version"),
    [
        ("PATH", "echo 560.94; echo 560.94", "560.94"),
        ("WSL2", "echo 560.94", "560.94"),
        ("PATH", "echo NVML library version: 560.94; exit 18", None),
        ("working folder", "echo 560.94", None),
    ],
)
def test_without_the_drivers_file_nvidia_smi_reveals_an_unused_gpu(
    machine, monkeypatch, tmp_path, place, script, version
):
    machine()
    devices.DRIVER.unlink()
    (tmp_path / "nvidia-smi").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "nvidia-smi").chmod(0o755)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", {"PATH": str(tmp_path), "working folder": "."}.get(place, ""))
    monkeypatch.setattr(devices, "WSL_PROGRAMS", str(tmp_path) if place == "WSL2" else "")
    assert (devices.driver(), bool(devices.unused_gpu())) == (version, bool(version))


@pytest.mark.parametrize(
    ("major", "chosen", "gains"), [(7, None, False), (7, True, True), (8, None, True), (8, False, False)]
)
def test_channels_last_is_the_default_from_compute_capability_8(machine, major, chosen, gains):
    machine(9, major)
    module = torch.nn.Conv2d(1, 1, 3)
    module.channels_last = chosen
    assert gains_by_channels_last(module, SimpleNamespace(is_cuda=True, device=1)) == gains


@pytest.mark.skipif(not os.path.exists("/proc/net"), reason="needs Linux")
@pytest.mark.parametrize(("own", "interface"), [({}, "=lo"), ({"NCCL_SOCKET_IFNAME": "ib0"}, "ib0")])
def test_nccl_gets_its_own_timeout_and_the_interface_of_the_workers_address(monkeypatch, own, interface):
    given = {}
    monkeypatch.setattr(os, "environ", dict(own))
    monkeypatch.setattr(torch.distributed, "init_process_group", lambda _, **named: given.update(named, **os.environ))
    monkeypatch.setattr(nccl, "Collective", lambda *_: None)
    nccl.connect(None, 0, 2, "127.0.0.1", torch.device("cuda", 0), timeout=30)
    assert (given["timeout"].total_seconds(), given["NCCL_SOCKET_IFNAME"]) == (600, interface)
    assert nccl.interface_of("0.0.0.0") is None
