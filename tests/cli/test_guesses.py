"""A wrong guess gets the corrected command or call first, and a right command gets no correction."""

import random
import re
import shlex
import traceback
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch
import typer
from torch.utils.data import TensorDataset

import dsgd
import topologies
from dsgd.backends import BACKENDS
from dsgd.cli import app
from dsgd.cli.guesses import KEYS, hint_lines
from dsgd.glossary import sections
from dsgd.training.settings.guesses import Translation

ROOT = Path(__file__).parents[2]
GROUP = typer.main.get_command(app)

SETTINGS = """
task.partition=pathological -> task.partition=by_label
nodes=8 -> n=8
--num-clients 8 -> n=8
alpha=0.1,1 data.split=dirichlet -> task.partition.alpha=0.1,1 task.partition=dirichlet
comm_round=3 tau=4 -> rounds=3 local_steps=4
attack.count=2 attack.type=label_flip n=8 -> attack.attackers=2 attack=flipped_labels n=8
optimizer.lr=0.3 -> lr=0.3
topology=erdos-renyi topology.p=0.5 -> topology=erdos_renyi topology.graph.p=0.5
topology=k_regular k=4 -> topology=random_regular topology.graph.degree=4
topology=small_world k=4 -> topology=watts_strogatz topology.graph.k=4
--topology ring,fully_connected --lr 0.1 0.3 -> topology=ring,complete lr=0.1,0.3
device=cpu logger=wandb -> --device cpu --track wandb
--wandb -> --track wandb
seed=range(3) +steps=5 -> seed=0,1,2 steps=5
model._target_=my.nets.Net model.width=3 -> --model my/nets.py:Net model.width=3
model=model.py:Net -> --model model.py:Net
--model cnn -> model=cnn
trainer.max_epochs=3 modle=cnn -> epochs=3 model=cnn
network=wan latency_ms=50 -> network=wan network.latency=50ms
--ray num_workers=4 -> backend=ray backend.actors=4
algorithm=choco compression=randk -> algorithm=choco algorithm.compressor=random_k
gradient=sam gradient.roh=0.1 -> gradient=sam gradient.rho=0.1
epsilon=3 gradient=decor partition=shards -> gradient.epsilon=3 gradient=decor task.partition=shards
optimizer=adamw optimizer.epsilon=0.1 max_grad_norm=3 -> optimizer=adamw optimizer.eps=0.1 clip_norm=3
"""
COMMANDS = """
train --dataset digits --algorithm dpsgd -> run task=digits algorithm=consensus
sweep task=digits lr=[0.1,0.3] -o a -> run task=digits lr=0.1,0.3 --out a
rum digits -> run task=digits
plot a --metric loss --group-by topology -> plot a --y train_loss --hue topology
table a by=topology -> table a --rows topology
tune task=digits lr=1,2 param=lr -> tune task=digits lr=1,2 --search lr
list datasets -> list tasks
list grafs -> list graphs
topology rng --nodes 4 -> topology show ring -n 4
help train -> run --help
train --help -> run --help
"""
GUESSES = [[f"run task=digits {side}" for side in line.split(" -> ")] for line in SETTINGS.strip().splitlines()]
GUESSES += [line.split(" -> ") for line in COMMANDS.strip().splitlines()]


@pytest.mark.slow
@pytest.mark.parametrize(("typed", "corrected"), GUESSES)
def test_the_corrected_command_comes_first(dsgd_command, tmp_path, typed, corrected):
    status, out, err = dsgd_command(*typed.split())
    assert (status, out, err.splitlines()[0]) == (2, "", f"Did you mean: dsgd {corrected}")
    assert "Still wrong" not in err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("typed", "wrong"),
    [("gradient=decor max_grad_norm=1", "clip_norm"), ("algorithm=compressed_diloco bits=2", "choco")],
)
def test_no_error_contradicts_the_corrected_command(dsgd_command, typed, wrong):
    err = dsgd_command("run", "task=digits", "topology=complete", *typed.split())[2]
    assert "unknown key" in err
    assert wrong not in err


def test_a_hint_keeps_the_options_that_it_cannot_correct():
    hint = hint_lines(GROUP, ["train", "--flops", "5", "--nodes", "4", "-m"])[0]
    assert hint == "Did you mean: dsgd run --flops 5 n=4 -m"


def test_a_hint_names_what_it_cannot_correct(dsgd_command):
    first, second, *_ = dsgd_command("run", "task=digits", "nodes=4", "colour=blue")[2].splitlines()
    assert first.endswith("n=4 colour=blue")
    assert second == "Still wrong: colour: unknown key; see dsgd run --help or help(dsgd.Run)"


@pytest.mark.parametrize(
    "typed",
    [
        "plot runs/alpha=0.1 --y accuracy --out a.pdf",
        "compare runs/a runs/with-sam",
        "run task=digits a.b.c.d.e.f.g.h.lr=1",
        "probe a --no-orders",
        "run missing.yaml gradient.rho=0.1",
        "run task=digits optimizer.alpha=0.9",
    ],
)
def test_no_hint_changes_the_meaning(typed):
    assert hint_lines(GROUP, typed.split(), "another problem") == []


@pytest.mark.parametrize(
    ("typed", "help_text"),
    [
        ("run task=digits flops=5", "flops: unknown key"),
        ("run task=digits --flops 5", "No such option: --flops"),
        ("run task=text task.url=a.txt", "expected one of domain, context"),
        ("run task=digits --mu 0.1", "dsgd has no FedProx"),
        ("run task=digits algorithm=fedprox", "dsgd does not have this method"),
        ("run task=digits algorithm=fedavg", "FedAvg is algorithm=adapt_then_combine"),
        ("run task=digits optimizer=sam", "gradient=sam"),
        ("run task=digits alpha=0.1", "task.partition.alpha is a parameter of dirichlet"),
        ("run task=digits churn=0.2", "links=participation"),
        ("run task=digits seeds=2", "seed=0,1,2"),
        ("run task=digits n=3 nodes=4", "nodes is another word for n"),
        ("run task=digits model=resnet34", "expected one of"),
        ("run task=digits network=wan network.latency=50", "such as '20 ms'"),
        ("run task=digits lr=interval(0.1,1)", "expected"),
        ("run task=digits --resume a", "dsgd resume FOLDER"),
        ("run task=digits use_gpu=false", "--device takes"),
        ("run n=4", "task: missing"),
        ("tune task=digits seed=0,1", "such as lr=0.1,0.2,0.4"),
        ("tune task=digits lr=1,2 --metric test_loss", "--minimize"),
        ("table a --format latex", "--out results.tex"),
    ],
)
def test_what_is_no_misspelling_gets_the_plain_error(dsgd_command, typed, help_text):
    status, _, err = dsgd_command(*typed.split())
    assert status == 2
    assert "did you mean" not in err.lower()
    assert help_text in err


def test_a_failed_correction_does_not_hide_the_error(dsgd_command, monkeypatch):
    monkeypatch.setattr("dsgd.cli.guesses.hint_lines", lambda *_: 1 / 0)
    status, _, err = dsgd_command("run", "task=digits", "nodes=4")
    assert (status, err[:18]) == (2, "nodes: unknown key")


def test_a_hint_keeps_the_components_of_the_file_and_runs_no_code(dsgd_command, tmp_path):
    (tmp_path / "my.yaml").write_text("task: digits\nattack: noise\ntopology: {n: 8}\n")
    (tmp_path / "net.py").write_text("open('ran', 'w').close()\n")
    err = dsgd_command("run", "--config-name", "my", "attackers=2", "model=net.py:Net")[2]
    assert err.startswith("Did you mean: dsgd run my.yaml attack.attackers=2 --model net.py:Net\n")
    assert not (tmp_path / "ran").exists()


@pytest.mark.slow
def test_no_command_of_the_manual_gets_a_correction():
    text = "\n".join(page.read_text(encoding="utf-8") for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")])
    scripts = "".join(re.findall(r"```sh\n(.*?)```", text, re.DOTALL)).replace("\\\n", " ")
    commands = re.findall(r"^dsgd ((?:'[^']*'|\"[^\"]*\"|[^#|>&\n])*)", scripts, re.MULTILINE)
    assert len(commands) > 100
    assert {one: lines for one in commands if (lines := hint_lines(GROUP, shlex.split(one)))} == {}


@pytest.mark.slow
@pytest.mark.parametrize("section", ["settings", "values"])
def test_the_glossary_names_only_settings_that_exist(section):
    backends = {"backend": BACKENDS}
    for row in sections()[section]:
        words = row.ours.replace("{}", "1").split()
        assert len(words) <= 1 or words[0].startswith("--"), row
        assert Translation(dict(word.split("=") for word in words if "=" in word), KEYS, backends).unknown == [], row
        if section == "values" and "=" in row.ours:
            assert "got '" not in "".join(hint_lines(GROUP, ["train", "task=digits", *words])), row


@pytest.mark.slow
def test_no_words_break_the_correction():
    words = [word for typed, _ in GUESSES for word in typed.split()]
    words += ["", "=", "-", "--", "a..b=1", "n=1e", "byzantine=-1e999", "seeds=1,", "--out", "task.=", "lr={", "~n"]
    generator = random.Random(0)
    for _ in range(100):
        typed = [generator.choice([*GROUP.commands, *["run"] * 10, ""]), *generator.sample(words, 3)]
        lines = hint_lines(GROUP, typed)
        assert not any(line.startswith("Did you mean") for line in lines[1:])


def test_an_unknown_metric_is_not_suggested():
    with pytest.raises(dsgd.UserError, match="got 'eigengap'") as refused:
        dsgd.train(n=3, steps=1).measure("eigengap")
    assert "=eigengap" not in str(refused.value)


def test_the_help_shows_key_value_pairs_that_work(dsgd_command):
    status, out, _ = dsgd_command("run", "-h")
    settings = re.findall(r"^ +([\w.]+=\S+)  +\w", out, re.MULTILINE)
    assert (status, len(settings), "key=value" in out) == (0, 10, True)
    assert dsgd.load_config(None, settings).n == 16


@pytest.fixture
def names():
    data = TensorDataset(torch.eye(4).repeat(40, 1), torch.arange(160) % 2)
    return {"dsgd": dsgd, "topologies": topologies, "net": torch.nn.Linear(4, 2), "train": data, "test": data}


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("dsgd.train(callbacks=[print], logger='wandb')", "dsgd.train(track=['wandb'], observers=[...])"),
        ("dsgd.train({'nodes': 4, 'momentum': 0.9})", "dsgd.train(n=4, optimizer={'momentum': 0.9})"),
        ("dsgd.train(nodes=4, flops=5)", "dsgd.train(n=4, flops=5)? "),
        ("dsgd.train(algorithm='atc')", "adapt_then_combine"),
        ("dsgd.sweep(nodes=[2, 3], task=(train, test))", "dsgd.sweep(n=[2, 3], task=(..., ...))?"),
        ("dsgd.sweep(nodes=2, topology=dsgd.named(a='ring'))", "dsgd.sweep(n=2, topology=...)?"),
        ("dsgd.equivalence(nodes=4, seeds=2)", "dsgd.equivalence(n=4, seeds=2)"),
        ("dsgd.train(topology={'name': 'ring'}, device='cpu')", "topology=ring"),
        ("dsgd.train(nodes=4, device='cpu', out='a,b')", "dsgd.train(n=4, device='cpu', out='a,b')"),
        ("dsgd.train('my.yaml', out='a')", "dsgd.train(dsgd.load_config('my.yaml'), out='a')"),
        ("dsgd.train(dsgd.Run(), num_epochs=4)", "dsgd.train(run, epochs=4)?"),
        ("dsgd.tune(dsgd.named(a=dsgd.Run()), lr=[1, 2], num_epochs=4)", "dsgd.tune(runs, epochs=4, lr=[1, 2])?"),
        ("dsgd.Run().with_settings(topolgy='star')", "run.with_settings(topology='star')?"),
        ("dsgd.sweep({'momentum': [0, 0.9]}, 'a')", "dsgd.sweep(**{'optimizer.momentum': [0, 0.9]}, out='a')"),
        ("dsgd.sweep({'num_clients': [4, 8]}, 'a')", "dsgd.sweep(n=[4, 8], out='a')"),
        ("topologies.ring(8)", "Topology('ring', n)"),
        ("dsgd.simulate()", "dsgd.train("),
        ("from dsgd import Trainer", "dsgd.train("),
        ("dsgd.train(n=2, steps=1).accuracy", "result.history[-1]['test_accuracy_mean_model']"),
    ],
)
def test_a_wrong_call_names_the_right_one(names, typed, hint):
    with pytest.raises((TypeError, ValueError, AttributeError, ImportError), match=re.escape(f"did you mean {hint}")):
        exec(typed, names)


@pytest.mark.parametrize(
    ("typed", "help_text"),
    [
        ("dsgd.train(flops=5)", "flops is no setting of a run; help(dsgd.Run)"),
        ("dsgd.train(eval_batch_size=64)", "eval_batch_size is no setting of a run"),
        ("dsgd.train(task='femnist')", "expected one of"),
        ("dsgd.train(topology='undirected_ring')", "expected"),
        ("dsgd.train(data={'name': 'digits', 'train_size': 500})", "is no setting of a run"),
        ("dsgd.train(n=2, steps=1).plot('validation_accuracy')", "validation_accuracy"),
        ("dsgd.Run(flops=5)", "flops is no setting of a run"),
        ("dsgd.train(task={'name': 'text', 'url': 'a.txt'})", "expected one of domain, context"),
        ("dsgd.tune(dsgd.named(a='ring'), lr=[1, 2])", "Pass each setting by its keyword"),
        ("dsgd.tune([dsgd.Run()], lr=[1, 2])", "Pass one Run"),
        ("dsgd.tune(lr=[1, 2], metric='test_loss')", "--minimize"),
        ("dsgd.train(net, train)", "such as model=, task="),
        ("dsgd.train(train_loader=train, test_loader=test)", "task=(train, test)"),
        ("dsgd.sweep(lr=[0.1, 0.3], seeds=2, out='a')", "seed=0,1,2"),
        ("dsgd.sweep(lr=[0.1, 0.3])", "'out'"),
        ("dsgd.Run(optimizer='adam')", "optimizer=adamw optimizer.weight_decay=0"),
    ],
)
def test_a_call_that_is_no_misspelling_gets_the_plain_error(names, typed, help_text):
    with pytest.raises((TypeError, ValueError), match=re.escape(help_text)) as error:
        exec(typed, names)
    assert "did you mean" not in "".join(traceback.format_exception_only(error.value))


def test_a_function_as_a_callback_gets_a_remedy_that_works():
    rows = []
    with pytest.warns(UserWarning, match=r"write types.SimpleNamespace\(measured=f\)"):
        dsgd.train(n=2, steps=1, observers=[print, SimpleNamespace(measured=rows.append)])
    assert rows[-1]["step"] == 1


def test_train_takes_a_wrapped_run():
    wrapped = Mock(wraps=dsgd.Run())
    backend = SimpleNamespace(train=lambda run, _: SimpleNamespace(run=run, warnings=()))
    wrapped.network_decides = False
    assert dsgd.train(wrapped, backend=backend).run is wrapped


def test_the_corrected_call_trains_what_was_meant(names):
    with pytest.raises(TypeError) as error:
        dsgd.train(arch="linear", dataset="digits", num_clients=3, partition="lda", alpha=5.0, rounds=2, bs=4)
    run = eval(re.search(r"did you mean (.*)\?", str(error.value))[1], names).run
    assert (run.n, run.task.partition, run.steps, run.batch_size) == (3, dsgd.data.Dirichlet(alpha=5.0), 2, 4)


@pytest.mark.slow
def test_the_python_of_the_glossary_runs(names, tmp_path):
    result = dsgd.train(n=2, steps=2, out=tmp_path / "run")
    names |= {"result": result, "run_folder": tmp_path / "run", "folder": tmp_path / "sweep", "net": "mlp"}
    for section in ("names", "result", "nodes", "results"):
        for row in sections()[section]:
            if "to_dataframe" not in row.ours or find_spec("pandas"):
                assert eval(re.sub(r"(steps\W+)100", r"\g<1>2", row.ours), names) is not None
        names["results"] = dsgd.load_runs(names["folder"])
