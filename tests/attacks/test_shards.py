"""Attackers that forge their messages take no data from the honest nodes."""

import json
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.utils.data import TensorDataset

import dsgd
from dsgd.checks.fit import check

ATTACKERS, HONEST = [1, 4], [0, 2, 3, 5, 6]
SIGN_FLIP = {"name": "sign_flip", "attackers": ATTACKERS}
PARTITIONS = ["shards", "dirichlet", "balanced_dirichlet", "grouped_dirichlet", "by_label"]


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run_with(partition, **settings):
    task = {"name": "digits", "partition": partition}
    return dsgd.Run(
        **{"task": task, "model": "linear", "topology": "complete", "n": 7, "batch_size": 4, "seed": 3} | settings
    )


def shards_of(run):
    return [shard.tolist() for shard in check(run)[1].shards]


@dataclass(frozen=True)
class Zeros:
    attackers: tuple[int, ...] = (*ATTACKERS,)

    def forge(self, view):
        return 0 * view.mean


@pytest.mark.parametrize("attack", [SIGN_FLIP, Zeros()])
@pytest.mark.parametrize("partition", PARTITIONS)
def test_the_honest_nodes_have_the_shards_of_a_run_without_the_attackers(partition, attack):
    shards, alone = shards_of(run_with(partition, attack=attack)), shards_of(run_with(partition, n=5))
    assert [shards[node] for node in HONEST] == alone
    assert [shards[node] for node in ATTACKERS] == alone[:2]


@pytest.mark.parametrize("attack", [SIGN_FLIP | {"name": "flipped_labels"}, SIGN_FLIP | {"own_shards": True}])
def test_attackers_that_poison_data_or_ask_for_shards_have_their_own(attack):
    assert shards_of(run_with("dirichlet", attack=attack)) == shards_of(run_with("dirichlet"))


def write_sites(sites):
    rows = [f"s{row % sites},{row * 7 % 11},{row % 2}" for row in range(140)]
    Path("sites.csv").write_text("\n".join(["site,a,label", *rows]))
    return {"name": "table", "file": "sites.csv"}


@pytest.mark.parametrize("kind", ["clients", "index_lists", "by_column"])
def test_data_that_the_user_has_assigned_stay_with_their_nodes(kind):
    Path("lists.json").write_text(json.dumps(np.arange(70).reshape(7, 10).tolist()))
    clients = [TensorDataset(torch.eye(6) + client, torch.arange(6) % 2) for client in range(7)]
    task = {
        "clients": (clients, clients[0]),
        "index_lists": {"name": "digits", "partition": {"name": "index_lists", "file": "lists.json"}},
        "by_column": write_sites(7) | {"partition": {"name": "by_column", "by": "site"}},
    }[kind]
    assert shards_of(run_with(None, task=task, attack=SIGN_FLIP)) == shards_of(run_with(None, task=task))


def test_values_of_a_column_that_dsgd_deals_out_go_to_the_honest_nodes():
    task = write_sites(20) | {"partition": {"name": "by_column", "by": "site"}}
    shards = shards_of(run_with(None, task=task, attack=SIGN_FLIP))
    assert sorted(row for node in HONEST for row in shards[node]) == [*range(112)]


@pytest.mark.parametrize("length", [{"epochs": 2}, {"rounds": 2, "local_epochs": 1}])
def test_an_epoch_is_a_pass_of_the_honest_nodes(length):
    assert run_with("shards", attack=SIGN_FLIP, **length).steps == run_with("shards", n=5, **length).steps == 144


def test_weights_by_shard_size_follow_the_honest_nodes_shards():
    topology = {"graph": "complete", "weights": "shard_size"}
    result = dsgd.train(run_with("dirichlet", attack=SIGN_FLIP, topology=topology, steps=1))
    sizes = np.array([*map(len, result.nodes.indices)])
    assert sizes[HONEST].sum() == 1437
    np.testing.assert_allclose(result.run.topology(0).toarray()[0], sizes / sizes.sum())


def test_a_private_run_does_not_count_the_attackers_copies_as_second_uses():
    settings = {"gradient": "dp_sgd", "algorithm": "adapt_then_combine", "steps": 2}
    assert len(shards_of(run_with("shards", attack=SIGN_FLIP, **settings))[0]) == 1437 // 5
