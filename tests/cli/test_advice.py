"""What commands and reports advise works when it is executed."""

import ast
import html
import json
import re
import shlex
import warnings
from dataclasses import dataclass, replace
from pathlib import Path

import networkx as nx
import pytest
import torch
from torch import nn
from torch.utils.data import TensorDataset

import dsgd
from dsgd.cli.advice import for_command
from dsgd.cli.entry import _show_warnings_once
from dsgd.cli.options import read_settings
from dsgd.config_parsing import ConfigError, read
from dsgd.config_parsing.overrides import with_overrides
from dsgd.config_parsing.program_parts import program_parts
from dsgd.data.returned import OPTIONS
from dsgd.provenance.own_parts import described
from dsgd.reports.run import cards, kicker, run_report
from dsgd.storage.run_record import Record
from tests.helpers.fixtures import forget_files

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


@pytest.mark.slow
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
        "equivalence own",
    ],
)
@pytest.mark.slow
def test_a_command_that_cannot_load_the_run_names_a_call_that_can(words, dsgd_command, run):
    dsgd.train(run, out="own")
    call = remedy(dsgd_command, *words.split())
    call = call.replace("equivalence(run)", "equivalence(run, points=1, baseline=False, lr_factors=[])")
    assert eval(call, {"dsgd": dsgd, "run": run, "runs": [run]})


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


@pytest.mark.slow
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


FILE = """import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset
x, ids = torch.randn(40, 4), torch.randint(5, (40, 4))
classes = torch.arange(40) % 3
class Drawn:
    def __len__(self): return 40
    def __iter__(self): return iter(torch.randint(40, (40,)).tolist())
def net({arguments}): return nn.Sequential({layers})
def load(): return [{data}] * 2
criterion = {loss}
"""
EMBEDS = "nn.Embedding(6, 2), nn.Flatten(), nn.Linear(8, 3)"
MISTAKES = {  # a text of the message, with the fields of FILE and further words that cause it
    "for a regression, give": {"layers": "nn.Linear(4, 1)"},
    "for a regression$": {"layers": "nn.Linear(4, 1)", "data": "(x, classes - 1)"},
    "for one output": {"layers": "nn.Linear(4, 1)", "data": "(x, classes % 2)", "loss": "nn.CrossEntropyLoss()"},
    "the model returns probabilities": {"layers": "nn.Linear(4, 3), nn.Softmax(1)", "loss": "nn.CrossEntropyLoss"},
    "the model returns logits": {"loss": "nn.functional.nll_loss"},
    "loss of one probability": {"layers": "nn.Linear(4, 2)", "data": "(x, classes % 2)", "loss": "nn.BCELoss()"},
    "cannot tell which loss fits": {"layers": "nn.Linear(4, 3), nn.Sigmoid()"},
    "for a model that returns logits": {"words": "loss=cross_entropy loss.outputs=probabilities"},
    "trained with all of them": {"layers": "nn.Linear(4, 5)"},
    "the task has 3 classes": {"arguments": "num_classes=2", "layers": "nn.Linear(4, num_classes)"},
    "without examples": {"layers": "nn.Linear(4, 4)", "data": "(x, classes + 1)"},
    "multi-label": {"data": "(x, torch.cat([torch.eye(3)[classes[1:]], torch.ones(1, 3)]))"},
    "which fails .*, or data with": {"layers": "nn.Linear(4, 1)", "loss": "nn.MSELoss()"},
    "a class at each position": {"layers": "nn.Linear(4, 20), nn.Unflatten(1, (4, 5))", "data": "(x, ids.float())"},
    "for tokens": {"layers": "nn.Embedding(5, 5)", "data": "[*ids]"},
    "may learn to copy": {"layers": "nn.Embedding(5, 5)", "data": "(ids, ids)"},
    "keep only the examples of one epoch": {"data": "DataLoader(TensorDataset(x, classes), 8, sampler=Drawn())"},
    "pads texts": {"layers": EMBEDS, "data": "[(row[: 2 + y], y) for row, y in zip(ids, classes)]"},
}
SETTINGS = re.compile(r"(?:\b(?:task\.reader\.\w+|model\.\w+|loss[.\w]*)=\w+ ?)+")


@pytest.mark.slow
@pytest.mark.parametrize("said", MISTAKES)
def test_the_advice_on_a_users_files_works_on_the_command_line(said, dsgd_command, own_parts):
    case = {"arguments": "", "layers": "nn.Linear(4, 3)", "data": "(x, classes)", "loss": None} | MISTAKES[said]
    Path("own.py").write_text(FILE.format(**case))
    words = f"run --model own.py:net --data own.py:load n=2 steps=1 batch_size=4 {case.get('words', '')}".split()
    words += ["--loss", "own.py:criterion"] if case["loss"] else []

    def attempt(*more):
        forget_files()
        with warnings.catch_warnings():
            _show_warnings_once()
            warnings.simplefilter("always")
            status, _, err = dsgd_command(*words, *more)
        return status and err, [line for line in err.splitlines() if re.search(said, line)]

    message = attempt()[1][0]
    if "in place of --loss" in message:
        del words[-2:]
    assert attempt(*SETTINGS.search(message)[0].replace("NUMBER", "5").split()) == (0, [])


@pytest.mark.slow
def test_every_setting_that_a_message_on_data_or_losses_names_can_be_typed(dsgd_command, own_parts):
    Path("own.py").write_text(FILE.format(arguments="", layers="", data="(x, classes)", loss=None))
    words = read_settings([], "own.py:net", "own.py:load", None).words
    folders = "data/adapters", "data_arrays/conversion", "data/lazy", "checks", "learning_task", "optim"
    assert all(Path(dsgd.__path__[0], folder, "__init__.py").is_file() for folder in folders)
    typed = set()
    for file in (file for folder in folders for file in Path(dsgd.__path__[0], folder).glob("*.py")):
        nodes = [*ast.walk(ast.parse(file.read_text("utf-8")))]
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                message = for_command(node.value)
                assert not re.search(r"\b(labels|loss|tokens|lazy|inputs)=(['\"]|True|nn\.)", message), file
                typed.update(SETTINGS.findall(message))
    assert len(typed) > 10
    for settings in typed:
        base = ["loss=cross_entropy"] if settings.startswith("loss.") else []
        run = read(with_overrides({}, [*words, *base, *settings.split()])[0]).run
        assert {*(run.task.data.reader or ())} <= {*OPTIONS}
