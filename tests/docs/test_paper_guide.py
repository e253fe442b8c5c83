"""The commands of the guide "Reproduce the paper", with stand-ins for the weights and the images."""

import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

import dsgd
from dsgd.config_parsing import changes
from dsgd.study import Key
from tests.docs.test_document_examples import ROOT, commands
from tests.helpers.page_warnings import check_printed, warnings_as_errors
from tests.helpers.protocol import study
from tests.helpers.torch_resnet import narrow_weights

LINES = [shlex.split(line)[1:] for line in commands("docs/guides/paper.md") if line.startswith("dsgd ")]
RUNS = [words for words in LINES if words[0] == "run"]


@pytest.mark.slow
@pytest.mark.parametrize(("words", "method"), [*zip(RUNS, ("C-SGD, lr 0.1", "C-SGD", "C-SGD, slow head"), strict=True)])
def test_the_runs_are_arms_of_the_study(words, method, monkeypatch):
    monkeypatch.setattr("dsgd.config_parsing.check_run", lambda run: None)  # which loads the images
    run = dsgd.load_config(ROOT / words[1], words[2:-2])
    arm = study().runs(replace(study().presets["standard"], seed=0))[Key(part="cause", seed=0, method=method)]
    assert replace(run, metrics=arm.metrics, measure_every=arm.measure_every, evaluation="full") == arm


@pytest.mark.parametrize("words", [words for words in LINES if words[0] == "study"])
def test_the_studies_have_runs(words):
    preset = study().presets[words[3] if "--preset" in words else "standard"]
    assert study().runs(replace(preset, **changes(preset, [word for word in words if "=" in word])))


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_laptop_part_runs(dsgd_command, tmp_path, monkeypatch):
    shutil.copytree(ROOT / "docs" / "examples", "docs/examples")
    weights = narrow_weights(tmp_path, monkeypatch)[0]
    smaller = ["task.source={name: digits, train_size: 32, test_size: 8}", f"model.weights={weights}", "steps=2"]
    smaller += ["learning_rate.warmup=1", "measure_every=1", "n=2", "task.size=8", "batch_size=4"]
    for words in (words for words in LINES if words[0] != "study"):
        with warnings_as_errors("docs/guides/paper.md", "short"):
            status, out, err = dsgd_command(*words, *(smaller if words in RUNS else []))
        assert status == 0, err
        check_printed(out + err, "docs/guides/paper.md", "short")
    assert Path("runs/loss.png").is_file()
