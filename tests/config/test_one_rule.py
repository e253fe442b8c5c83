"""Overrides give the run that `with_settings` gives, and stored jobs keep the meaning that their overrides had."""

from dataclasses import replace

import networkx as nx
import pytest
from torch import nn

import dsgd
from dsgd.config_parsing import load
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.storage.safe_yaml import read_text

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

SKEWED = {"name": "digits", "train_size": 300, "partition": {"name": "dirichlet", "alpha": 5.0}}
TUNED = {
    "task": SKEWED,
    "model": {"name": "mlp", "widths": [8]},
    "topology": {"graph": "ring", "n": 9, "weights": "lazy"},
    "learning_rate": {"name": "multistep", "lr": 0.5, "warmup": 3, "decay": 0.5},
    "optimizer": {"momentum": 0.9},
    "gradient": {"name": "sam", "rho": 0.3},
}
FILES = {
    "bare": {"task": "digits"},
    "tuned": TUNED,
    "stored": dsgd.Run(**TUNED).describe(),
    "short": {"task": "digits", "n": 9, "lr": 0.5, "topology": "random_matching", "epochs": 2, "optimizer": "adamw"},
    "wrapped": {"task": {"name": "label_noise", "source": {"name": "digits", "train_size": 200}}, "learning_rate": 0.3},
    "convex": {"task": "least_squares", "topology": {"graph": {"name": "erdos_renyi", "p": 0.9}, "n": 9}},
    "graph": dsgd.Run(topology=nx.path_graph(9), network={"name": "wan", "latency": "7 ms"}).describe(),
}
OVERRIDES = [
    "topology=torus",
    "topology=erdos_renyi",
    "topology=permuted",
    "topology={graph:\tstar}",
    "topology.weights=max_degree",
    "topology=star n=5",
    "n=12",
    "learning_rate=cosine",
    "learning_rate=multistep lr=0.2",
    "learning_rate=0.2",
    "learning_rate.warmup_epochs=0.5",
    "learning_rate=0.2 learning_rate.warmup=2",
    "task=xor",
    "task=digits",
    "task=validated",
    "task.partition=dirichlet",
    "task.partition.name=iid",
    "optimizer=sgd",
    "optimizer=lamb",
    "optimizer.name=adamw",
    "optimizer.weight_decay=0.1",
    "gradient=sam",
    "gradient=usam",
    "gradient.rho=0.2",
    "model=mlp",
    "model=linear",
    "network=wan",
    "steps=40",
]


def outcome(make):
    try:
        return make().describe()
    except ValueError:
        return "refused"


@pytest.fixture
def unchecked(monkeypatch):
    """Spare the checks of data and graph, which `with_settings` does not make either."""
    monkeypatch.setattr("dsgd.config_parsing.check_run", lambda run: None)


@pytest.mark.parametrize("name", FILES)
def test_overrides_give_the_run_of_with_settings(name, unchecked):
    run, accepted = dsgd.load_config(FILES[name]), 0
    for line in OVERRIDES:
        words = line.split(" ")
        settings = {key: read_text(text, key) for key, _, text in (word.partition("=") for word in words)}
        expected = outcome(lambda: run.with_settings(**settings))  # noqa: B023  # it is called at once
        assert outcome(lambda: dsgd.load_config(FILES[name], words)) == expected, line  # noqa: B023  # likewise
        accepted += expected != "refused"
    assert accepted >= len(OVERRIDES) - 5


def test_overrides_keep_the_values_of_the_file(unchecked):
    run = dsgd.load_config(TUNED, ["topology=star", "learning_rate=wsd", "task=xor", "optimizer=sgd", "gradient=sam"])
    assert (run.n, run.topology.topology.weights, run.lr, run.learning_rate.warmup) == (9, "lazy", 0.5, 3)
    assert (run.task.partition.alpha, run.optimizer.momentum, run.gradient.rho) == (5.0, 0.9, 0.3)


def test_overrides_complete_a_file_that_is_no_run_alone():
    file = {
        "task": {"partition": SKEWED["partition"]},
        "topology": {"graph": "hypercube", "n": 9},
        "learning_rate": {"name": "misspelt", "lr": 0.5, "power": 2},
        "gradient": {"rho": 0.3},
    }
    run = dsgd.load_config(file, ["task=digits", "topology=ring", "learning_rate=cosine", "gradient=sam"])
    assert (run.task.partition.alpha, run.n, run.lr, run.gradient.rho) == (5.0, 9, 0.5, 0.3)


def test_a_backend_keeps_its_parameters_unless_another_is_named():
    file = {"task": "digits", "backend": {"name": "processes", "actors": 2}}
    assert load(file, ["backend=processes"]).backend.actors == 2
    assert load(file, ["backend=local"]).backend == load({"task": "digits"}).backend


TORCH = {
    "optimizer": {"name": "torch", "kind": "SGD", "options": {"momentum": 0.9}},
    "learning_rate": {"name": "torch", "lr": 0.3, "kind": "StepLR", "options": {"step_size": 2}, "interval": "epoch"},
}
GROUPED = {"name": "grouped", "parameters": ["*bias"], "rest": TORCH["optimizer"]}


def changed_everywhere(file, words):
    """Return the run that overrides, `with_settings` and `replace` agree on."""
    settings = {key: read_text(text, key) for key, _, text in (word.partition("=") for word in words)}
    file = {"task": "digits", **file}
    run = dsgd.load_config(file, words)
    assert run == dsgd.load_config(file).with_settings(**settings) == replace(dsgd.load_config(file), **settings)
    return run


@pytest.mark.parametrize(
    ("words", "options"),
    [
        (["optimizer={name: torch, kind: RMSprop}"], {}),
        (["optimizer.kind=Adam", "optimizer.options.eps=0.1"], {"eps": 0.1}),
        (["optimizer.options={}"], {}),
        (["optimizer={name: torch, options: {}}"], {}),
        (["optimizer.kind=sgd"], {"momentum": 0.9}),
        (["optimizer.options.nesterov=true"], {"momentum": 0.9, "nesterov": True}),
    ],
)
def test_options_stay_unless_the_kind_changes_or_they_are_emptied(words, options, unchecked):
    assert changed_everywhere(TORCH, words).optimizer.options == options
    inside = [word.replace("optimizer", "optimizer.rest") for word in words]
    assert changed_everywhere({"optimizer": GROUPED}, inside).optimizer.rest.options == options


def test_another_kind_of_scheduler_keeps_the_rate_the_warmup_and_the_interval(unchecked):
    file = {"learning_rate": TORCH["learning_rate"] | {"warmup": 3}}
    run = changed_everywhere(file, ["learning_rate={name: torch, kind: ExponentialLR, options: {gamma: 0.9}}"])
    expected = file["learning_rate"] | {"kind": "ExponentialLR", "options": {"gamma": 0.9}}
    assert run.learning_rate == dsgd.Run(learning_rate=expected).learning_rate


@pytest.mark.parametrize("later", ["optimizer={kind: Adam}", "optimizer.options={}"])
def test_a_later_override_removes_the_options_of_an_earlier_one(later, unchecked):
    words = ["optimizer={name: torch, kind: SGD, options: {momentum: 0.9}}", later]
    assert dsgd.load_config({"task": "digits"}, words).optimizer.options == {}


def test_an_empty_mapping_clears_an_argument_of_a_users_model():
    def network(config):
        return nn.Sequential(nn.Flatten(), nn.Linear(64, 10, **config))

    run = dsgd.Run(model={"name": network, "config": {"bias": False}})
    assert run.with_settings(**{"model.config": {}}).model.arguments == {"config": {}}


@pytest.mark.parametrize(("old", "new"), [("step_time", "gradient_time"), ("gradient_time", "step_time")])
@pytest.mark.parametrize("name", ["lan", "custom"])
def test_one_computing_time_replaces_the_other(name, old, new, unchecked):
    network = {"name": name, "latency": "7 ms"}
    run = changed_everywhere({"network": network | {old: "3 ms"}}, [f"network.{new}=5ms"])
    assert run.network == dsgd.Run(network=network | {new: "5ms"}).network


def test_swept_values_keep_the_values_of_the_file():
    typed = TypedSettings(["topology=star,torus", "learning_rate=cosine,wsd"], "", TUNED, keeps_unnamed=True)
    runs = [typed.config(choice).run for choice in typed.sweep.choices()]
    assert [(run.n, run.lr) for run in runs] == [(9, 0.5)] * 4


def test_a_job_that_was_stored_with_replacing_overrides_keeps_its_runs():
    words = ["topology=torus", "optimizer=sgd", "task=digits", "gradient.name=usam", "model.widths=[4]", "model=linear"]
    typed = TypedSettings(words, "", TUNED)
    expected = dsgd.Run(
        model="linear", topology="torus", learning_rate=TUNED["learning_rate"], gradient={"name": "usam", "rho": 0.3}
    )
    assert typed(seed=1) == replace(expected, seed=1)


def test_the_commands_after_such_a_job_give_its_runs():
    typed = TypedSettings(["topology=star", "learning_rate=cosine", "task=digits"], "", TUNED)
    assert load(typed.content_for_commands(), typed.words).run == typed(seed=0)
    assert typed(seed=0).n == 16
