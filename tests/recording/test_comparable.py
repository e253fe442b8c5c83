"""Readers skip the upgrade of stored configurations only where it would change nothing."""

import json
from dataclasses import replace

import networkx as nx
import pytest

import dsgd
from dsgd.recording.stored import opening
from dsgd.recording.stored.comparable import comparable_records
from dsgd.recording.stored.opening import upgraded_records
from dsgd.storage.run_record import read_record

pytestmark = pytest.mark.slow

SETTINGS = {
    "plain": {},
    "sam": {"gradient": "sam", "topology": "complete", "metrics": ["accuracy"], "network": "lan"},
    "word": {"algorithm": "choco"},
    "compressor": {"algorithm": {"name": "choco", "compressor": "sign"}},
    "graph": {"topology": nx.cycle_graph(4)},
    "weighted graph": {"topology": {"graph": nx.cycle_graph(4), "weights": "uniform"}},
}


@pytest.fixture(scope="module")
def records(tmp_path_factory):
    root = tmp_path_factory.mktemp("comparable")
    for name, settings in SETTINGS.items():
        dsgd.train(**{"model": "linear", "n": 4, "steps": 1, "metrics": []} | settings, out=root / name)
    return {name: read_record(root / name) for name in SETTINGS}


@pytest.fixture
def upgrades(monkeypatch):
    calls = []
    monkeypatch.setattr(opening, "upgraded_records", lambda records: calls.append(1) or upgraded_records(records))
    return calls


@pytest.mark.parametrize(
    ("names", "count"),
    [(("plain", "sam", "word", "graph"), 0), (("word", "compressor"), 1), (("graph", "weighted graph"), 1)],
)
def test_runs_of_this_release_are_upgraded_only_for_their_spelling(records, upgrades, names, count):
    some = [records[name] for name in names]
    assert comparable_records(some) == upgraded_records(some)
    assert len(upgrades) == count


@pytest.mark.parametrize("age", ["version", "setting", "parameter"])
def test_an_older_run_is_upgraded(records, upgrades, tmp_path, age):
    old = replace(records["plain"], path=tmp_path)
    if age == "version":
        old = replace(old, environment={"versions": {"dsgd": "0.4.0"}})
    elif age == "setting":
        old = replace(old, config={name: value for name, value in old.config.items() if name != "evaluation"})
    else:
        old = replace(old, config=old.config | {"optimizer": {"name": "sgd"}})
    comparable_records([records["plain"], old])
    assert upgrades


def test_built_in_models_with_a_recorded_identity_need_no_upgrade(records, upgrades, tmp_path):
    (tmp_path / "identity.json").write_text(json.dumps({"node_names": [*"abcd"], "fits_outputs": False}))
    some = [replace(records[name], path=tmp_path) for name in ("plain", "sam")]
    assert comparable_records(some) == upgraded_records(some)
    assert not upgrades
