"""A program trains, records and continues runs as the commands do."""

import json
from dataclasses import replace

import pytest
import torch

import dsgd
from dsgd.backends import ProcessesBackend
from dsgd.errors import ConfigError
from dsgd.recording.checkpoints import generations
from dsgd.recording.train_run import named_backend
from dsgd.storage.run_folder import read_events, read_history
from tests.helpers.commands import SMALL


class Ending:
    """An observer of steps alone, that ends the run at one."""

    def __init__(self, step):
        self.step = step

    def stepped(self, step):
        if step == self.step:
            raise KeyboardInterrupt


def same(one, other):
    assert one.history == other.history
    assert all(torch.equal(one.params[name], leaf) for name, leaf in other.params.items())


@pytest.mark.slow
def test_a_recorded_run_is_that_of_the_command(small, tmp_path, dsgd_command):
    assert dsgd_command("run", *SMALL, "--out", "command")[0] == 0
    run = dsgd.load_config("command/config.yaml")
    same(dsgd.train(run, out="program"), dsgd.load("command"))
    same(dsgd.load("program"), dsgd.train(run))
    found, expected = (json.loads((tmp_path / name / "summary.json").read_text()) for name in ("program", "command"))
    assert found.keys() == expected.keys()
    assert dsgd_command("show", "program")[0] == 0


@pytest.mark.slow
def test_an_interrupted_run_is_continued(small, tmp_path):
    run, out = small(steps=12, measure_every=4), tmp_path / "run"
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=out, checkpoint_every=5, observers=[Ending(7)])
    assert [int(path.name[-2:]) for path in generations(out)] == [5]
    with pytest.raises(ConfigError, match="not finished"):
        dsgd.load(out)
    same(dsgd.train(run, out=out, resume=True), dsgd.train(run))
    assert [event["event"] for event in read_events(out)][-2:] == ["resumed", "finished"]
    before = len(read_events(out))
    same(dsgd.train(run, out=out, resume=True, observers=[Ending(1)]), dsgd.train(run))
    assert len(read_events(out)) == before


def test_a_folder_of_another_run_is_refused(small, tmp_path):
    run, out = small(steps=2), tmp_path / "run"
    dsgd.train(run, out=out, resume=True)
    for resume in (False, True):
        with pytest.raises(ConfigError, match="out"):
            dsgd.train(replace(run, seed=1), out=out, resume=resume)
    assert read_history(out) == dsgd.load(out).history
    with pytest.raises(ConfigError, match=r"^out: "):
        dsgd.train(run, out=out)
    with pytest.raises(ConfigError, match=r"^track: got 'wandbe'"):
        dsgd.train(run, out=tmp_path / "new", track=["wandbe"])
    for wrong in ({"resume": True}, {"track": ["tensorboard"]}):
        with pytest.raises(ConfigError, match="out: missing"):
            dsgd.train(run, **wrong)


def test_settings_are_those_of_a_run(small):
    result = dsgd.train(topology="ring", n=4, steps=2, task={"name": "digits", "train_size": 64}, batch_size=4)
    assert result.params["1.weight"].shape[0] == 4
    changed = dsgd.train(small(), steps=2, **{"optimizer.momentum": 0.5})
    assert changed.run == small(steps=2, optimizer={"momentum": 0.5})
    for wrong, meant in {"topolgy": "topology", "bakend": "backend"}.items():
        with pytest.raises(
            TypeError, match=rf"^train\(\) got an unexpected argument '{wrong}' .did you mean {meant}\?"
        ):
            dsgd.train(**{wrong: "ring"})


def test_a_backend_is_known_by_its_name():
    assert named_backend({"name": "processes", "actors": 2}, "cpu") == ProcessesBackend(2, "cpu")
    assert named_backend(ProcessesBackend(3)) == ProcessesBackend(3)
    with pytest.raises(ConfigError, match="got 'slurm'"):
        named_backend("slurm")


def test_progress_is_shown_where_it_is_asked_for(small, capsys):
    dsgd.train(small(steps=2), progress=True)
    assert "step 2/2" in capsys.readouterr().err
    dsgd.train(small(steps=2))
    assert capsys.readouterr().err == ""


def test_a_result_shows_its_last_measurement(small):
    result = dsgd.train(small(steps=2, metrics=["accuracy"]))
    assert str(result).startswith("Result(2 steps in ")
    assert f"test_accuracy_mean_model {result.history[-1]['test_accuracy_mean_model']:.4g}" in str(result)
    assert "<td>" in result._repr_html_()


def test_a_model_that_does_not_fit_leaves_no_folder(tmp_path):
    with pytest.raises(ValueError, match=r"^model: "):
        dsgd.train(model=torch.nn.Linear(3, 3), out=tmp_path / "run")
    assert not (tmp_path / "run").exists()


@pytest.mark.slow
def test_a_folder_from_before_a_setting_existed_is_taken_again(small, tmp_path):
    """With a module of the user's the folder's configuration alone cannot be read as a run."""
    run = small(model=torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10)), steps=2)
    first, config = dsgd.train(run, out=tmp_path / "run"), tmp_path / "run" / "config.yaml"
    lines = config.read_text().splitlines(keepends=True)
    lines.remove("all_reduce: false\n")
    config.write_text("".join(lines))
    assert dsgd.train(run, out=config.parent, resume=True).seconds == first.seconds
    with pytest.raises(ValueError, match="holds another run"):
        dsgd.train(replace(run, all_reduce=True), out=config.parent, resume=True)
