import os
from pathlib import Path

import numpy as np
import pytest

import dsgd
from dsgd.data import Arrays, InputNoise, LabelNoise, Table
from dsgd.errors import UserError
from dsgd.learning_task.pretraining import Pretrained

SMALL = {"model": "linear", "n": 2, "batch_size": 4, "steps": 2}


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(seed, name="d.csv"):
    rows = np.random.default_rng(seed).normal(size=20)
    Path(name).write_text("a,label\n" + "".join(f"{a:.4f},{int(a > 0)}\n" for a in rows))
    os.utime(name, (seed, seed))  # the clock of a file system may not tell two quick writes apart


class Doing:
    """An observer that does something after each step."""

    def __init__(self, action):
        self.action = action

    def stepped(self, step):
        self.action()


@pytest.mark.slow
@pytest.mark.parametrize("wrapped", [lambda table: table, LabelNoise, InputNoise])
def test_a_finished_run_is_not_returned_for_other_data(wrapped):
    write(1)
    run = dsgd.Run(task=wrapped(Table("d.csv")), **SMALL)
    first = dsgd.train(run, out="r", resume=True)
    write(2)
    with pytest.raises(UserError, match=r"the examples of d\.csv differ"):
        dsgd.train(run, out="r", resume=True)
    for ask in (first.probe, lambda: dsgd.load("r").measure("accuracy")):
        with pytest.raises(UserError, match=r"other examples in d\.csv than the run was trained on"):
            ask()
    write(1)
    assert dsgd.train(run, out="r", resume=True).history == first.history


@pytest.mark.slow
def test_nor_for_other_data_of_its_pretraining():
    write(1), write(1, "p.csv")
    run = dsgd.Run(task=Table("d.csv"), pretraining=Pretrained(Table("p.csv"), 1, 4), **SMALL)
    dsgd.train(run, out="r")
    write(2, "p.csv")
    with pytest.raises(UserError, match=r"data\.pretraining differs"):
        dsgd.train(run, out="r", resume=True)


@pytest.mark.slow
def test_commands_on_a_finished_run_notice_other_data(dsgd_command):
    write(1)
    dsgd.train(task=Table("d.csv"), out="r", **SMALL)
    assert "warning" not in dsgd_command("resume", "r")[2]
    write(2)
    for words in (["probe"], ["landscape", "--out", "l.svg"], ["equivalence", "--dry-run"], ["resume"]):
        status, _, err = dsgd_command(*words, "r")
        assert "the examples of d.csv differ" in err
        assert status == (0 if words == ["resume"] else 2)


@pytest.mark.slow
def test_a_sweep_never_keeps_a_run_of_other_data(dsgd_command, monkeypatch):
    from dsgd.sweeps import trainer as runs

    words = ["run", "task=table", "task.file=d.csv", "model=linear", "topology.n=2", "batch_size=4", "steps=1,2"]
    words += ["--out", "s", "--json"]
    train_group = runs.train_group
    write(1)
    with monkeypatch.context() as patched:
        patched.setattr(runs, "train_group", lambda *given: (train_group(*given), write(2))[0])
        status, _, err = dsgd_command(*words)
    assert status == 1
    assert err.count("data: 16 training and 4 test rows") == 1
    assert "got other examples in d.csv than at the start" in err
    for seed, trained in ((1, 1), (1, 0), (2, 2)):
        write(seed)
        assert f'"trained": {trained}' in dsgd_command(*words)[1]


def test_an_array_that_is_saved_again_ends_the_run_unless_it_is_the_same():
    x = np.random.default_rng(0).normal(size=(16, 2))

    def save(array, time):
        np.save("x.npy", array)
        os.utime("x.npy", (time, time))

    save(x, 1), np.save("y.npy", np.arange(16) % 2)
    run = dsgd.Run(task=Arrays(*["x.npy", "y.npy"] * 2), **SMALL)
    assert dsgd.train(run).history == dsgd.train(run, observers=[Doing(lambda: save(x, 2))]).history
    with pytest.raises(UserError, match=r"x\.npy: got a file that has changed since it was opened"):
        dsgd.train(run, observers=[Doing(lambda: save(-x, 3))])
