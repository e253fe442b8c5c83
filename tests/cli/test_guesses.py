"""A wrong guess gets the corrected command or call first, and a right command gets no correction."""

import random
import re
import shlex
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
comm_round=3 tau=4 -> rounds=3 local_steps=4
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
--mode ring --trainer.devices 2 -> topology=ring --device cuda
clients_per_round=4 n=20 -> links=participation links.probability=0.2 n=20
step_size=3 scheduler=step -> learning_rate=multistep 'learning_rate.milestone_epochs=[3]'
compression=randk k=0.1 -> algorithm=choco algorithm.compressor=random_k algorithm.compressor.share=0.1
optim=adamw adam_beta1=0.8 non_iid=false -> optimizer=adamw optimizer.beta1=0.8 task.partition=iid
gradient=decor max_grad_norm=3 -> gradient=decor gradient.max_grad_norm=3 task.partition=shards
epsilon=3 gradient=decor -> gradient=decor gradient.epsilon=3 task.partition=shards
alpha=0.1 --epsilon 3 -> task.partition=dirichlet task.partition.alpha=0.1 gradient=dp_sgd gradient.epsilon=3
noise_multiplier=2 clip=3 -> gradient=dp_sgd gradient.noise_multiplier=2 gradient.max_grad_norm=3 task.partition=shards
algorithm=dp_sgd -> gradient=dp_sgd task.partition=shards
optimizer=adamw optimizer.epsilon=0.1 max_grad_norm=3 -> optimizer=adamw optimizer.eps=0.1 clip_norm=3
n=3 algorithm=diloco compressor=sign -> n=3 algorithm=compressed_diloco algorithm.compressor=sign
overlap=true -> algorithm=overlapped_gossip topology.weights=lazy local_steps=5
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
train --help -> run --help
run --verbose my.yaml -> run my.yaml
run --resume a --storage b -> resume a --storage b
compare task=digits algorithm=dsgd,sam --out a -> equivalence task=digits --out a
tune task=digits lr=1,2 --metric val_loss -> tune task=digits lr=1,2 --minimize test_loss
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
        "run task=digits use_gpu=false",
    ],
)
def test_no_hint_changes_the_meaning(typed):
    assert hint_lines(GROUP, typed.split(), "another problem") == []


@pytest.mark.parametrize(
    ("typed", "note"),
    [
        ("drop_prob=0.1 online_prob=0.9", "links=participation is left out, since it conflicts with links=lossy."),
        ("--early_stopping", "Still wrong: early_stopping: got True"),
        ("clients_per_round=2 n=4,8", "Still wrong: links.probability: got 'FRACTION'"),
    ],
)
def test_no_guess_is_lost_silently(typed, note):
    assert note in "\n".join(hint_lines(GROUP, ["run", *typed.split()]))


def test_the_folder_of_a_sweep_leads_to_the_right_command(dsgd_command, tmp_path):
    (run := tmp_path / "my sweep" / "runs" / "one").mkdir(parents=True)
    (run / "config.yaml").write_text("task: digits")
    first = dsgd_command("equivalence", str(tmp_path / "my sweep"))[2].splitlines()[0]
    assert shlex.split(first)[-2:] == ["equivalence", str(run)]
    assert hint_lines(GROUP, ["equivalence", str(run)]) == []
    assert hint_lines(GROUP, ["sweep", "--resume", "a"]) == ["Did you mean: dsgd resume a"]


def test_a_failed_correction_does_not_hide_the_error(dsgd_command, monkeypatch):
    monkeypatch.setattr("dsgd.cli.guesses.hint_lines", lambda *_: 1 / 0)
    status, _, err = dsgd_command("run", "task=digits", "nodes=4")
    assert (status, err[:18]) == (2, "nodes: unknown key")


def test_a_hint_keeps_the_components_of_the_file_and_runs_no_code(dsgd_command, tmp_path):
    (tmp_path / "my.yaml").write_text("task: digits\nattack: noise\ntopology: {n: 8}\n")
    (tmp_path / "net.py").write_text("open('ran', 'w').close()\n")
    err = dsgd_command("run", "--config-name", "my", "byzantine=0.25", "model=net.py:Net")[2]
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
    for row in sections()[section]:
        words = re.sub(r"\{\w*\}", "1", row.ours).split()
        problems = "\n".join(hint_lines(GROUP, ["train", "task=digits", *words]))
        assert ("Still wrong" if section == "values" else "unknown key") not in problems
        assert all(word.partition("=")[0] in problems for word in words if word != "--data"), row


@pytest.mark.slow
def test_no_words_break_the_correction():
    words = [word for typed, _ in GUESSES for word in typed.split()]
    words += ["", "=", "-", "--", "a..b=1", "n=1e", "byzantine=-1e999", "seeds=1,", "--out", "task.=", "lr={", "~n"]
    generator = random.Random(0)
    for _ in range(100):
        typed = [generator.choice([*GROUP.commands, *["run"] * 10, ""]), *generator.sample(words, 3)]
        lines = hint_lines(GROUP, typed)
        assert not lines or lines[0].startswith("Did you mean: dsgd")


def test_a_parameter_of_a_replaced_component_is_not_lost_silently():
    with pytest.warns(UserWarning, match="task.partition has no effect, since a later override"):
        dsgd.load_config(None, ["task=digits", "task.partition=dirichlet", "task=digits"])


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
        ("dsgd.train(net, train)", "dsgd.train(model=..., task=dsgd.data.from_torch(train, test))"),
        ("dsgd.train(callbacks=[print], logger='wandb')", "dsgd.train(observers=[...], track=['wandb'])"),
        ("dsgd.train({'nodes': 4, 'momentum': 0.9})", "dsgd.train(n=4, optimizer={'momentum': 0.9})"),
        ("dsgd.train(algorithm='fedavg')", "algorithm=adapt_then_combine topology=complete"),
        ("dsgd.sweep(lr=[0.1, 0.3], seeds=2)", "dsgd.sweep(lr=[0.1, 0.3], seed=[0, 1], out='runs/sweep')"),
        ("dsgd.equivalence(nodes=4, seeds=2)", "dsgd.equivalence(n=4, seeds=2)"),
        ("dsgd.Run(optimizer='adam')", "dsgd.Run(optimizer={'name': 'adamw', 'weight_decay': 0})"),
        ("dsgd.train(topology={'name': 'ring'}, device='cpu')", "dsgd.train(topology='ring', device='cpu')"),
        ("dsgd.train(nodes=4, device='cpu', out='a,b')", "dsgd.train(n=4, device='cpu', out='a,b')"),
        ("dsgd.train('my.yaml', 'a')", "dsgd.train(dsgd.load_config('my.yaml'), out='a')"),
        ("dsgd.train(dsgd.Run(), num_epochs=4)", "dsgd.train(run, epochs=4)?"),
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
        dsgd.train(names["net"], names["train"], num_clients=3, alpha=5.0, rounds=2, bs=4)
    run = eval(re.search(r"did you mean (.*)\?", str(error.value))[1].replace("...", "net"), names).run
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
