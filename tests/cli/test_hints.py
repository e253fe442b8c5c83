"""A wrong word gets a hint at its error, every hint works when it is typed, and other errors stay plain."""

import re
from importlib.util import find_spec
from inspect import signature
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
from dsgd.errors import UnknownKey
from dsgd.glossary import sections

GROUP = typer.main.get_command(app)

# What is typed | the key that the error names | the remedy, or nothing for a plain error
COMMANDS = """
run --plugins x.py           | --plugins      | did you mean --plugin?
run --output-dir a           | --output-dir   | did you mean --out?
run --wandb                  | --wandb        | did you mean --track wandb?
run --lr 0.1                 | --lr           | did you mean lr=VALUE?
run --topolgy ring           | --topolgy      | did you mean topology=VALUE?
run --dataset digits         | --dataset      | did you mean task=VALUE?
run --resume a               | --resume       | dsgd resume FOLDER
run task=digits --model cnn  | --model        | model=NAME
run --config a.yaml          | --config       | dsgd run FILE.yaml
run --gpus 2                 | --gpus         | backend=processes
run task=digits out=a        | out            | --out
tune task=digits maximize=a  | maximize       | did you mean --maximize VALUE?
equivalence task=digits seeds=3 | seeds       | did you mean --seeds VALUE?
run --flops 5                | --flops        |
equivalence --seed 3         | --seed         | did you mean seed=VALUE?
tune --metric test_loss      | --metric       | --minimize
plot a --group-by topology   | --group-by     | did you mean --hue?
table a --group-by topology  | --group-by     | did you mean --rows?
show a --group-by topology   | --group-by     |
show a --lr 0.1              | --lr           |
train --help                 | train          | did you mean run?
rum                          | rum            | did you mean run?
topology train               | train          |
list grafs                   | TABLE          | did you mean graphs?
"""
SETTINGS = """
tau: 4                       | tau            | did you mean local_steps=4?
modle: cnn                   | modle          | did you mean model?
latency_ms: 50               | latency_ms     | did you mean network.latency=50ms?
latency_ms: 50ms             | latency_ms     | did you mean network.latency?
data: {split: dirichlet}     | data           | did you mean task?
max_grad_norm: 1             | max_grad_norm  | clip_norm=1 or gradient.max_grad_norm=1?
alpha: 0.1                   | alpha          | task.partition.alpha is a parameter of dirichlet
logger: wandb                | logger         | dsgd run has the option --track
seeds: 2                     | seeds          | seed=0,1,2
flops: 5                     | flops          |
eval_batch_size: 64          | eval_batch_size |
gradient: {rho: 0.1}         | gradient.rho   | gradient.rho is a parameter of
gradient: {name: sam, roh: 1} | gradient.roh  | did you mean rho?
topology: {p: 0.5}           | topology.p     | topology.graph.p is a parameter of erdos_renyi
backend: {actors: 2}         | backend.actors | is a parameter of processes
model: {n: 4}                | model.n        |
topology: small_world        | topology.graph | did you mean watts_strogatz?
topology: one-peer-ring      | topology.graph | did you mean one_peer_ring?
topology: random             | topology.graph |
algorithm: dpsgd             | algorithm      | did you mean consensus?
algorithm: dp_sgd            | algorithm      | belongs to another setting: gradient=dp_sgd
workers: 2                   | workers        | --workers the processes of a sweep
gradient: dpsgd              | gradient       | did you mean dp_sgd?
algorithm: fedavg            | algorithm      | FedAvg is algorithm=adapt_then_combine
optimizer: sam               | optimizer      | gradient=sam
dtype: bf16                  | dtype          | precision=bf16
model: net.py:Net            | model          | --model
model: resnet34              | model          |
"""
CALLS = """
dsgd.Run(nodes=4)                        | nodes      | did you mean n?
dsgd.Run(momentum=0.9)                   | momentum   | did you mean optimizer={'momentum': ...}?
dsgd.Run(algorithm='atc')                | algorithm  | did you mean adapt_then_combine?
dsgd.Run(flops=5)                        | flops      |
dsgd.Run().with_settings(topolgy='star') | topolgy    | did you mean topology?
dsgd.train(dsgd.Run(), bakend='ray')     | bakend     | did you mean backend?
dsgd.train(callbacks=[print])            | callbacks  | did you mean observers?
dsgd.train(train_loader=train)           | train_loader | task=(train, test)
dsgd.train(setting=1)                    | setting    |
dsgd.train(task='femnist')               | task       |
dsgd.train(net, train)                   | train()    | such as model=
dsgd.train('my.yaml')                    | train()    | dsgd.load_config
dsgd.sweep({'clients': [4, 8]}, 'a')     | clients    | did you mean n?
dsgd.sweep({'a': dsgd.Run()}, 'a', jobs=2) | sweep()    | did you mean workers?
dsgd.sweep(jobs=2, out='a')              | jobs       | did you mean workers?
dsgd.tune(lr=[1, 2], param='lr')         | param      | did you mean search?
dsgd.equivalence(repeats=2)              | repeats    | did you mean seeds?
dsgd.train(n=2, steps=1).plot(ylog=True) | ylog       | did you mean log?
dsgd.train(n=2, steps=1).plot('acc')     | acc        | did you mean test_accuracy?
dsgd.train(n=2, steps=1).plot(x='rounds') | rounds    | did you mean round?
dsgd.train(n=2, steps=1).accuracy        | accuracy   | result.history[-1]['test_accuracy_mean_model']
from dsgd import Trainer                 | Trainer    | dsgd.train(
topologies.ring(8)                       | ring       | Topology('ring', n)
"""


def cases(table):
    rows = [[cell.strip() for cell in line.split("|")] for line in table.strip().splitlines()]
    return pytest.mark.parametrize(("typed", "key", "remedy"), rows, ids=[row[0] for row in rows])


def assert_hint(message, key, remedy):
    assert key in message
    assert remedy in message
    if not remedy:
        assert not re.search(r" \((?!see dsgd)", message)


@pytest.fixture
def names():
    data = TensorDataset(torch.eye(4).repeat(40, 1), torch.arange(160) % 2)
    return {"dsgd": dsgd, "topologies": topologies, "net": torch.nn.Linear(4, 2), "train": data, "test": data}


@cases(COMMANDS)
def test_commands_and_options(dsgd_command, tmp_path, typed, key, remedy):
    status, out, err = dsgd_command(*typed.split())
    assert (status, out, len(err.splitlines()), list(tmp_path.iterdir())) == (2, "", 1, [])
    assert_hint(err, key, remedy)


@cases(SETTINGS)
def test_a_file_and_the_command_line_get_the_same_hint(dsgd_command, typed, key, remedy):
    Path("my.yaml").write_text(f"task: digits\n{typed}\n")
    for arguments in (["my.yaml"], ["task=digits", typed.replace(": ", "=", 1)]):
        status, _, err = dsgd_command("run", *arguments)
        assert (status, err.partition(": ")[0]) == (2, key)
        assert_hint(err, key, remedy)


@cases(CALLS)
def test_python(names, typed, key, remedy):
    with pytest.raises((TypeError, ValueError, AttributeError, ImportError)) as error:
        exec(typed, names)
    assert_hint(str(error.value), key, remedy)


def problems_with(*overrides):
    try:
        dsgd.load_config({"task": "digits"}, overrides)
    except dsgd.ConfigError as error:
        return error.problems
    return ()


def unknown_words(*overrides):
    problems = problems_with(*overrides)
    return [one for one in problems if isinstance(one, UnknownKey) or re.match("got '.*expected one of", one.reason)]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:steps")
def test_each_setting_of_the_glossary_exists_with_the_component_that_its_hint_names():
    for row in sections()["settings"]:
        if "=" not in row.ours:
            continue
        term = [term for term in row.terms.split() if "." not in term][-1]
        (problem,) = problems_with(f"{term}=1")
        assert row.ours.replace("{}", "1") in problem, row
        owner = re.search(rf"{row.name} is a parameter of (\w+)", problem)
        chosen = [f"{row.name.rpartition('.')[0]}.name={owner[1]}"] if owner else []
        needed = {"backend": ["backend=processes"], "algorithm.compressor": ["algorithm=choco"]}
        chosen += needed.get(row.name.rpartition(".")[0], [])
        assert not unknown_words(*chosen, row.ours.replace("{}", "1")), row


@pytest.mark.slow
def test_each_value_of_the_glossary_is_suggested_and_exists():
    for row in sections()["values"]:
        if row.ours:
            chosen = ["algorithm=choco"] if row.name == "algorithm.compressor" else []
            (problem,) = problems_with(*chosen, f"{row.name}={row.terms.split()[-1]}")
            assert f"{row.name}={problem.meant}" == row.ours
            assert not unknown_words(*chosen, row.ours), row
        elif example := re.search(r"[\w.]+=[\w.]*\w( [\w.]+=[\w.]*\w)*", row.note):
            assert not unknown_words(*example[0].split()), row


def test_each_command_and_option_of_the_glossary_exists(dsgd_command):
    for row in sections()["commands"]:
        assert dsgd_command(*row.ours.split(), "--help")[0] == 0, row
        assert f"did you mean {row.ours}?" in dsgd_command(row.terms.split()[0])[2]
    commands = [*GROUP.commands.values(), *GROUP.commands["topology"].commands.values()]
    options = {name for command in commands for option in command.params for name in option.opts}
    options |= {f"--{name}" for name in signature(dsgd.train).parameters}
    for row in (*sections()["options"], *sections()["settings"]):
        assert {*re.findall(r"(?<!\S)--?[a-z][-a-z]*", f"{row.ours} {row.note}")} <= options, row


def test_an_unknown_metric_is_not_suggested():
    with pytest.raises(dsgd.UserError, match="got 'eigengap'") as refused:
        dsgd.train(n=3, steps=1).measure("eigengap")
    assert "=eigengap" not in str(refused.value)


def test_the_help_shows_key_value_pairs_that_work(dsgd_command):
    status, out, _ = dsgd_command("run", "-h")
    settings = re.findall(r"^ +([\w.]+=\S+)  +\w", out, re.MULTILINE)
    assert (status, len(settings), "key=value" in out) == (0, 10, True)
    assert dsgd.load_config(None, settings).n == 16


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


@pytest.mark.slow
def test_the_python_of_the_glossary_runs(names, tmp_path):
    result = dsgd.train(n=2, steps=2, out=tmp_path / "run")
    names |= {"result": result, "run_folder": tmp_path / "run", "folder": tmp_path / "sweep", "net": "mlp"}
    for section in ("names", "result", "nodes", "results"):
        for row in sections()[section]:
            if "to_dataframe" not in row.ours or find_spec("pandas"):
                assert eval(re.sub(r"(steps\W+)100", r"\g<1>2", row.ours), names) is not None
        names["results"] = dsgd.load_runs(names["folder"])
