"""The line of a report names data, model, graph, n and steps of all runs, and no folder of the machine."""

from dataclasses import dataclass

import networkx as nx
import pytest
import torch

from dsgd import Run
from dsgd.data import Digits, Dirichlet, LabelNoise, NoData, Table, from_torch, per_replica
from dsgd.models import Mlp, Quadratic
from dsgd.sweeps.results.setting import setting_line
from dsgd.training import Task
from topologies import OnePeerExponential, Periodic, PostLocal, RandomMatching, Static, Topology

RING = Static(Topology("ring", 4))


def test_every_value_in_which_runs_differ_is_named_once_and_seeds_are_not():
    noisy = Task(LabelNoise(Digits(split=3), 0.2, draw=3), Dirichlet(0.1))
    runs = [Run(n=8, steps=5000, seed=seed, task=Digits(split=seed)) for seed in range(3)]
    runs += [Run(noisy, Mlp(activation="relu"), "star", n=4), Run(topology="complete", n=1)]
    assert setting_line(runs) == (
        "Data: digits, in some runs with label_noise (share 0.2), shared by all replicas or split by dirichlet "
        "(alpha 0.1). Model: mlp (activation tanh or relu). Graph: ring or star. n: 1, 4 or 8. Steps: 1,000 or 5,000."
    )


def test_many_numbers_are_a_range_and_no_runs_have_no_line():
    runs = [Run(NoData(), Quadratic(), n=1, steps=steps, batch_size="full") for steps in range(10, 0, -1)]
    assert setting_line(runs) == "Data: none. Model: quadratic. Graph: none. n: 1. Steps: 10 values from 1 to 10."
    assert setting_line([]) == ""


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"topology": nx.petersen_graph()}, "own graph (edges 15). n: 10"),
        ({"topology": Topology("ring", 4, "lazy")}, "ring (weights lazy). n: 4"),
        ({"topology": OnePeerExponential(8)}, "one_peer_exponential. n: 8"),
        ({"topology": RandomMatching(RING.topology, seed=3)}, "random_matching on ring. n: 4"),
        ({"topology": Periodic(RING, 2), "local_steps": 3}, "ring (gossip every 6). n: 4"),
        ({"topology": RING, "local_steps": 11, "steps": 10}, "no gossip. n: 4"),
        ({"topology": PostLocal(RING, 4, 100)}, "ring with less gossip later (from step 100; only every 4). n: 4"),
    ],
)
def test_graphs_and_schedules(settings, words):
    assert f" Graph: {words}. " in setting_line([Run(**settings)])


def test_a_parameter_of_many_graphs_is_named_once():
    runs = [Run(topology=graph, local_steps=every) for graph in ("ring", "star", "grid") for every in (1, 4)]
    assert " Graph: ring, star or grid; gossip every 1 or 4. " in setting_line(runs)


def test_files_are_named_without_their_folders(tmp_path):
    (tmp_path / "net.edgelist").write_text("0 1\n1 2\n")
    run = Run(Table(str(tmp_path / "wine.csv"), owner="site"), topology=Topology.from_file(tmp_path / "net.edgelist"))
    assert setting_line([run]) == (
        "Data: the table wine.csv, split by the column site. Model: mlp. Graph: net.edgelist. n: 3. Steps: 1,000."
    )


def test_own_modules_and_data():
    class Net(torch.nn.Linear):
        pass

    data = torch.utils.data.TensorDataset(torch.linspace(-1, 1, 24).reshape(8, 3), torch.arange(8) % 2)
    assert setting_line([Run(from_torch(data, data), Net(3, 2))]).startswith(
        "Data: own data (TensorDataset, 8 examples), shared by all replicas. Model: own module Net. "
    )
    assert setting_line([Run(per_replica([data, data], data), lambda: Net(3, 2), n=2)]).startswith(
        "Data: own data (2 replicas, 16 examples), each replica with its own. Model: own module. "
    )


def test_links_attacks_and_rules_are_named_if_any_run_has_some():
    runs = [Run(), Run(attack="sign_flip", aggregation="krum"), Run(attack={"name": "sign_flip", "attackers": [0, 5]})]
    assert setting_line(runs).endswith(
        "Steps: 1,000. Attack: none or sign_flip (attackers 1 or [0, 5]; scale 1). "
        "Aggregation: weighted_mean or krum (attackers 1)."
    )
    failing = Run(links=["lossy", {"name": "on_off", "on": 6, "off": 2}])
    assert setting_line([Run(), failing]).endswith("Links: reliable or lossy (probability 0.1) + on_off (on 6; off 2).")


def test_the_clients_of_a_custom_task_are_not_called_shared():
    client = torch.utils.data.TensorDataset(torch.eye(2), torch.arange(2))

    @dataclass(frozen=True)
    class Clients:
        def load(self):
            return per_replica([client, client], client).load()

    assert "each replica with its own" in setting_line([Run(task=Task(Clients()), n=2, batch_size=1)])
