"""Row-stochastic weights, from a rule, a matrix or the shards' sizes, against plain NumPy and PyTorch."""

import pickle
import warnings
from copy import deepcopy
from dataclasses import replace

import networkx as nx
import numpy as np
import pytest
import torch
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector

import dsgd
from dsgd import Run
from dsgd.checks.fit import check, check_mixing
from dsgd.cli.entry import main
from dsgd.data import Digits
from dsgd.errors import UserError
from dsgd.parallel.gossip import _run
from dsgd.training.batched_runs import BatchedRuns, packs, simulate_batch
from tests.helpers.worlds import fault_warning, forget_corrections
from topologies import WEIGHTS, Explicit, Permuted, Topology, facts, stationary_consensus

pytestmark = pytest.mark.filterwarnings("error:.*only row-stochastic")

PATH = np.array([[1, 1, 0], [1, 1, 1], [0, 1, 1]])
SIZES = [3, 8, 5]
STEPS, LR = 4, 0.3


def by_rows(pattern):
    return pattern / pattern.sum(axis=1, keepdims=True)


def clients():
    stream = torch.Generator().manual_seed(0)
    return [(torch.randn(m, 4, generator=stream).double(), torch.arange(m) % 3) for m in SIZES]


def pooled():
    return tuple(map(torch.cat, zip(*clients(), strict=True)))


def module():
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return torch.nn.Linear(4, 3).double()


def small(graph, weights="shard_size", names=None, **settings):
    shards = [torch.utils.data.TensorDataset(*client) for client in clients()]
    train = dict(zip(names, shards, strict=True)) if names else shards
    settings = {"algorithm": "adapt_then_combine", "batch_size": "full", "dtype": "float64"} | settings
    topology = {"graph": graph, "n": 3, "weights": weights}
    return Run(task=(train, pooled()), model=module(), topology=topology, steps=STEPS, lr=LR, **settings)


def skewed(**settings):
    topology = {"graph": "path", "n": 3, "weights": "shard_size"}
    task = {"name": "digits", "partition": "dirichlet"}
    return Run(task=task, topology=topology, model="linear", steps=STEPS, dtype="float64", **settings)


def stepped(w, x, y):
    w = w.detach().requires_grad_()
    (gradient,) = torch.autograd.grad(cross_entropy(x @ w[:12].view(3, 4).T + w[12:], y), w)
    return (w - LR * gradient).detach()


def replicas(result):
    return np.hstack([np.asarray(result.params[name]).reshape(3, -1) for name in ("weight", "bias")])


@pytest.mark.slow
@pytest.mark.parametrize("all_reduce", [False, True])
def test_size_weights_on_the_complete_graph_are_gradient_descent_on_the_pooled_data(all_reduce):
    w = parameters_to_vector(module().parameters())
    for _ in range(STEPS):
        w = stepped(w, *pooled())
    found = replicas(dsgd.train(small("complete", all_reduce=all_reduce)))
    np.testing.assert_allclose(found, w.expand(3, -1), rtol=0, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "backend"),
    [
        ({"weights": "uniform"}, "local"),
        ({"local_steps": 2}, "local"),
        ({"links": {"name": "lossy", "probability": 0.4}}, "local"),
        pytest.param({}, {"name": "processes", "actors": 2}, marks=pytest.mark.thorough),
    ],
)
def test_training_equals_a_plain_loop(settings, backend):
    run = small("path", **settings)
    result = dsgd.train(run, backend=backend)
    w = parameters_to_vector(module().parameters()).expand(3, -1)
    for step in range(STEPS):
        w = torch.stack([stepped(own, *client) for own, client in zip(w, clients(), strict=True)])
        W = by_rows(PATH if "weights" in settings else PATH * SIZES)
        if "links" in settings:
            W *= result.mixing_matrix(step) != 0
            W += np.diag(1 - W.sum(axis=1))
        if (step + 1) % run.local_steps == 0:
            w = torch.from_numpy(W) @ w
    np.testing.assert_allclose(replicas(result), w, rtol=0, atol=1e-12)


def test_sizes_follow_named_clients_to_their_nodes():
    run = small(nx.path_graph("abc"), names="cab")
    np.testing.assert_allclose(run.topology(0).toarray(), by_rows(PATH * [8, 5, 3]))


def test_a_derived_run_has_the_weights_of_its_own_shards():
    run = skewed()
    first = run.topology(0).toarray()
    periodic = run.with_settings(seed=3, **{"topology.schedule": {"name": "periodic", "every": 2}})
    others = [replace(run, seed=1), run.with_settings(**{"task.partition.alpha": 5}), periodic]
    for other in [*others, pickle.loads(pickle.dumps(others[0])), deepcopy(periodic)]:
        sizes = [len(shard) for shard in check(other)[1].shards]
        np.testing.assert_allclose(other.schedule(1).toarray(), by_rows(PATH * sizes))
        assert not np.allclose(other.schedule(1).toarray(), first)
    assert (run.topology(0).toarray() == first).all()


def test_making_and_describing_a_run_loads_no_data(monkeypatch):
    monkeypatch.setattr(Digits, "load", lambda self: pytest.fail("the data were loaded"))
    run = skewed().with_settings(seed=1)
    assert run.describe()["topology"]["weights"] == "shard_size"
    assert "shard_size" in str(run)
    assert {pickle.loads(pickle.dumps(run))} == {skewed(seed=1)}


@pytest.mark.thorough
def test_a_folder_knows_its_weights_without_the_data(tmp_path):
    trained = dsgd.train(small("complete", all_reduce=True, network="wan"), out=tmp_path / "run")
    np.testing.assert_allclose(dsgd.load(tmp_path / "run").mixing_matrix(), by_rows(np.ones((3, 3)) * SIZES))
    assert dsgd.clock(tmp_path / "run").at(STEPS) == trained.history[-1]["simulated_seconds"]
    main(["report", str(tmp_path / "run")])
    assert "rows only" in (tmp_path / "run" / "report.html").read_text()


@pytest.mark.thorough
def test_each_seed_of_a_sweep_has_its_own_weights():
    runs = [skewed(seed=seed) for seed in (0, 1)]
    assert packs(runs) == [[0, 1]]
    for run, result in zip(runs, simulate_batch(BatchedRuns(runs, torch.device("cpu")), [(), ()]), strict=True):
        for name, alone in dsgd.train(replace(run, plain=True)).params.items():
            np.testing.assert_allclose(result.params[name], alone, rtol=0, atol=1e-12)


NEED_MORE = "gradient_tracking momentum_tracking extra exact_diffusion choco push_sum ad_psgd relay_sgd sparse_loco"


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        *(({"algorithm": name}, "algorithm: .*columns do not sum to 1.*weights=auto") for name in NEED_MORE.split()),
        ({"gradient": "spectral_sam"}, "not symmetric"),
        ({"gradient": "average_direction_sam"}, "only the rows sum to 1"),
        ({"gradient": {"name": "decor", "noise_std": 1, "edge_noise_std": 1}}, "edge noise cancels only"),
        ({"topology.schedule": "permuted"}, "topology.weights: got shard_size"),
        ({"topology.schedule": "random_matching"}, "topology.weights: got shard_size"),
        ({"all_reduce": True, "links": "participation"}, "would not average the present nodes"),
        ({"n": 2000, "task.partition": "shards"}, "^task.partition"),
    ],
)
def test_what_needs_more_is_refused(settings, said):
    with pytest.raises(UserError, match=said):
        check(skewed().with_settings(**settings))


@pytest.mark.parametrize("source", ["array", "file", "rule"])
def test_a_rounded_matrix_gets_exact_rows_and_one_warning(source, tmp_path, monkeypatch):
    W = by_rows(PATH)
    np.savetxt(tmp_path / "w.csv", W, fmt="%.4f", delimiter=",")
    monkeypatch.setitem(WEIGHTS, "shard_size", lambda graph: W)  # a plug-in may take that name
    weights = str(tmp_path / "w.csv") if source == "file" else "shard_size"
    run = Run(topology=W.astype(np.float32) if source == "array" else Topology("path", 3, weights))
    np.testing.assert_allclose(run.topology(0).toarray(), W, rtol=0, atol=1e-15)
    with pytest.warns(UserWarning, match="count unequally.* column 1, which sums to 1.333") as said:
        check_mixing(run)
    assert len(said) == 1


def test_a_typo_in_a_doubly_stochastic_matrix_is_pointed_out():
    W = Topology("ring", 4, "lazy").matrix().toarray()
    with warnings.catch_warnings(action="error"):
        check_mixing(Run(topology=W))
    W[2, 1] += 0.1
    with pytest.raises(UserError, match=r"row 2 sums to 1\.1"):
        Explicit.of(W)
    W[2, 2] -= 0.1
    with pytest.warns(UserWarning, match="if it should be doubly stochastic, correct column [12]"):
        check_mixing(Run(topology=W))


def test_a_script_with_its_own_data_cannot_use_size_weights():
    with pytest.raises(UserError, match="only the script knows its data"):
        _run({"graph": "ring", "weights": "shard_size"}, 4)


@pytest.mark.slow
@pytest.mark.filterwarnings("error:topology.weights")
@pytest.mark.parametrize("kept", [0.9, 0])
def test_the_complete_graph_calls_a_custom_rule(monkeypatch, tmp_path, kept):
    monkeypatch.setitem(WEIGHTS, "custom", lambda graph: kept * np.eye(4) + (1 - kept) / 4)
    run = Run(task=Digits(train_size=64), model="linear", topology=Topology("complete", 4, "custom"), steps=3)
    result = dsgd.train(run, out=tmp_path)
    np.testing.assert_allclose(result.mixing_matrix(0), kept * np.eye(4) + (1 - kept) / 4)
    on_edges = dsgd.train(run.with_settings(topology=Topology(nx.complete_graph(4), 4, "custom")))
    torch.testing.assert_close(result.model(0).state_dict(), on_edges.model(0).state_dict())

    assert not fault_warning(tmp_path, run)
    forget_corrections(tmp_path, "complete calls a custom rule", release="0.7.0")
    assert ("ignored the custom weight rule" in fault_warning(tmp_path, run)) == bool(kept)


def test_facts_that_need_both_sums_are_left_out():
    found = facts(path := Topology("path", 3, "uniform"))
    assert (found["sums"], found["slem"]) == ("rows", pytest.approx(0.5))
    assert {found["effective_neighbours"], *found["stationary_consensus"].values()} == {None}
    powers = [np.linalg.matrix_power(by_rows(PATH), age) for age in range(60)]  # each carries one step's noise
    assert stationary_consensus(path.matrix()) == pytest.approx(np.var(powers, axis=1).sum(), abs=1e-12)
    centre = np.eye(3) - 1 / 3
    assert Permuted(path).spread_kept() == pytest.approx(np.sum((centre @ by_rows(PATH) @ centre) ** 2) / 2)


@pytest.mark.parametrize("settings", [{"algorithm": "centralized"}, {"aggregation": "median"}])
def test_unused_shard_sizes_get_a_warning(settings):
    with pytest.warns(UserWarning, match="shard_size has no effect"):
        check_mixing(skewed(**settings).with_settings(topology="complete"))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:twins")
def test_the_answer_of_the_equivalence_names_the_other_loss():
    found = dsgd.equivalence(skewed(), seeds=1, points=1, examples=8, lr_factors=[])
    assert "weighs the nodes' losses unequally" in " ".join(str(found).split())
