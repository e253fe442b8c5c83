"""`dsgd run` prints a summary or a table, has a folder of its own, and says how it ended."""

import errno
import json
import os
import re
import signal

import pytest

from dsgd.config_parsing import load_config
from tests.helpers.commands import SMALL
from tests.helpers.forks import Command
from tests.helpers.interrupted import rows_in

ROW = (
    "step",
    "train_loss_mean_model",
    "test_loss_mean_model",
    "test_accuracy_mean_model",
    "test_accuracy_replicas_mean",
    "test_accuracy_replicas_worst",
    "consensus_distance",
    "trace_xi",
    "bytes_sent",
)


def test_a_run_prints_its_summary_alone_as_json(dsgd_command, tmp_path):
    status, out, err = dsgd_command("run", *SMALL, "--out", "here", "--json")
    summary = json.loads(out)
    assert (status, summary["status"], summary["run_dir"], summary["steps"]) == (0, "ok", "here", 4)
    assert summary["seconds"] > 0
    assert summary["replica_steps_per_second"] == pytest.approx(16 / summary["seconds"])
    assert set(ROW) <= set(summary["metrics"])
    assert summary["metrics"]["step"] == 4
    assert "step 4/4" in err
    assert {"config.yaml", "metrics.jsonl", "events.jsonl", "env.json", "summary.json"} <= {
        path.name for path in (tmp_path / "here").iterdir()
    }
    assert load_config("here/config.yaml") == load_config("here/config.yaml", SMALL)


def test_a_run_has_a_folder_of_its_own_and_a_table(dsgd_command, tmp_path):
    (tmp_path / "tiny.yaml").write_text("task: digits\n")
    status, out, _ = dsgd_command("run", "tiny.yaml", *SMALL[1:])
    (folder,) = (tmp_path / "runs").iterdir()
    assert (status, folder.name.startswith("tiny-")) == (0, True)
    assert f"run_dir                       runs/{folder.name}" in out
    assert "test_accuracy_replicas_worst" in out


def test_a_run_that_cannot_begin_leaves_no_folder(dsgd_command, tmp_path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr("dsgd.storage.run_folder.write_atomically", full)
    status, _, err = dsgd_command("run", *SMALL)
    assert (status, "could not be written (No space left on device)" in err) == (2, True)
    assert dsgd_command("run", *SMALL, "topology.n=0")[0] == 2
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("taken", ["full", "file", "link"])
def test_a_folder_that_is_taken_is_refused(dsgd_command, tmp_path, taken):
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "mine").write_text("keep")
    (tmp_path / "file").write_text("keep")
    (tmp_path / "link").symlink_to(tmp_path / "elsewhere")
    status, out, err = dsgd_command("run", *SMALL, "--out", taken)
    assert (status, out) == (2, "")
    assert err.startswith(f"--out: {taken} is ")


@pytest.mark.slow
def test_a_dry_run_prints_a_configuration_and_trains_nothing(dsgd_command, tmp_path):
    status, out, _ = dsgd_command("run", *SMALL, "--dry-run")
    (tmp_path / "resolved.yaml").write_text(out)
    assert status == 0
    assert load_config("resolved.yaml") == load_config("resolved.yaml", SMALL)
    status, out, err = dsgd_command("run", "resolved.yaml", "--dry-run", "--json")
    assert (status, "parameters" in err, json.loads(out)["topology"]["n"]) == (0, True, 4)
    assert [path.name for path in tmp_path.iterdir()] == ["resolved.yaml"]


@pytest.mark.parametrize(
    ("metric", "sentence"),
    [
        ("{name: perplexity, others: [text]}", "metrics[0].others[0]: got inputs of shape (12,) and 96 classes"),
        ("features", "got a model of 3 matrices"),
        ("{name: drift, method: tent}", "got no normalisation layer"),
        ("{name: drift, shots: 5000}", "shots: got 5000; expected below 36"),
        ("{name: drift, batch_size: 5000}", "batch_size: got 5000; expected at most 246"),
    ],
)
def test_a_metric_that_does_not_fit_is_refused_before_the_run(dsgd_command, tmp_path, metric, sentence):
    words = ["task=emerging_classes", "task.source=digits", "model.widths=[4, 4]", f"metrics=[{metric}]"]
    status, out, err = dsgd_command("run", *words, "--out", "here")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert err.startswith("metrics[0]")
    assert sentence in err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["task=text", "model=mlp"], "model: got 'mlp'; expected gpt, neural_lm or transformer"),
        (["task=digits", "model=neural_lm"], "model: got neural_lm; expected a model for inputs of shape (1, 8, 8)"),
        (["task=input_noise", "task.source=text", "model=neural_lm"], "task.source: got tokens"),
        (["task=emerging_classes", "task.source=xor"], "task.source: got 2 classes"),
        (["task=label_noise"], "task.source: missing; give a name, one of digits, "),
    ],
)
def test_data_that_do_not_fit_are_refused_before_the_run(dsgd_command, tmp_path, words, sentence):
    status, out, err = dsgd_command("run", *words, "--out", "here")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert err.startswith(sentence)
    assert list(tmp_path.iterdir()) == []


def test_pretraining_on_other_data_is_refused_before_the_run(dsgd_command, tmp_path):
    (tmp_path / "run.yaml").write_text("task: digits\npretraining: {name: pretrained, data: text, steps: 3}\n")
    status, out, err = dsgd_command("run", "run.yaml", "--out", "here")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert err.startswith("pretraining.data: got inputs of shape (12,), 96 classes")
    assert [path.name for path in tmp_path.iterdir()] == ["run.yaml"]


def test_a_run_that_diverges_fails_with_a_sentence(dsgd_command, tmp_path):
    status, out, err = dsgd_command("run", *SMALL, "learning_rate.lr=1e38", "--out", "here", "--json")
    summary = json.loads(out)
    assert (status, summary["status"]) == (1, "failed")
    assert json.loads((tmp_path / "here" / "summary.json").read_text()) == summary
    assert "not finite after" in err.splitlines()[-1]
    assert "lower learning_rate.lr" in err.splitlines()[-1]


@pytest.mark.slow
def test_a_table_says_of_which_step_its_metrics_are(dsgd_command):
    assert "metrics_as_of_step" not in dsgd_command("run", *SMALL)[1]
    status, out, _ = dsgd_command("run", *SMALL, "learning_rate.lr=1e38")
    assert status == 1
    assert re.search(r"metrics_as_of_step +\d\n", out)


def test_a_table_tells_of_the_twins(dsgd_command):
    _, out, _ = dsgd_command("run", *SMALL, "twins=[average_direction_sam, centralized]")
    names = [line.split()[0] for line in out.splitlines()]
    for twin in ("average_direction_sam", "centralized"):
        assert {f"{twin}_test_accuracy", f"{twin}_distance"} <= set(names)
    assert len(names) == len(set(names))


@pytest.mark.slow
@pytest.mark.events
def test_an_interrupted_run_exits_130_and_says_where_it_is(tmp_path):
    with Command("run", *SMALL, f"steps={10**9}", "--out", "here", cwd=tmp_path) as running:
        running.until(lambda: rows_in(tmp_path / "here"))
        running.signal(signal.SIGINT)
        assert running.status() == 130, running.err
        err = running.err
    assert "Traceback" not in err
    assert re.search(r"^interrupted after \d+ steps; to continue: dsgd resume here$", err, re.M)
    assert json.loads((tmp_path / "here" / "summary.json").read_text())["status"] == "interrupted"
