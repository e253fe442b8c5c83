"""A run is described by names, numbers, mappings and graphs as well as by objects."""

import re
from dataclasses import replace

import networkx as nx
import numpy as np
import pytest
import torch
from scipy.sparse import csr_array
from torch.utils.data import TensorDataset

import dsgd
from dsgd.data import Digits, Dirichlet
from dsgd.errors import ConfigError, KnobError
from dsgd.gradients import Sam
from dsgd.metrics import Accuracy, Consensus
from dsgd.models import Mlp
from dsgd.training import Constant, Cosine, Run, Sgd, Task
from topologies import Dense, Static, Topology

RING = Static(Topology("ring", 8))


@pytest.mark.parametrize(
    ("named", "objects"),
    [
        ({"topology": "ring", "n": 8}, {"topology": RING}),
        ({"topology": Topology("ring", 8)}, {"topology": RING}),
        ({"topology": {"graph": "ring", "n": 8}}, {"topology": RING}),
        ({"n": 8}, {"topology": RING}),
        ({"lr": 0.3}, {"learning_rate": Constant(0.3)}),
        ({"learning_rate": 0.3}, {"learning_rate": Constant(0.3)}),
        ({"learning_rate": "cosine", "lr": 0.3}, {"learning_rate": Cosine(0.3)}),
        ({"optimizer": {"name": "sgd", "momentum": 0.9}}, {"optimizer": Sgd(momentum=0.9)}),
        ({"gradient": "sam", "model": {"widths": [4]}}, {"gradient": Sam(), "model": Mlp((4,))}),
        ({"metrics": ["accuracy", Consensus()]}, {"metrics": (Accuracy(), Consensus())}),
        ({"metrics": []}, {"metrics": ()}),
        ({"metrics": Accuracy()}, {"metrics": (Accuracy(),)}),
        ({"task": Digits(train_size=64)}, {"task": Task(Digits(train_size=64))}),
        ({"task": {"name": "digits", "partition": {"name": "dirichlet"}}}, {"task": Task(partition=Dirichlet())}),
    ],
    ids=str,
)
def test_names_and_numbers_are_the_objects_that_they_name(named, objects):
    assert Run(**named) == Run(**objects)


def test_a_run_is_changed_as_before():
    assert replace(Run(topology="ring", n=8), steps=3) == Run(topology=RING, steps=3)
    assert replace(Run(), learning_rate=0.3) == Run(lr=0.3)
    assert Run(Task(), Mlp((4,))).model == Mlp((4,))


@pytest.mark.parametrize("given", [nx.cycle_graph(5), Static(Topology("ring", 5)).topology.matrix().toarray()])
def test_a_graph_or_a_matrix_is_a_topology(given):
    run = Run(topology=given, steps=3)
    ring = Static(Topology("ring", 5))
    np.testing.assert_allclose(run.topology(0).toarray(), ring(0).toarray(), atol=1e-15)
    assert dsgd.load_config(run.describe()) == run
    assert run == Run(topology=csr_array(given) if isinstance(given, np.ndarray) else given, steps=3)


def test_nodes_of_a_graph_are_numbered_by_their_names():
    graph = nx.Graph([("b", "a"), ("b", "c")])
    assert np.flatnonzero(Run(topology=graph).topology(0).toarray()[1]).tolist() == [0, 1, 2]


@pytest.mark.parametrize(
    ("fields", "knob"),
    [
        ({"topology": RING, "n": 9}, "n"),
        ({"topology": {"n": 4}, "n": 8}, "n"),
        ({"learning_rate": Cosine(), "lr": 0.1}, "lr"),
        ({"topology": np.eye(3)}, "topology"),
        ({"topology": nx.Graph([(0, 1), (2, 3)])}, "topology"),
        ({"model": Digits()}, "model"),
        ({"metrics": Accuracy}, "metrics"),
    ],
    ids=range(7),
)
def test_what_contradicts_or_does_not_fit_is_named(fields, knob):
    with pytest.raises(KnobError) as caught:
        Run(**fields)
    assert caught.value.knob == knob


def test_data_are_converted_or_refused_with_their_forms():
    assert Run(task=Digits().load()).task.data.load().sha256 == Digits().load().sha256
    with pytest.raises(ValueError, match=r"^task: got 2 examples, .*expected \(train, test\)"):
        Run(task=TensorDataset(torch.zeros(2, 3), torch.zeros(2)))


def test_all_wrong_names_are_told_at_once():
    with pytest.raises(ConfigError) as caught:
        Run(topology="rign", optimizer="sdg", steps=3)
    assert [problem.partition(":")[0] for problem in caught.value.problems] == ["topology.graph", "optimizer"]
    with pytest.raises(TypeError, match=r"got an unexpected argument 'step' \(did you mean steps\?"):
        Run(step=3)


class Doubling:
    n, period = 4, 1

    def __call__(self, step):
        return Dense(2 * np.eye(4))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"topology": Doubling()}, "topology: got a mixing matrix whose row 0 sums to 2"),
        ({"task": {"name": "long_tail", "source": "digits"}}, "task.largest: got 500"),
    ],
)
def test_a_program_is_told_the_key_before_it_trains(settings, message):
    with pytest.raises(ValueError, match=f"^{re.escape(message)}"):
        dsgd.train(**settings)


def test_a_mapping_is_a_configuration():
    assert dsgd.load_config({"task": "digits", "topology": {"graph": "ring", "n": 8}}) == Run(topology=RING)
    assert dsgd.load_config(overrides=["task=digits", "steps=3"]) == Run(steps=3)


@pytest.mark.parametrize("partition", ["dirichlet", {"name": "dirichlet"}])
def test_a_task_takes_a_partitions_name_beside_a_dataset_object(partition):
    assert dsgd.Run(task=dsgd.Task(dsgd.data.Digits(), partition)).task.partition == dsgd.data.Dirichlet()


@pytest.mark.parametrize("partition", [lambda y, n, seed: (), [[0, 1], [2, 3]]], ids=["function", "lists"])
def test_a_partition_without_shards_is_refused_when_the_run_is_made(partition):
    with pytest.raises(ValueError, match=r"^task\.partition: got an object of type .*, which has shards"):
        dsgd.Run(task=dsgd.Task(dsgd.data.Digits(), partition))
