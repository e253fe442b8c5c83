"""Tables report the kept model, as plain PyTorch judges it, and the epsilon of the full length."""

import csv
import json
import pickle
import shutil
import warnings
from functools import partial
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import dsgd
from dsgd.analysis.selections import selection_of
from dsgd.data import from_torch, with_validation
from dsgd.reports.selection import Selection, reported_columns
from dsgd.study import Key, Results
from dsgd.sweeps.criteria import criterion_of

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
BY = "validation_loss_mean_model"
LOSS, ACCURACY = "test_loss_mean_model", "test_accuracy_mean_model"
RANDOM = torch.Generator().manual_seed(0)
X = torch.randn(300, 1, 12, generator=RANDOM)
Y = (X[:, 0, :3] + torch.randn(300, 3, generator=RANDOM)).argmax(1)
PRIVATE = {
    "task": {"name": "validated", "source": "digits", "size": 200, "partition": "shards"},
    "model": "linear",
    "n": 4,
    "batch_size": 8,
    "gradient": "dp_sgd",
    "steps": 400,
    "measure_every": 5,
    "early_stopping": {"patience": 1, "min_delta": 0.1},
}
FULL = pytest.approx(3.7166, abs=1e-4)


def cnn():
    return nn.Sequential(nn.Conv1d(1, 8, 3), nn.ReLU(), nn.Flatten(), nn.Linear(80, 3))


def overfitting(seed=0, keep_best=BY, lr=0.2, steps=60):
    items = [*zip(X, Y, strict=True)]
    data = with_validation(from_torch(items[:140], items[140:]), 80)
    settings = {"n": 2, "batch_size": 16, "measure_every": 5}
    return dsgd.Run(task=data, model=cnn, seed=seed, keep_best=keep_best, lr=lr, steps=steps, **settings)


def judge(folder):
    """The test loss and accuracy of the mean of the replicas in best.safetensors."""
    model = cnn()
    model.load_state_dict({name: rows.mean(0) for name, rows in load_file(folder / "best.safetensors").items()})
    logits = model(X[140:])
    return nn.functional.cross_entropy(logits, Y[140:]).item(), (logits.argmax(1) == Y[140:]).float().mean().item()


def first_line(file):
    return next(csv.DictReader(Path(file).read_text().splitlines()))


@pytest.mark.usefixtures("undrawn")
def test_every_reader_agrees_with_the_kept_weights_of_an_extended_sweep(dsgd_command):
    dsgd.sweep(dsgd.grid(lambda seed: overfitting(seed, steps=5), seed=[0, 1]), "s")
    found = dsgd.sweep(dsgd.grid(overfitting, seed=[0, 1]), "s")
    first, second = (found.result(seed=seed).folder for seed in (0, 1))
    loss, accuracy = torch.tensor([judge(first), judge(second)]).mean(0).tolist()
    assert found.final(LOSS).mean > 1.05 * loss
    assert found.final("best.test_loss").mean == pytest.approx(loss)
    assert dsgd.load_runs("s").on("wan").means("best.test_loss") == [pytest.approx(loss)]
    assert found.tabulate().columns[-1] == "test accuracy"
    assert "These are the last evaluations" in found.latex()
    assert not any("best.step" in row for rows in found.values() for row in rows)

    text = dsgd_command("table", "s", "--label", "test accuracy=top-1", "--maximize", ACCURACY, "--out", "t.tex")[1]
    assert "top-1 at best step" in Path("t.tex").read_text()
    assert float(text.splitlines()[1].split()[2]) == pytest.approx(accuracy, abs=0.006)
    dsgd_command("table", "s", "--y", "best.test_loss", "--spread", "ci", "--out", "t.csv")
    assert float(first_line("t.csv")["test loss at best step"]) == pytest.approx(loss)
    assert json.loads(dsgd_command("table", "s", "--json")[1])["columns"] == found.tabulate().columns
    compared = json.loads(dsgd_command("compare", str(first), str(second), "--json")[1])["metrics"]
    assert sum(compared[f"best.{LOSS}"]) / 2 == pytest.approx(loss)
    assert "test accuracy at best step" in dsgd_command("show", "s")[1]
    for words in (["show", str(first)], ["compare", "s"]):
        assert f"best.{ACCURACY}" in dsgd_command(*words)[1]
    assert f"best.{LOSS} {judge(first)[0]:.4g}" in repr(dsgd.load(first))

    assert dsgd_command("report", "s", "--csv", "tables")[0] == 0
    assert "test accuracy at best step" in Path("s/report.html").read_text()
    assert "test accuracy (%)" in first_line("tables/final-values.csv")
    assert dsgd_command("report", str(first))[0] == 0
    assert "averaged model, at best step" in (first / "report.html").read_text()
    assert "one value per run" in dsgd_command("plot", "s", "--y", "best.test_loss", "--out", "a.svg")[2]

    stored = pickle.dumps(dsgd.load_runs("s"))
    shutil.rmtree("s")
    for runs in (found, pickle.loads(stored)):
        assert runs.final("best.test_loss").mean == pytest.approx(loss)


def test_a_diverged_run_has_no_best_row_and_a_mixed_sweep_shows_the_last(dsgd_command):
    short = partial(overfitting, steps=10)
    found = dsgd.sweep(dsgd.grid(short, lr=[0.2, 1e30]), "s", accepts_divergence=True)
    assert [row[-1] for row in found.tabulate("best.test_loss").rows][1] == "diverged"
    assert "at best step" in dsgd_command("table", "s")[1]

    found = dsgd.sweep(dsgd.grid(short, keep_best=[BY, ""]), "mixed")
    with pytest.raises(ValueError, match="expected final values of runs with keep_best"):
        found.final("best.test_loss", keep_best="")
    for command in ("table", "show", "compare", "runs"):
        assert "These are the last evaluations. 1 of 2 runs kept" in dsgd_command(command, "mixed")[1]
    with pytest.raises(dsgd.UserError, match="keep_best or early_stopping"):
        found.select(keep_best="").tabulate("best.test_loss")


def test_early_stopping_alone_offers_its_best_row_but_shows_the_last():
    rows = [{"step": step, "score": score} for step, score in enumerate([None, 3, 3, 1])]
    selection = selection_of(rows, {"status": "ok"}, {"early_stopping": {"monitor": "max:score"}})
    assert selection.columns(rows) == {"best.step": 1, "best.score": 3}
    assert reported_columns(["score"], [selection], [selection.columns(rows)]) == ["score"]


def test_a_metric_of_another_step_is_not_given_to_the_kept_model():
    rows = [{"step": 0, "loss": 2, "lambda_max": 5}, {"step": 1, "loss": 1}, {"step": 2, "loss": 3, "lambda_max": 7}]
    kept = Selection(1, "loss", kept=True)
    assert reported_columns(["loss", "lambda_max"], [kept], [kept.columns(rows)]) == ["best.loss", "lambda_max"]


def test_tuning_scores_the_best_step_on_request():
    curves = {0.1: [2.0, 1.2, 1.0], 0.2: [2.0, 0.5, 1.1]}
    found = Results({Key(lr=lr): [{"step": t, LOSS: y} for t, y in enumerate(ys)] for lr, ys in curves.items()})
    assert [criterion_of(found, None, name).choice(found, 0).best for name in (BY, f"best.{BY}")] == [0.1, 0.2]


def test_a_stopped_run_prints_the_epsilon_of_its_full_length(dsgd_command):
    from opacus.accountants import RDPAccountant

    accountant = RDPAccountant()
    accountant.history = [(1.0, 8 / 309, 400)]
    assert accountant.get_epsilon(1e-5) == FULL

    Path("p.yaml").write_text(json.dumps(PRIVATE))
    alone = dsgd_command("run", "p.yaml", "--out", "one")[1]
    assert "3.71" in alone
    assert "1.40" not in alone
    heads, cells = dsgd_command("run", "p.yaml", "seed=0,1", f"keep_best={BY}", "--out", "s")[1].splitlines()[:2]
    assert heads.endswith("full-length epsilon")
    assert cells.endswith(" 3.72")
    for words in (["show", "one"], ["compare", "s"], ["table", "s", "--y", "epsilon"]):
        assert "3.71" in dsgd_command(*words)[1]
    for file in ("s/runs.csv", "s/table.csv"):
        assert float(first_line(file)["full_length_epsilon"]) == FULL
    assert dsgd.load_runs("s").final("best.epsilon").mean == FULL
    with pytest.warns(UserWarning, match=r"3\.717"):
        assert dsgd.load_runs("s").final("epsilon").mean == pytest.approx(1.408, abs=1e-3)
    assert "full_length_epsilon 3.717" in repr(dsgd.train(dsgd.Run(**PRIVATE)))

    summary = json.loads(Path("one/summary.json").read_text())
    assert summary.pop("full_length_epsilon") == FULL  # which dsgd 0.4 has not written
    Path("one/summary.json").write_text(json.dumps(summary))
    assert "too low" in dsgd_command("show", "one")[1]
    assert dsgd.load("one").full_length_epsilon == FULL
    for column in ("best.epsilon", "full_length_epsilon"):
        status, _, err = dsgd_command("table", "one", "--y", column)
        assert status == 2
        assert "dsgd.load(RUN_DIR).full_length_epsilon" in err
    with pytest.warns(UserWarning, match="too low"):
        assert dsgd.load_runs("one").final("full_length_epsilon").mean is None


def test_a_private_run_warns_of_saved_weights_from_its_data(tmp_path):
    dsgd.train(dsgd.Run(task="digits", model="linear", n=2, steps=2, snapshot_every=1), out=tmp_path / "a")
    saved = {"name": "saved", "path": str(tmp_path / "a")}
    for start in (saved, saved | {"step": 1}):
        with pytest.warns(UserWarning, match="trained on the same data"):
            dsgd.train(dsgd.Run(**PRIVATE, pretraining=start))

    summary = tmp_path / "a" / "summary.json"
    summary.write_text(json.dumps(json.loads(summary.read_text()) | {"data_sha256": "0" * 64}))
    with warnings.catch_warnings():
        warnings.filterwarnings("error", "pretraining")
        dsgd.train(dsgd.Run(**PRIVATE, pretraining=saved))


def test_a_private_run_warns_of_an_interrupted_run_on_its_data(tmp_path):
    class Interrupt:
        def stepped(self, step):
            if step == 3:
                raise KeyboardInterrupt

    graph = tmp_path / "pair.edgelist"  # the digest of all that a run reads then differs from that of its data
    graph.write_text("0 1\n")
    run = dsgd.Run(task="digits", model="linear", topology={"graph": str(graph)}, steps=5, snapshot_every=1)
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=tmp_path / "a", checkpoint_every=2, observers=[Interrupt()])
    saved = {"name": "saved", "path": str(tmp_path / "a")}
    for start in (saved, saved | {"step": 1}):
        with pytest.warns(UserWarning, match="trained on the same data"):
            dsgd.train(dsgd.Run(**PRIVATE, pretraining=start))
