"""A damaged array file is noticed, and a resume restores it where the folder allows."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import load_file, save_file

import dsgd
from dsgd.storage import hashes
from dsgd.storage.integrity import damage_of, damaged_files
from tests.helpers.commands import SMALL

pytestmark = pytest.mark.slow

CNN = """
from torch import nn

def net():
    return nn.Sequential(
        nn.Flatten(), nn.Unflatten(1, (1, 8, 8)), nn.Conv2d(1, 2, 7), nn.BatchNorm2d(2), nn.Flatten(), nn.Linear(8, 10)
    )
"""
FROZEN = """
from safetensors.torch import load_file
from torch import nn

def net(file=""):
    module = nn.Sequential(nn.Flatten(), nn.Linear(64, 4).requires_grad_(False), nn.Linear(4, 10))
    if file:
        module.load_state_dict(load_file(file))
    return module
"""
TINY = ["task=digits", "task.train_size=64", "n=3", "batch_size=4", "steps=4"]
MODEL = ["--model", "model.py:net"]
RESULTS = ["ensemble.safetensors", "best.safetensors", "nodes.npz", "traffic.json", "snapshots/step-000004.safetensors"]


def contents(folder):
    return {file: file.read_bytes() for file in Path(folder).rglob("*") if file.is_file() and file.suffix != ".damaged"}


def flip(file, place=-1):
    content = bytearray(Path(file).read_bytes())
    content[place] ^= 1 << place % 8
    Path(file).write_bytes(content)


def train_rich(command, *more):
    Path("model.py").write_text(CNN)
    np.save("w.npy", 0.25 * (1 + np.eye(3)))
    np.save("latency.npy", np.ones((3, 3)))
    files = ["topology.weights=w.npy", "network=wan", "network.latency=latency.npy", "network.time_unit=ms"]
    kept = ["snapshot_every=4", "checkpoint_every=2", "measure_every=1", "keep_best=test_loss_mean_model", "lr=3"]
    status, _, err = command("run", *TINY, *MODEL, *files, *kept, *more, "--out", "r")
    assert status == 0, err


def test_one_flipped_byte_in_any_array_file_is_noticed(dsgd_command, own_parts):
    train_rich(dsgd_command, "twins=[plain]")
    run = Path("r")
    texts = (".json", ".jsonl", ".yaml")
    arrays = [file for file in contents(run) if file.suffix not in texts or file.name == "traffic.json"]
    assert len(arrays) == 12
    assert not damaged_files(run)
    for file in arrays:
        size = file.stat().st_size
        for place in {*range(9), *range(9, 128, 5), *range(0, size, 149), *range(size - 1, size - 128, -5)}:
            flip(file, place)
            assert str(file) in damage_of(run, file), place
            flip(file, place)
        flip(file)
        err = dsgd_command("show", "r")[2]
        assert str(file) in err
        assert "restore it" in err or "put back" in err
        flip(file)
    assert load_file("r/ensemble.safetensors")["2.bias"].shape == (3, 2)
    with np.load("r/nodes.npz") as nodes:
        assert nodes["sizes"].sum() == 64


def test_a_repair_needs_no_code_and_keeps_the_damaged_weights(fresh_command):
    Path("model.py").write_text(CNN)
    fresh_command("run", *TINY, *MODEL, "--out", "r")
    flip(file := Path("r/ensemble.safetensors"))
    edited = file.read_bytes()
    fresh_command("resume", "r")
    assert (damaged_files(Path("r")), Path(f"{file}.damaged").read_bytes()) == ({}, edited)


def test_every_reader_refuses_zeroed_weights(dsgd_command):
    dsgd_command("run", *SMALL, "--out", "r")
    file = Path("r/ensemble.safetensors")
    file.write_bytes(file.read_bytes()[:-4096] + bytes(4096))
    with pytest.raises(ValueError, match=r"ensemble.safetensors: got a damaged file.*resume=True"):
        dsgd.load("r")
    saved = ["run", *SMALL, "pretraining={name: saved, path: r}"]
    for words in (["probe", "r"], saved, [*saved, "starts=own"]):
        status, _, err = dsgd_command(*words)
        assert status == (2 if words[0] == "probe" else 1)
        assert "dsgd resume r" in err
    assert json.loads(dsgd_command("show", "r", "--json")[1])["status"] == "damaged"


@pytest.mark.parametrize("on_workers", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_resume_restores_bit_for_bit(dsgd_command, own_parts, on_workers):
    train_rich(dsgd_command, *["backend=processes", "--storage", "shared"] * on_workers)
    assert json.loads(Path("r/summary.json").read_text())["best"]["step"] < 4
    Path("r/snapshots/step-000000.safetensors").unlink()  # the best replicas must come from the state
    whole = {name: Path("r", name).read_bytes() for name in (*RESULTS, "summary.json", "metrics.jsonl")}
    for spoil in (flip, Path.unlink, lambda file: file.write_bytes(file.read_bytes()[:100])):
        for name in RESULTS:
            spoil(Path("r", name))
            Path("shared", name).unlink(missing_ok=True)
        status, _, err = dsgd_command("resume", "r", *MODEL)
        assert status == 0, err
        assert {name: Path("r", name).read_bytes() for name in whole} == whole


def test_without_an_intact_state_nothing_changes(dsgd_command):
    dsgd_command("run", *SMALL, "--out", "r")
    flip("r/ensemble.safetensors")
    flip("r/checkpoints/ckpt-000004/replicas.safetensors")
    before = contents("r")
    status, _, err = dsgd_command("resume", "r")
    assert status == 1
    assert "ensemble.safetensors is damaged and cannot be restored" in err
    assert contents("r") == before


def test_shared_storage_restores_and_gets_no_damaged_file(dsgd_command):
    dsgd_command("run", *SMALL, "snapshot_every=2", "--out", "r", "--storage", "shared")
    before = contents("shared")
    flip("r/snapshots/step-000002.safetensors")
    flip("r/checkpoints/ckpt-000004/replicas.safetensors")
    edited = Path("r/snapshots/step-000002.safetensors").read_bytes()
    assert dsgd_command("resume", "r")[0] == 0
    assert Path("r/snapshots/step-000002.safetensors.damaged").read_bytes() == edited
    assert [path.name for path in damaged_files(Path("r"))] == ["ckpt-000004"]
    assert contents("shared") == before


@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "push_sum"},
        {"algorithm": "centralized"},
        {"algorithm": "ad_psgd", "network": "mobile"},
        {"attack": {"name": "sign_flip", "attackers": 1}},
        {"early_stopping": {"monitor": "consensus_distance", "patience": 1}, "measure_every": 2},
    ],
)
def test_train_restores(small, tmp_path, settings):
    run = small(**settings)
    dsgd.train(run, out=tmp_path)
    before = contents(tmp_path)
    for name in ("ensemble.safetensors", "nodes.npz", "traffic.json", "model_record.safetensors"):
        flip(tmp_path / name)
    dsgd.train(run, out=tmp_path, resume=True)
    assert contents(tmp_path) == before


def test_copied_runs_of_a_sweep_are_restored_and_tables_hash_no_weights(dsgd_command, monkeypatch):
    words = ["run", *SMALL, "network=lan,wan", "snapshot_every=2", "--out", "s"]
    assert dsgd_command(*words, "seed=0")[0] == 0
    assert dsgd_command("resume", "s", "steps=6")[0] == 0
    assert "damaged" not in dsgd_command("show", "s")[2]
    before = contents("s/runs")
    for file in before:
        if file.name in RESULTS:
            flip(file)
    assert dsgd_command("show", "s")[2].count("got a damaged file") == 12
    assert dsgd_command("resume", "s")[0] == 0
    assert contents("s/runs") == before

    hashed, digest = [], hashes._digest
    monkeypatch.setattr(hashes, "_digest", lambda file, at: hashed.append(Path(file.name)) or digest(file, at))
    assert dsgd_command(*words, "seed=1", "steps=6")[0] == dsgd_command("table", "s")[0] == 0
    assert hashed
    assert not [file for file in hashed if file in before and file.suffix == ".safetensors"]


def save_frozen(corner):
    weight = torch.full((4, 64), 0.01)
    weight[:, 0] = corner  # this pixel of the digits is constant, and the head starts at 0, so a trial sees little
    head = {"2.weight": torch.zeros(10, 4), "2.bias": torch.zeros(10)}
    save_file({"1.weight": weight, "1.bias": torch.zeros(4)} | head, "frozen.safetensors")


@pytest.mark.parametrize("setting", ["file", "weights"])
def test_resume_refuses_replaced_frozen_weights(fresh_command, setting):
    Path("model.py").write_text(FROZEN)
    save_frozen(0.0)
    fresh_command("run", *TINY, *MODEL, f"model.{setting}=frozen.safetensors", "--out", "r")
    Path("r/summary.json").unlink()
    if setting == "weights":  # as for a file that is too large to copy, and a kill before the first checkpoint
        shutil.rmtree("r/inputs")
        shutil.rmtree("r/checkpoints")
    save_frozen(1e-4)
    fresh_command("resume", "r", *MODEL, status=2)
    save_frozen(0.0)
    fresh_command("resume", "r", *MODEL)


def test_load_takes_the_copy_of_a_replaced_file(dsgd_command):
    Path("g.edges").write_text("0 1\n1 2\n2 3\n")
    dsgd_command("run", *SMALL, "topology.graph=g.edges", "--out", "r")
    Path("g.edges").write_text("0 1\n0 2\n0 3\n")
    assert dsgd.load("r").run.files() == (Path("r/inputs/g.edges"),)
    shutil.copy("g.edges", "r/inputs")
    with pytest.raises(ValueError, match="put back the original"):
        dsgd.load("r")
