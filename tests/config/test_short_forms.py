"""`n` and `lr` mean in files and on the command line what they mean in Python."""

import csv
from pathlib import Path

import pytest

import dsgd
from dsgd.config_parsing import ConfigError, load, load_config, resolved

COSINE = {"name": "cosine", "warmup": 2}


@pytest.mark.parametrize(
    "settings",
    [
        {"n": 9, "lr": 0.3},
        {"n": 9, "topology": "grid", "lr": 0.3, "learning_rate": "cosine"},
        {"n": 8, "topology": {"schedule": "one_peer_exponential"}, "lr": 1, "learning_rate": COSINE},
        {"n": None, "lr": None, "learning_rate": 0.3},
    ],
)
def test_a_file_means_what_python_does(settings):
    assert load_config({"task": "digits", **settings}) == dsgd.Run(task="digits", **settings)


@pytest.mark.parametrize(
    ("file", "words", "meant"),
    [
        ({"learning_rate": COSINE | {"lr": 0.5}}, ["lr=0.3"], {"learning_rate": COSINE, "lr": 0.3}),
        ({"learning_rate": 0.5}, ["lr=0.3"], {"lr": 0.3}),
        ({"lr": 0.5}, ["lr=0.3"], {"lr": 0.3}),
        ({"lr": 0.5}, ["learning_rate=0.3"], {"lr": 0.3}),
        ({"lr": 0.5, "n": 4}, ["learning_rate.lr=0.3", "topology.n=8"], {"lr": 0.3, "n": 8}),
        ({"lr": 0.5, "n": 9}, ["topology=grid"], {"lr": 0.5, "n": 9, "topology": "grid"}),
        ({"topology": {"graph": "grid", "n": 4}}, ["n=9"], {"n": 9, "topology": "grid"}),
        ({}, ["lr=0.3", "learning_rate=cosine"], {"lr": 0.3, "learning_rate": "cosine"}),
    ],
)
def test_an_override_replaces_the_files_value_in_either_spelling(file, words, meant):
    assert load_config({"task": "digits", **file}, words) == dsgd.Run(task="digits", **meant)


@pytest.mark.parametrize(
    ("file", "words", "said"),
    [
        ({"n": 4, "topology": {"n": 8}}, [], "n: got 4 beside topology.n=8; expected one of them"),
        ({"lr": 0.2, "learning_rate": 0.3}, [], "lr: got 0.2 beside learning_rate=0.3; expected one of them"),
        ({}, ["learning_rate.lr=0.3", "lr=0.2"], "lr: got 0.2 beside learning_rate.lr=0.3; expected one of them"),
        ({}, ["lr=fast"], "learning_rate.lr: got 'fast'"),
        ({"topology": [1]}, ["n=4"], "topology.graph: got"),
    ],
)
def test_a_conflict_names_both_keys(file, words, said):
    with pytest.raises(ConfigError) as caught:
        load_config({"task": "digits", **file}, words)
    (problem,) = caught.value.problems
    assert problem.startswith(said)


def test_a_folder_records_the_long_forms():
    short, long = (load({"task": "digits"}, words) for words in (["n=4", "lr=1"], ["topology.n=4", "learning_rate=1"]))
    assert resolved(short) == resolved(long)
    assert not {"n", "lr"} & resolved(short).keys()


@pytest.mark.slow
def test_a_sweep_keeps_its_rate_apart_from_the_last_one(dsgd_command):
    words = "task=digits", "n=2", "steps=2", "metrics=consensus", "learning_rate=cosine", "lr=0.2,0.4"
    assert dsgd_command("run", *words, "--workers", "1", "--out", "rates")[0] == 0
    rows = list(csv.DictReader(Path("rates/runs.csv").read_text().splitlines()))
    assert [float(row["lr"]) for row in rows] == [0.2, 0.4]
    assert all(float(row["last_lr"]) < float(row["lr"]) for row in rows)
