"""Sweeps over the batch size: the learning rate that follows it, and what is said before and after training."""

from pathlib import Path

import pytest

import dsgd
from dsgd.sweeps.results.loading import Reading
from dsgd.sweeps.results.run_store import read_store

SMALL = ["task=digits", "model=linear", "n=4"]
SCALED = [*SMALL, "lr=0.05", "lr_scaling=linear", "lr_scaling.base_batch_size=8", "learning_rate.warmup=2"]


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
@pytest.mark.filterwarnings("error:.*differ")
def test_one_command_trains_each_batch_size_at_its_learning_rate(dsgd_command):
    words = ["run", *SCALED, "batch_size=8,32", "seed=0,1", "steps=4", "--out", "out"]
    for more in (["--dry-run"], []):
        status, _, err = dsgd_command(*words, *more)
        assert status == 0
        assert "scaled lr: 0.05 at batch_size=8 (linear), 0.2 at batch_size=32 (linear)" in err
    found = dsgd.load_runs("out")
    assert [[rows[-1]["lr"] for rows in found.select(batch_size=size).values()] for size in (8, 32)] == [
        [0.05] * 2,
        [0.2] * 2,
    ]
    status, out, _ = dsgd_command("table", "out")
    assert status == 0
    assert [line.split()[:3] for line in out.splitlines()[:3]] == [
        ["batch_size", "lr", "scaled_lr"],
        ["8", "0.05", "0.05"],
        ["32", "0.05", "0.2"],
    ]


@pytest.mark.slow
def test_a_sweep_from_python_shows_the_scaled_rate_and_reuses_the_runs_without_scaling():
    settings = {"model": "linear", "n": 4, "steps": 2, "batch_size": 32}
    dsgd.sweep(settings | {"seed": [0]}, "out")
    found = dsgd.sweep(settings | {"lr_scaling": ["none", "sqrt"], "lr_scaling.base_batch_size": 8}, "out")
    assert [dict(key.following)["scaled_lr"] for key in found] == [0.1, 0.2]
    assert len([*Path("out/runs").iterdir()]) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("seeds", "warns"), [("0,1", False), ("3,4", True)])
@pytest.mark.usefixtures("undrawn")
def test_two_commands_warn_only_if_the_second_may_have_meant_to_add_seeds(dsgd_command, recwarn, seeds, warns):
    for words in ("batch_size=8 lr=0.05 seed=0,1,2", f"batch_size=32 lr=0.2 seed={seeds}"):
        assert dsgd_command("run", *SMALL, "steps=1", *words.split(), "--out", "out")[0] == 0
    assert bool(read_store(Path("out")).warnings) == warns
    plot = "plot out --col batch_size --out out.svg"
    for words in ("table out --over batch_size", "table out --rows batch_size", plot):
        recwarn.clear()
        assert dsgd_command(*words.split())[0] == 0
        assert any("also differ" in str(one.message) for one in recwarn) == (warns and "--over" in words)
    assert Reading([Path("out")], apart=["lr"]).warnings == []


@pytest.mark.slow
@pytest.mark.parametrize("more", [[], ["--dry-run"], ["seed=0,1"]], ids=str)
def test_a_short_run_gets_no_note_on_its_curves(dsgd_command, more):
    status, _, err = dsgd_command("run", *SMALL, "batch_size=128", "epochs=2", "--out", "out", *more)
    assert (status, "measure_every" in err) == (0, False)
