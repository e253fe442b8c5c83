"""A wrong guess gets the corrected command or call first, and a right command gets no correction."""

import random
import re
import shlex
from importlib.util import find_spec
from pathlib import Path

import pytest
import torch
import typer
from torch.utils.data import TensorDataset

import dsgd
import topologies
from dsgd.cli import app
from dsgd.cli.guesses import hint_lines
from dsgd.glossary import sections

ROOT = Path(__file__).parents[2]
GROUP = typer.main.get_command(app)

SETTINGS = """
task.partition=non_iid -> task.partition=dirichlet
nodes=8 -> n=8
--num-clients 8 -> n=8
alpha=0.1 -> task.partition=dirichlet task.partition.alpha=0.1
data.alpha=0.1,1 data.split=dirichlet -> task.partition=dirichlet task.partition.alpha=0.1,1
algorithm=fedavg -> algorithm=adapt_then_combine topology=complete local_steps=5 all_reduce=true
rounds=3 tau=4 -> steps=12 local_steps=4
byzantine=2 -> attack=sign_flip attack.attackers=2
attack.fraction=0.25 attack.type=label_flip n=8 -> attack=flipped_labels attack.attackers=2 n=8
churn=0.2 -> links=participation links.probability=0.8
optimizer.lr=0.3 -> lr=0.3
topology=erdos-renyi topology.p=0.5 -> topology=erdos_renyi topology.graph.p=0.5
topology=k_regular k=4 -> topology=random_regular topology.graph.degree=4
topology=small_world k=4 -> topology=watts_strogatz topology.graph.k=4
--topology ring,fully_connected --lr 0.1 0.3 --seeds 2 -> topology=ring,complete lr=0.1,0.3 seed=0,1
device=cpu logger=wandb -> --device cpu --track wandb
--wandb -> --track wandb
-m seed=range(3) +steps=5 -> seed=0,1,2 steps=5
model._target_=my.nets.Net model.width=3 -> --model my/nets.py:Net model.width=3
model=model.py:Net -> --model model.py:Net
--model cnn -> model=cnn
optimizer=sam rho=0.1 -> gradient=sam gradient.rho=0.1
trainer.max_epochs=3 modle=cnn -> epochs=3 model=cnn
latency=50 -> network=wan network.latency=50ms
--ray num_workers=4 -> backend=ray backend.actors=4
"""
COMMANDS = """
train --dataset digits --algorithm dpsgd -> run task=digits algorithm=consensus
sweep lr=[0.1,0.3] -o a -> run task=digits lr=0.1,0.3 --out a
rum -> run task=digits
run --resume a steps=50 -> resume a steps=50
plot a --metric loss --group-by topology -> plot a --y train_loss --hue topology --out figure.pdf
table a by=topology --format latex -> table a --rows topology --out results.tex
tune param=lr -> tune task=digits lr=0.03,0.1,0.3 --search lr
list datasets -> list tasks
list grafs -> list graphs
topology rng --nodes 4 -> topology show ring -n 4
help train -> run --help
"""
GUESSES = [[f"run task=digits {side}" for side in line.split(" -> ")] for line in SETTINGS.strip().splitlines()]
GUESSES += [line.split(" -> ") for line in COMMANDS.strip().splitlines()]


@pytest.mark.parametrize(("typed", "corrected"), GUESSES)
def test_the_corrected_command_comes_first(dsgd_command, tmp_path, typed, corrected):
    status, out, err = dsgd_command(*typed.split())
    assert (status, out, err.splitlines()[0]) == (2, "", f"Did you mean: dsgd {corrected}")
    assert "Still wrong" not in err
    assert not list(tmp_path.iterdir())


def test_a_hint_names_what_it_cannot_correct(dsgd_command):
    first, second, *_ = dsgd_command("run", "task=digits", "nodes=4", "colour=blue")[2].splitlines()
    assert first.endswith("n=4 colour=blue")
    assert second == "Still wrong: colour: unknown key; dsgd run --help lists the settings"


def test_a_hint_keeps_the_components_of_the_file_and_runs_no_code(dsgd_command, tmp_path):
    (tmp_path / "my.yaml").write_text("task: digits\nattack: noise\ntopology: {n: 8}\n")
    (tmp_path / "net.py").write_text("open('ran', 'w').close()\n")
    err = dsgd_command("run", "--config-name", "my", "byzantine=0.25", "model=net.py:Net")[2]
    assert err.startswith("Did you mean: dsgd run my.yaml attack.attackers=2 --model net.py:Net\n")
    assert not (tmp_path / "ran").exists()


def test_no_command_of_the_manual_gets_a_correction():
    text = "\n".join(page.read_text(encoding="utf-8") for page in [ROOT / "README.md", *ROOT.glob("docs/*.md")])
    scripts = "".join(re.findall(r"```sh\n(.*?)```", text, re.DOTALL)).replace("\\\n", " ")
    commands = re.findall(r"^dsgd ((?:'[^']*'|\"[^\"]*\"|[^#|>&\n])*)", scripts, re.MULTILINE)
    assert len(commands) > 100
    assert {one: lines for one in commands if (lines := hint_lines(GROUP, shlex.split(one)))} == {}


@pytest.mark.parametrize("section", ["settings", "values"])
def test_the_glossary_names_only_settings_that_exist(section):
    for row in sections()[section]:
        words = re.sub(r"\{\w*\}", "1", row.ours).split()
        problems = "\n".join(hint_lines(GROUP, ["train", "task=digits", *words]))
        assert ("Still wrong" if section == "values" else "unknown key") not in problems
        assert all(word.partition("=")[0] in problems for word in words if word != "--data"), row


def test_no_words_break_the_correction():
    words = [word for typed, _ in GUESSES for word in typed.split()]
    words += ["", "=", "-", "--", "a..b=1", "n=1e", "byzantine=-1e999", "seeds=1,", "--out", "task.=", "lr={", "~n"]
    generator = random.Random(0)
    for _ in range(100):
        typed = [generator.choice([*GROUP.commands, *["run"] * 10, ""]), *generator.sample(words, 3)]
        lines = hint_lines(GROUP, typed)
        assert not lines or lines[0].startswith("Did you mean: dsgd")


def test_a_parameter_before_its_component_is_not_lost_silently():
    with pytest.warns(UserWarning, match="task.partition has no effect, since task= comes after it"):
        dsgd.load_config(None, ["task.partition=dirichlet", "task=digits"])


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
        ("dsgd.train(net, train)", "dsgd.train(model=..., task=dsgd.data.from_torch(train, test))"),
        ("dsgd.train(callbacks=[print], logger='wandb')", "dsgd.train(observers=[...], track=['wandb'])"),
        ("dsgd.train({'nodes': 4, 'momentum': 0.9})", "dsgd.train(n=4, optimizer={'momentum': 0.9})"),
        ("dsgd.train(algorithm='fedavg')", "algorithm=adapt_then_combine topology=complete"),
        ("dsgd.sweep(lr=[0.1, 0.3], seeds=2)", "dsgd.sweep({'lr': [0.1, 0.3], 'seed': [0, 1]}, out='runs/sweep')"),
        ("dsgd.equivalence(nodes=4, seeds=2)", "dsgd.equivalence(dsgd.Run(n=4), seeds=2)"),
        ("topologies.ring(8)", "Topology('ring', n)"),
        ("dsgd.simulate()", "dsgd.train("),
        ("from dsgd import Trainer", "dsgd.train("),
        ("dsgd.train(n=2, steps=1).accuracy", "result.history[-1]['test_accuracy_mean_model']"),
    ],
)
def test_a_wrong_call_names_the_right_one(names, typed, hint):
    with pytest.raises((TypeError, ValueError, AttributeError, ImportError), match=re.escape(f"did you mean {hint}")):
        exec(typed, names)


def test_the_corrected_call_trains_what_was_meant(names):
    with pytest.raises(TypeError) as error:
        dsgd.train(names["net"], names["train"], num_clients=3, alpha=5.0, rounds=2, bs=4)
    run = eval(re.search(r"did you mean (.*)\?", str(error.value))[1].replace("...", "net"), names).run
    assert (run.n, run.task.partition, run.steps, run.batch_size) == (3, dsgd.data.Dirichlet(alpha=5.0), 2, 4)


@pytest.mark.slow
def test_the_python_of_the_glossary_runs(names, tmp_path):
    result = dsgd.train(n=2, steps=2, out=tmp_path / "run")
    names |= {"result": result, "run_folder": tmp_path / "run", "folder": tmp_path / "sweep", "net": "mlp"}
    for section in ("names", "result", "results"):
        for row in sections()[section]:
            if "to_dataframe" not in row.ours or find_spec("pandas"):
                assert eval(row.ours, names) is not None
        names["results"] = dsgd.load_runs(names["folder"])
