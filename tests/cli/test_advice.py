"""What commands and reports advise for a run from Python works when it is executed."""

import html
import json
import re
import shlex
from dataclasses import dataclass, replace
from pathlib import Path

import networkx as nx
import pytest
import torch
from torch import nn
from torch.utils.data import TensorDataset

import dsgd
from dsgd.config import ConfigError, read
from dsgd.config.program_parts import program_parts
from dsgd.reports.run import cards, kicker, run_report
from dsgd.storage.run_record import Record
from dsgd.training.provenance.own_parts import described

pytestmark = pytest.mark.usefixtures("undrawn")
CALL = re.compile(r"use (dsgd\..*) in Python|in Python: (dsgd\..*)")


@pytest.fixture
def run():
    """A run with a module and data that no command can create."""
    torch.manual_seed(0)
    examples = TensorDataset(torch.randn(24, 2), torch.arange(24) % 2)
    task = dsgd.data.from_torch(examples, TensorDataset(*examples[:6]))
    return dsgd.Run(task=task, model=nn.Linear(2, 2), n=3, steps=2, batch_size=2, metrics="consensus")


def follow(command, folder, **names):
    """Execute all that `dsgd show` advises; return the number of commands and calls."""
    found = json.loads(command("show", folder, "--json")[1])
    text = command("show", folder)[1]
    for line in found["next"]:
        status, _, err = command(*shlex.split(line)[1:])
        assert (status, f"\n  {line}" in text) == (0, True), err
    for call in found["next_in_python"]:
        assert f"\n  {call}" in text
        assert eval(call, {"dsgd": dsgd, **names})
    return len(found["next"]), len(found["next_in_python"])


def remedy(command, *words):
    """Return the Python call that a refusal names."""
    status, _, err = command(*words)
    (line,) = err.splitlines()
    assert status == 2
    return "".join(CALL.findall(line)[0])


def test_the_advice_for_a_finished_run_works(dsgd_command, run):
    first = dsgd.train(run, out="own")
    assert follow(dsgd_command, "own", run=run) == (1, 2)
    page = Path("own/report.html").read_text("utf-8")
    assert "your model Linear on your data (TensorDataset) · 3 replicas, ring · D-SGD<" in page
    again = eval(html.unescape(re.findall("<pre><code>(.*)</code></pre>", page)[0]), {"dsgd": dsgd, "run": run})
    assert again.history == first.history


@pytest.mark.parametrize(
    "words",
    [
        "probe own",
        "landscape own --out plane.svg",
        "resume own",
        "run own/config.yaml",
        "run own/config.yaml seed=0,1",
        pytest.param("equivalence own", marks=pytest.mark.slow),
    ],
)
@pytest.mark.usefixtures("undrawn")
def test_a_command_that_cannot_load_the_run_names_a_call_that_can(words, dsgd_command, run):
    dsgd.train(run, out="own")
    assert eval(remedy(dsgd_command, *words.split()), {"dsgd": dsgd, "run": run, "runs": [run]})


@pytest.mark.slow
def test_the_advice_continues_a_run_and_a_sweep(dsgd_command, run):
    runs = [run, replace(run, seed=1)]
    dsgd.train(run, out="own")
    dsgd.sweep(runs, out="many")
    inner = min(Path("many/runs").iterdir())
    for shown, cut in (("own", Path("own")), ("many", inner), (str(inner), inner)):
        (cut / "summary.json").unlink()
        assert follow(dsgd_command, shown, run=run, runs=runs) == (0, 1)
        assert (cut / "summary.json").is_file()
    (inner / "summary.json").unlink()
    assert eval(remedy(dsgd_command, "resume", "many"), {"dsgd": dsgd, "runs": runs})
    assert dsgd_command("report", "many")[::2] == (0, "Runs: 2 finished.\n")


@pytest.mark.parametrize("settings", [{"n": 1}, {"algorithm": "centralized"}])
def test_the_probe_is_not_advised_for_equal_replicas(settings, dsgd_command, small):
    dsgd.train(small(steps=1, **settings), out="equal")
    assert "dsgd probe" not in dsgd_command("show", "equal")[1]


def test_a_misspelled_name_is_no_part_of_a_program(dsgd_command, run):
    dsgd.train(run, out="own")
    assert "did you mean mlp?" in dsgd_command("equivalence", "task=digits", "model.name=mlq")[2]
    assert "did you mean mlp?" in dsgd_command("run", "own/config.yaml", "model=mlq")[2]


@dataclass(frozen=True)
class Silent:
    every: int | None = None

    def __call__(self, snapshot):
        return {}


def mlp():
    return nn.Linear(64, 10)


@pytest.mark.parametrize(
    ("settings", "own"),
    [
        ({"twins": ["centralized", "sam"], "augment": "flip", "algorithm": {"name": "diloco", "momentum": 0.5}}, []),
        ({"topology": nx.path_graph(3), "optimizer": {"name": "torch", "kind": "RMSprop"}}, []),
        ({"task": {"name": "validated", "source": "digits", "size": 9}, "gradient": "weight_diversity"}, []),
        ({"model": mlp}, ["model"]),
        ({"optimizer": torch.optim.RMSprop, "loss": nn.CrossEntropyLoss()}, ["optimizer", "loss"]),
        ({"metrics": ["consensus", Silent()], "augment": [torch.abs]}, ["metrics", "augment"]),
    ],
)
def test_the_parts_of_a_program_are_those_that_no_configuration_has(settings, own):
    recorded = described(dsgd.Run(**settings))
    try:
        problems = read(recorded) and ()
    except ConfigError as error:
        problems = error.problems
    assert program_parts(recorded) == own == [*dict.fromkeys(re.split(r"[.:[]", one)[0] for one in problems)]


def test_the_report_of_a_language_model_leads_with_perplexity():
    rows = [{"step": k, "test_accuracy_mean_model": k / 4, "perplexity_mean_model": 9.0 - k} for k in (0, 2)]
    task = {"name": "validated", "source": {"name": "text"}}
    record = Record(Path("lm"), {"task": task, "model": {"name": "gpt"}}, rows, [], {}, {}, running=False)
    assert [name for name, *_ in cards(record)] == ["perplexity", "test accuracy"]
    assert [figure.title for figure in run_report(record, "", None).curves] == ["Perplexity", "Test accuracy"]
    assert kicker(record) == "dsgd run · gpt on text"
