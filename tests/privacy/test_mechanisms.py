"""The laws of clipping, sampling and noise, read from the steps of runs."""

import networkx as nx
import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, default_collate

import dsgd
from dsgd.checks.fit import check
from dsgd.data import Dirichlet, IndexLists, Shards, from_torch
from dsgd.ensemble.per_example import clipped_sum
from dsgd.gossip import Local
from dsgd.gradients import Decor, DpSgd
from dsgd.training.simulation import Simulation
from tests.helpers.privacy import examples, gradients, private_run, task_of, trajectory
from tests.training.test_token_weights import Language, texts

WIDE = {"name": "mlp", "widths": [2000]}  # each parameter is a sample of the noise
NO_SIGNAL = 1e-9


@pytest.mark.slow
@pytest.mark.parametrize("method", [DpSgd(1e9, 0.0), Decor(1e9, 0.0)])
def test_without_noise_clipping_and_sampling_it_is_plain_training(method):
    settings = {"batch_size": "full", "task": task_of(partition=Dirichlet(1.0, 3))}
    private, plain = (trajectory(private_run(one, **settings)) for one in (method, "plain"))
    torch.testing.assert_close(private, plain, atol=1e-12, rtol=0)


@pytest.mark.parametrize("weight", [None, torch.tensor([1.0, 30.0, 0.1])])
def test_one_more_example_moves_the_sum_by_the_clipping_norm(weight, tmp_path):
    """The other replica's shard is larger, so the first one's batch is padded."""

    def total(own):
        (file := tmp_path / f"{len(own)}.json").write_text(str([[*range(12, 12 + len(own))], [*range(12)]]))
        task = dsgd.Task(from_torch(examples(12) + own, examples(6)), IndexLists(str(file)))
        loss = torch.nn.CrossEntropyLoss(weight, reduction="none")
        return len(own) * gradients(DpSgd(0.5, 0.0), task=task, n=2, batch_size="full", steps=1, loss=loss)[0, 0]

    outlier = np.full(5, 1e3, np.float32), np.int64(1)
    assert 0.4999 < (total([*examples(7), outlier]) - total(examples(7))).norm() <= 0.5


@pytest.mark.parametrize("width", [4, pytest.param(2500, marks=pytest.mark.slow)])
def test_decor_clips_to_the_norm_in_float32(width):
    settings = {"model": {"name": "mlp", "widths": [width] * 2}, "dtype": "float32", "n": 1, "steps": 1}
    assert gradients(Decor(0.1, 0.0), **settings).double().norm() == pytest.approx(0.1, rel=1e-5)


def test_a_collator_cannot_mix_the_examples_of_a_poisson_batch():
    def centre(items):
        x, y = default_collate(items)
        return x - 0.5 * x.mean(dim=0), y

    def total(own):
        data = from_torch(DataLoader(own, batch_size=4, collate_fn=centre), examples(6), lazy=True)
        return len(own) * gradients(DpSgd(0.5, 0.0), task=dsgd.Task(data), n=1, batch_size="full", steps=1)

    outlier = np.full(5, 1e3, np.float32), np.int64(1)
    assert 0.4999 < (total([*examples(20), outlier]) - total(examples(20))).norm() <= 0.5


def test_infinite_padding_has_no_effect():
    simulation = Simulation(private_run(DpSgd()), Local(4), torch.device("cpu"))
    batch, p = simulation.feed.batch(0), simulation.start().ensemble.params
    expected = clipped_sum(batch, p, 1.0, [1] * 4)[1].matrix
    batch.x[:, 1:] = torch.inf
    assert torch.equal(clipped_sum(batch, p, 1.0, [1] * 4)[1].matrix, expected)


@pytest.mark.slow
def test_each_example_is_sampled_independently():
    sampler, steps = check(private_run(DpSgd(1, 0.0), task=task_of(partition=Dirichlet(1.0, 6)), n=2))[1], 2000
    taken, rates = np.zeros((steps, 64)), np.zeros(64)
    for replica, shard in enumerate(sampler.shards):
        rates[shard] = q = 4 / len(shard)
        for step in range(steps):
            np.add.at(taken[step], sampler.indices_of(replica, step)[: sampler.sizes(step)[replica]], 1)
        sizes = taken[:, shard].sum(axis=1)
        assert sizes.mean() == pytest.approx(4, abs=0.15)
        assert sizes.var() == pytest.approx(4 * (1 - q), rel=0.1)
        assert sizes.min() == 0
    assert taken.max() == 1
    np.testing.assert_allclose(taken.mean(axis=0), rates, atol=0.03)
    np.testing.assert_allclose(np.corrcoef(np.hstack([taken[1:], taken[:-1]]).T), np.eye(128), atol=0.11)


@pytest.mark.slow
def test_every_batch_gets_the_same_noise_even_an_empty_one():
    settings = {"model": WIDE, "batch_size": 2}
    sampler = check(private_run(DpSgd(1, 0.0), **settings))[1]
    empty = torch.tensor(np.array([sampler.sizes(step) for step in range(6)]) == 0)
    assert empty.any()
    assert torch.equal(gradients(DpSgd(0.5, 0.0), **settings).norm(dim=2) == 0, empty)
    noisy = gradients(DpSgd(0.5, 3.0), **settings).flatten(0, 1)
    np.testing.assert_allclose(noisy.cov() / (3 * 0.5 / 2) ** 2, np.eye(24), atol=0.04)


def test_the_noise_of_decor_has_the_laplacians_covariance_and_none_between_steps():
    graph = nx.lollipop_graph(4, 1)
    noise = gradients(Decor(NO_SIGNAL, 0.5, 0.7), model=WIDE, topology=graph, n=None, steps=2)
    expected = 0.25 * np.eye(5) + 0.49 * nx.laplacian_matrix(graph).toarray()
    np.testing.assert_allclose(noise.flatten(0, 1).cov(), np.kron(np.eye(2), expected), atol=0.07)


def test_edge_noise_sums_to_zero():
    noise = gradients(Decor(NO_SIGNAL, 0.0, 1.0))
    assert noise.std() > 1
    assert noise.sum(dim=1).abs().max() < 4 * NO_SIGNAL


@pytest.mark.parametrize(("graph", "same"), [("complete", True), ("ring", False)])
def test_an_exact_average_removes_the_edge_noise(graph, same):
    runs = [private_run(Decor(1, 0.1, c), topology=graph, algorithm="adapt_then_combine") for c in (0.0, 5.0)]
    assert torch.allclose(*map(trajectory, runs), atol=1e-12, rtol=0) == same


@pytest.mark.slow
def test_the_spread_on_a_ring_follows_from_the_spectrum():
    model = {"name": "mlp", "widths": [200]}
    run = private_run(Decor(NO_SIGNAL, 0.3, 0.4), model=model, n=16, steps=60, algorithm="adapt_then_combine")
    spread = trajectory(run)[-1].var(dim=0, correction=0).mean()
    assert spread == pytest.approx(0.1**2 * (1.4721 * 0.3**2 + 0.5043 * 0.4**2), rel=0.04)


@pytest.mark.parametrize("method", [DpSgd(), Decor()])
@pytest.mark.slow
def test_a_fair_twin_has_the_runs_batches_clipping_and_noise(method):
    settings = {"topology": "complete", "algorithm": "adapt_then_combine", "fair_twins": True}
    last = dsgd.train(private_run(method, twins=["centralized"], **settings)).history[-1]
    assert last["centralized_distance"] < 1e-12


def test_lazy_data_give_the_same_poisson_batches():
    task = dsgd.Task(from_torch(examples(), examples(6), lazy=True), Shards())
    assert torch.equal(trajectory(private_run(DpSgd(), task=task)), trajectory(private_run(DpSgd())))


@pytest.mark.parametrize("method", [DpSgd(1e9, 0.0), Decor(1e9, 0.0)])
@pytest.mark.slow
def test_a_gradient_does_not_depend_on_the_tokens_of_other_nodes(method):
    """Without privacy, a centralized run weighs each node by its share of all tokens."""
    settings = {"task": dsgd.Task(texts(), Shards()), "model": Language(), "n": 3, "batch_size": 2, "steps": 1}
    before, after = trajectory(private_run(method, algorithm="centralized", lr=1.0, **settings))
    torch.testing.assert_close((before - after)[0], gradients(method, **settings)[0].mean(dim=0))
