"""Runs on a text: the budget of tokens, the evaluation, tuning, and the guide."""

import math
import re
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch.nn.functional import cross_entropy

import dsgd
from dsgd.cli.results.sweep_page import metrics_of
from dsgd.data import from_torch, with_validation
from dsgd.errors import KnobError
from dsgd.metrics import token_loss
from tests.helpers.language_models import CONTEXT, TEXT, Body, LastPosition, text_task
from tests.helpers.page_warnings import warnings_as_errors

GUIDE = (Path(__file__).parents[2] / "docs/guides/language-models.md").read_text(encoding="utf-8")
SMALL = {"name": "gpt", "width": 8, "depth": 1, "heads": 2}
PER_STEP = 2 * 4 * CONTEXT


@pytest.fixture
def run(tmp_path):
    return dsgd.Run(task=text_task(tmp_path), model=SMALL, n=2, batch_size=4, tokens=20 * PER_STEP)


def loss_of(model, examples):
    return cross_entropy(model(torch.from_numpy(examples.x).long()).mT, torch.from_numpy(examples.y)).item()


def test_tokens_are_a_length_that_replaces_the_others(run):
    assert run.steps == 20
    assert run.with_settings(tokens=20 * PER_STEP + 1).steps == 21
    assert run.with_settings(n=4).steps == 10
    assert run.with_settings(tokens=20.0 * PER_STEP) == run
    assert run.with_settings(steps=7).tokens is None
    shards = {"partition": "shards", "train_size": 100}
    assert run.with_settings(task=shards, batch_size="full", tokens=300 * CONTEXT).steps == 3


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"tokens": 100, "steps": 5}, "one of the two"),
        ({"tokens": 0.5}, "a whole number"),
        ({"tokens": 100}, "a label for each token"),
        ({"tokens": 100, "task": from_torch(*[[[1, 2, 3, 4], [1, 2]]] * 2, labels="next_token")}, "padded"),
    ],
)
def test_tokens_that_cannot_be_counted_are_refused(settings, message):
    with pytest.raises(KnobError, match=f"^tokens: .*{message}"):
        _ = dsgd.Run(**settings, n=1, topology="complete", batch_size=1).steps


def test_only_a_file_changes_the_defaults(tmp_path):
    built_in = dsgd.Run(task="text", steps=5000)
    on_file = built_in.with_settings(**{"task.file": text_task(tmp_path)["file"]})
    assert (built_in.metrics, built_in.measure_every) == (dsgd.Run().metrics, 50)
    assert on_file == dsgd.Run(task={"name": "text", "file": on_file.task.data.file}, steps=5000)
    assert [metric["name"] for metric in on_file.describe()["metrics"]] == ["consensus", "token_loss", "running_loss"]
    assert (on_file.describe()["model"]["name"], on_file.measure_every) == ("gpt", 500)
    assert on_file.with_settings(rounds=1000, local_steps=5).measure_every == 500


@pytest.mark.slow
def test_the_columns_are_those_of_plain_pytorch(run):
    task = with_validation(run.task.data, 10)
    result = dsgd.train(run, task=task, twins=["centralized"], keep_best="validation_loss_mean_model")
    data, last = result.run.task.data.load(), result.history[-1]
    assert [row["tokens"] for row in result.history] == [step * PER_STEP for step in range(0, 21, 2)]
    assert ["replica_test_losses" in row for row in result.history] == [False] * 10 + [True]
    loss, each = loss_of(result.model(), data.test), [loss_of(result.model(j), data.test) for j in range(2)]
    expected = {
        "test_loss_mean_model": loss,
        "perplexity_mean_model": math.exp(loss),
        "validation_loss_mean_model": loss_of(result.model(), data.validation),
        "test_loss_replicas_mean": np.mean(each),
        "test_loss_replicas_worst": max(each),
        "perplexity_replicas_mean": np.exp(each).mean(),
        "centralized_perplexity": math.exp(last["centralized_test_loss"]),
    }
    assert {column: last[column] for column in expected} == pytest.approx(expected, rel=1e-5)
    assert last["replica_test_losses"] == pytest.approx(each, rel=1e-5)


class Counting(Body):
    evaluated = 0

    def forward(self, idx):
        Counting.evaluated += 0 if self.training else idx.numel()
        return self.logits(idx)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:model. got passes that change")
def test_a_light_evaluation_reads_a_limited_number_of_tokens(run, monkeypatch):
    monkeypatch.setattr(token_loss, "LIGHT_TOKENS", 10 * CONTEXT)

    def evaluated(**settings):
        before = Counting.evaluated
        dsgd.train(run, model=Counting(), plain=True, **settings)
        return Counting.evaluated - before

    checks = evaluated(metrics=["consensus"])
    assert evaluated() - checks == 10 * 10 * CONTEXT + 3 * run.task.data.load().test.y.size
    assert evaluated(evaluation="full") - checks == 11 * 3 * run.task.data.load().test.y.size


@pytest.mark.slow
def test_tokens_are_an_axis_and_a_cost_also_of_runs_by_steps(run, tmp_path):
    dsgd.sweep(dsgd.named(budget=run, plain=run.with_settings(steps=20, n=4)), out=tmp_path / "runs")
    results = dsgd.load_runs(tmp_path / "runs")
    ends = [line.get_xdata()[-1] for line in results.plot("test_loss", x="tokens").axes[0].get_lines()]
    assert sorted(ends) == [20 * PER_STEP, 40 * PER_STEP]
    own = dsgd.grid(lambda tokens: run.with_settings(steps=tokens), tokens=[2, 4])
    line = dsgd.sweep(own, out=tmp_path / "own").plot("test_loss", x="tokens").axes[0].get_lines()[0]
    assert [*line.get_xdata()] == [2, 4]
    assert dsgd.load(tmp_path / "runs", run="plain").run.n == 4
    assert "test_loss_mean_model" in metrics_of(results)
    assert "tokens to test loss" in str(results.tabulate("tokens until test_loss <= 2.8"))


@pytest.mark.slow
def test_a_run_by_flags_is_extended_by_tokens_and_keeps_its_unit(run, dsgd_command):
    flags = [f"task.file={run.task.data.file}", "task.context=8", "model.width=8", "n=2", "batch_size=4"]
    assert dsgd_command("run", "task=text", *flags, "tokens=1.28e3", "--out", "short")[0] == 0
    for length, tokens in [("tokens=1920", 1920), ("steps=40", 2560)]:
        assert dsgd_command("resume", "short", length)[0] == 0
        assert dsgd.load("short").run.tokens == tokens
    whole = dsgd.train(run, model={"name": "gpt", "width": 8, "depth": 2, "heads": 4}, tokens=2560)
    assert dsgd.load("short").history[-1]["test_loss_mean_model"] == whole.history[-1]["test_loss_mean_model"]


@pytest.mark.slow
@pytest.mark.filterwarnings("error:There is a performance drop")
def test_workers_give_the_numbers_of_one_process(run, capfd):
    run = run.with_settings(model=LastPosition(penalty=0.1), n=4, fusion="always")
    here, there = (dsgd.train(run, backend=backend) for backend in ("local", {"name": "processes", "actors": 2}))
    for column in ("tokens", "test_loss_mean_model", "perplexity_replicas_mean", "replica_test_losses"):
        assert there.history[-1][column] == pytest.approx(here.history[-1][column], rel=1e-4)
    plain = loss_of(there.model().logits, run.task.data.load().test)
    assert there.history[-1]["perplexity_mean_model"] == pytest.approx(math.exp(plain), rel=1e-5)
    assert "performance drop" not in capfd.readouterr().err


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:lr. the learning rate")
def test_tuning_minimizes_the_loss_on_a_limited_number_of_the_last_training_windows(run, tmp_path, monkeypatch):
    monkeypatch.setattr(token_loss, "LIGHT_TOKENS", 10 * CONTEXT)
    tuned = dsgd.tune(run, lr=[0.01, 0.3], widen=0, out=tmp_path / "runs")
    model = dsgd.train(run, task=dsgd.data.HeldOut(run.task.data, 10), lr=0.3).model()
    loss = loss_of(model, run.task.data.load().train.subset(slice(-10, None)))
    assert str(tuned).startswith("test_loss_mean_model on held-out examples")
    assert f"0.3: {loss:.4g})" in str(tuned)


def test_linear_decay_is_named_as_a_form_of_wsd():
    with pytest.raises(ValueError, match=r"learning_rate=wsd learning_rate\.cooldown=1"):
        dsgd.Run(learning_rate="linear")
    with pytest.raises(ValueError, match=r"^learning_rate\.cooldown: "):
        dsgd.Run(learning_rate={"name": "wsd", "cooldown": 100})


def stand_in(config):
    """Return a model with nanoGPT's calling convention, and its names for the matrices."""
    model = LastPosition(config.vocab_size)
    model.query = torch.nn.Sequential()
    model.query.attn, model.query.mlp = torch.nn.Linear(4, 4), torch.nn.Linear(4, 4)
    return model


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
def test_the_guides_scripts_run(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(sys.modules, "model", SimpleNamespace(GPT=stand_in, GPTConfig=SimpleNamespace))
    _, comparison, *others = re.findall(r"```py\n(.*?)```", GUIDE, re.DOTALL)
    assert len(comparison.splitlines()) <= 15
    Path("input.txt").write_text(TEXT + "The ROMEO:", encoding="utf-8")
    script = "\n".join([comparison, *others])
    script = re.sub(r"tokens=[\d_]+", "tokens=512", script)
    script = re.sub(r"\bsteps=\d+", "steps=2", script)
    script = re.sub(r'"warmup": \d+', '"warmup": 1', script).replace("batch_size=16", "batch_size=2")
    script = script.replace('out="runs/lm")', 'out="runs/lm", widen=0)', 1).replace("range(200)", "range(3)")
    with warnings_as_errors("docs/guides/language-models.md", "short"):
        exec(script, {"__name__": "script"})
    assert re.search(r"DiLoCo.*\ngossip.*\nAllReduce", capsys.readouterr().out)
    assert "tokens" in Path("tokens.svg").read_text(encoding="utf-8")


def test_the_guides_runs_train_on_more_tokens_than_they_evaluate_on_any_text():
    n, tokens = (int(re.search(rf"\b{name}=([\d_]+)", GUIDE)[1]) for name in ("n", "tokens"))
    assert (11 + n) * token_loss.LIGHT_TOKENS < tokens
