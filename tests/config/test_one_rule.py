"""Overrides give the run that `with_settings` gives, and stored jobs keep the meaning that their overrides had."""

from dataclasses import replace

import networkx as nx
import pytest

import dsgd
from dsgd.config import load
from dsgd.config.typed_settings import TypedSettings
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
    monkeypatch.setattr("dsgd.config.check_run", lambda run: None)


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
