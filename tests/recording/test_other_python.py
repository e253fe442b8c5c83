"""A folder that was trained under another version of Python opens, and continues if its data are the same."""

import json
from functools import partial
from pathlib import Path

import pytest
import torch

import dsgd
from dsgd.provenance.fingerprint import own_modules
from tests.recording.test_edited_components import SMALL
from tests.recording.test_same_run import interrupt

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def record_older_python(folder):
    file = Path(folder, "env.json")
    environment = json.loads(file.read_text())
    environment["python"] = environment["versions"]["python"] = "3.11.7"
    file.write_text(json.dumps(environment))


def with_lambda():
    return dsgd.Run(**SMALL | {"steps": 6, "optimizer": lambda parameters, lr: torch.optim.Adam(parameters, lr=lr)})


@pytest.fixture
def other_bytecode(monkeypatch):
    """The folder `run`, interrupted while equal code had other instructions."""
    with monkeypatch.context() as earlier:
        earlier.setattr("dsgd.introspection.own_code.bytecode_of", lambda code: "other instructions")
        interrupt(with_lambda(), "run")


def test_a_lambda_with_other_bytecode_is_refused_under_the_same_python(other_bytecode):
    with pytest.raises(ValueError, match=r"optimizer.<lambda>\(\) differs"):
        dsgd.train(with_lambda(), out="run", resume=True)


def test_a_lambda_of_another_python_continues_with_a_warning(other_bytecode, capsys):
    record_older_python("run")
    for _ in ("continues", "is shown"):
        resumed = dsgd.train(with_lambda(), out="run", resume=True)
        assert "optimizer has a digest of an earlier kind" in capsys.readouterr().err
        torch.testing.assert_close(resumed.params, dsgd.train(with_lambda()).params, rtol=0, atol=0)


def test_the_files_of_pythons_library_are_not_the_users():
    run = dsgd.Run(lr=0.1, learning_rate=partial(torch.optim.lr_scheduler.StepLR, step_size=2))
    assert own_modules(run) == []


def test_a_model_of_the_built_in_text_opens_and_its_run_names_the_python(capsys):
    task = {"name": "text", "domain": "tables", "train_size": 64, "test_size": 64}
    run = dsgd.Run(task=task, model="neural_lm", n=2, steps=2, batch_size=4)
    trained = dsgd.train(run, out="run")
    summary = Path("run", "summary.json")
    summary.write_text(summary.read_text().replace(run.task.data.load().sha256, "0" * 64))
    record_older_python("run")

    torch.testing.assert_close(dsgd.load("run", run).model().state_dict(), trained.model().state_dict())
    assert "comes with Python, which was 3.11.7" in capsys.readouterr().err
    with pytest.raises(ValueError, match=r"comes with Python, which was 3\.11\.7; train the run in a new folder"):
        dsgd.train(run, out="run", resume=True)
