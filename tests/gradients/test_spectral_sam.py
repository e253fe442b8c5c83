"""The baseline spectral_sam: its bands, its step beside plain PyTorch, its invariants and its refusals."""

from dataclasses import replace

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from scipy.linalg import hadamard
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import dsgd
from dsgd.checks.constraints.baseline import why_no_baseline
from dsgd.checks.fit import sampler_of
from dsgd.data import Digits
from dsgd.errors import KnobError
from dsgd.gossip import Local
from dsgd.gradients import SpectralSam
from dsgd.gradients.spectral_sam import spectral_bands
from dsgd.models import Mlp
from dsgd.provenance.fingerprint import origin
from dsgd.recording.checkpoints import latest, save
from dsgd.reports.run import kicker
from dsgd.storage.run_record import read_record
from dsgd.sweeps.results.setting import setting_line
from dsgd.training.checkpoint_schedule import state_bytes
from dsgd.training.simulation import Simulation
from tests.helpers.own_modules import CPU, built
from tests.helpers.worlds import world_after
from topologies import Topology, spectrum

MOMENTUM, ADAM = {"name": "sgd", "momentum": 0.9, "weight_decay": 0.01}, {"name": "adamw", "eps": 1e-3}
NON_IID = {"name": "digits", "partition": {"name": "dirichlet", "alpha": 0.1}}


def normalised():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 6), nn.BatchNorm1d(6), nn.Tanh(), nn.Linear(6, 10))


def with_dropout():
    return nn.Sequential(normalised(), nn.Dropout(0.2))


class MaxNorm(nn.Linear):
    """A module that rewrites its weights and counts its calls in Python."""

    def __init__(self):
        super().__init__(64, 10)
        self.calls = 0

    def forward(self, x):
        self.calls += self.training
        self.weight.data = self.weight.data.renorm(2, 0, 0.5)
        return super().forward(x.flatten(1)) * (1 + self.calls / 10)


def run_of(**settings):
    usual = {"task": Digits(), "model": Mlp((6,)), "topology": "ring", "n": 16, "batch_size": 4, "steps": 5, "lr": 0.1}
    return dsgd.Run(**usual | {"dtype": "float64"} | settings)


def baseline(run):
    return world_after(replace(run, gradient="spectral_sam"), run.steps).ensemble


def close(found, expected):
    torch.testing.assert_close(found, expected, rtol=0, atol=1e-11)


@pytest.mark.parametrize(
    ("graph", "n"),
    [
        ("ring", 2),
        ("ring", 3),
        ("ring", 5),
        ("ring", 300),
        ("star", 9),
        ("complete", 8),
        ("torus", 25),
        ("barbell", 12),
    ],
)
def test_bands_keep_the_number_of_modes_the_smallest_eigenvalue_and_five_moments(graph, n):
    values = np.sort(spectrum(Topology(graph, n).matrix()))[:-1]
    mu, modes = spectral_bands(values, 100)
    assert (len(mu), mu[0], modes.sum()) == (min(3, n - 1), values[0], pytest.approx(n - 1))
    assert modes.min() >= 1
    for power in range(5):
        assert modes @ (mu**power / (1.01 - mu)) == pytest.approx((values**power / (1.01 - values)).sum())


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"optimizer": MOMENTUM, "gradient_noise": 0.3, "gossip": {"name": "partial", "share": 0.8}},
        {"optimizer": ADAM, "algorithm": "adapt_then_combine", "clip_norm": 0.5},
        {"optimizer": torch.optim.RMSprop, "lr": 0.001, "gossip": {"name": "repeated", "times": 3}},
        {"algorithm": "combine_then_adapt", "micro_batch_size": 2},
        {"model": with_dropout},
        {"model": MaxNorm},
    ],
)
def test_on_a_ring_of_four_it_is_d_sgd(settings):
    run = run_of(n=4, **settings)
    found, replicas = baseline(run), world_after(run, run.steps).ensemble
    close(found.params.matrix[0], replicas.params.matrix.mean(dim=0))
    for name, rows in replicas.buffers.items():
        close(found.buffers[name][0], rows.mean(dim=0))


@pytest.mark.slow
def test_its_first_loss_is_the_mean_of_the_nodes_losses():
    run = run_of(steps=1, metrics=["running_loss"])
    ours, theirs = (dsgd.train(replace(run, gradient=name)).history[-1] for name in ("spectral_sam", "plain"))
    assert ours["running_loss"] == pytest.approx(theirs["running_loss"], rel=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(("order", "adam"), [("consensus", False), ("adapt_then_combine", True)])
def test_the_step_is_that_of_plain_pytorch_with_one_nodes_batch_statistics(order, adam):
    optimizer = ADAM | {"weight_decay": 0.01} if adam else MOMENTUM
    run = run_of(model=normalised, algorithm=order, optimizer=optimizer, lr=0.02)
    feed, net = Simulation(run, Local(16), CPU).feed, built(normalised).double()
    ring = (1 + 2 * np.cos(np.arange(1, 16) * np.pi / 8)) / 3
    mu, modes = (torch.from_numpy(one)[:, None] for one in spectral_bands(ring, run.steps))
    S, w = torch.from_numpy(hadamard(4)[:, 1:]).double(), parameters_to_vector(net.parameters()).detach()
    z, points = torch.zeros(3, len(w)).double(), w.repeat(4, 1)
    theirs = torch.optim.AdamW([points], 0.02, eps=1e-3) if adam else torch.optim.SGD([points], 0.02, 0.9, 0, 0.01)

    def gradient(point, x, y):
        vector_to_parameters(point.clone(), net.parameters())
        return parameters_to_vector(torch.autograd.grad(F.cross_entropy(net(x), y), [*net.parameters()]))

    for step in range(run.steps):
        points.copy_(before := w + S @ z)
        of_nodes = [gradient(before[j // 4], x, y) for j, (x, y) in enumerate(zip(*feed.examples(step), strict=True))]
        a, b = torch.stack(of_nodes).view(4, 2, 2, -1).mean(dim=2).unbind(dim=1)
        points.grad = (a + b) / 2 + S @ ((modes - 1).sqrt() * (S.T @ (a - b))) / 8
        theirs.step()
        u = before - points
        w, z = w - u.mean(dim=0), mu * z - S.T @ u / 4 * (1 if order == "consensus" else mu)
    found = baseline(run)
    close(found.params.matrix[0], w)
    close(found.memory["spectral"]["deviations"][0], z)


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"n": 2, "batch_size": 8},
        {"n": 128, "topology": "complete", "task": Digits(train_size=32), "batch_size": 2},
        {"n": 25, "topology": "torus", "gradient_noise": 10.0},
    ],
)
def test_its_covariance_has_the_trace_of_the_replicas(settings):
    run = run_of(steps=60, lr=1e-4, measure_every=2, metrics=["consensus", "gauges"], **settings)
    ours = [row["gauge_trace_xi"] for row in dsgd.train(replace(run, gradient="spectral_sam")).history[1:]]
    theirs = [row["trace_xi"] for row in dsgd.train(run).history[1:]]
    assert np.mean(ours) == pytest.approx(np.mean(theirs), rel=0.2)


@pytest.mark.thorough
def test_it_predicts_the_sharpness_at_the_stability_threshold():
    settings = {"model": Mlp((16,), "relu"), "lr": 0.4, "batch_size": 32, "steps": 150, "metrics": ["curvature"]}
    last = dsgd.train(run_of(twins=["centralized", "spectral_sam"], **settings)).history[-1]
    assert abs(np.log(last["spectral_sam_lambda_max"] / last["lambda_max"])) < 0.15
    assert np.log(last["centralized_lambda_max"] / last["lambda_max"]) > 0.4


def test_without_a_spread_it_is_centralized_sgd():
    run = run_of(topology="complete", algorithm="adapt_then_combine", optimizer=MOMENTUM)
    centralized = world_after(replace(run, algorithm="centralized"), run.steps).ensemble
    close(baseline(run).params.matrix[0], centralized.params.matrix[0])


@pytest.mark.slow
def test_the_twin_borrows_nothing():
    run = run_of(model=with_dropout, optimizer=ADAM)
    beside = replace(run, twins=["rotated", "spectral_sam"], borrow_preconditioner=True)
    assert torch.equal(world_after(beside, 5).twins["spectral_sam"].params.matrix, baseline(run).params.matrix)


def test_its_state_does_not_depend_on_n():
    runs = [run_of(n=n, batch_size=256 // n, gradient="spectral_sam", optimizer=MOMENTUM, metrics=[]) for n in (8, 256)]
    few, many = (world_after(run, 2) for run in runs)
    assert state_bytes(few) == state_bytes(many) == 8 * (8 * few.ensemble.params.layout.d + 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("use", "optimizer"),
    [({"twins": ["spectral_sam"]}, ADAM), ({"gradient": "spectral_sam"}, {"name": "torch", "kind": "Adam"})],
)
def test_a_checkpoint_continues_to_the_same_bits(use, optimizer, tmp_path):
    run = run_of(model=with_dropout, optimizer=optimizer, **use)
    save(tmp_path, world_after(run, 2), origin(run), 1.0)
    worlds = Simulation(run, Local(run.n), CPU).advance(latest(tmp_path).world), world_after(run, 3)
    found, expected = (world.twins.get("spectral_sam", world.ensemble) for world in worlds)
    assert torch.equal(found.params.matrix, expected.params.matrix)
    torch.testing.assert_close((found.buffers, found.memory), (expected.buffers, expected.memory), rtol=0, atol=0)


def test_it_warns_if_batch_norm_sees_fewer_examples_than_in_a_node():
    with pytest.warns(UserWarning, match="over 2 examples and a node over 4"):
        baseline(run_of(model=normalised, n=5, steps=1))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:batch_size")
@pytest.mark.parametrize(("n", "batch_size"), [(12, 2), (14, 2), (1020, 2), (1021, 3)])
def test_batch_norm_gets_two_examples_and_hardly_any_is_dropped(n, batch_size):
    run = run_of(model=normalised, n=n, batch_size=batch_size, gradient="spectral_sam")
    found = Simulation(run, Local(1), CPU).engine.baseline
    assert found.size >= 2
    assert n * batch_size - found.used < 8 * batch_size


def test_a_report_names_the_graph_that_it_predicts(tmp_path):
    run = run_of(gradient="spectral_sam")
    assert "Graph: ring. n: 16." in setting_line([run])
    dsgd.train(run, out=tmp_path / "run")
    assert "1 model that predicts 16 replicas, ring" in kicker(read_record(tmp_path / "run"))


def test_epochs_count_the_examples_of_all_nodes():
    run = replace(run_of(), epochs=2)
    assert replace(run, gradient="spectral_sam").steps == run.steps


@pytest.mark.slow
def test_it_warns_of_non_iid_shards_and_pools_them():
    run = run_of(
        gradient="spectral_sam",
        topology="complete",
        batch_size=32,
        lr=1e-4,
        steps=60,
        measure_every=2,
        metrics=["gauges"],
    )
    with pytest.warns(UserWarning, match="non-IID"):
        histories = dsgd.train(sharded := replace(run, task=NON_IID)).history, dsgd.train(run).history
    examples = sum(map(sampler_of(sharded, sharded.task.data.load()).size_of, range(16)))
    assert examples < 512  # some shards are smaller than a mini-batch
    pooled, iid = (np.mean([row["gauge_trace_xi"] for row in rows[1:]]) for rows in histories)
    assert pooled == pytest.approx(iid * 512 / examples, rel=0.2)


@pytest.mark.parametrize(
    ("settings", "key"),
    [
        ({"topology": "exponential"}, "topology"),
        ({"topology": {"schedule": "one_peer_exponential"}}, "topology.schedule"),
        ({"local_steps": 2}, "local_steps"),
        ({"links": "lossy"}, "links"),
        ({"algorithm": "gradient_tracking"}, "algorithm"),
        ({"starts": "own"}, "starts"),
        ({"batch_size": "full"}, "batch_size"),
        ({"n": 3}, "batch_size"),
        ({"n": 1}, "topology.n"),
    ],
)
def test_it_refuses_runs_that_it_cannot_predict(settings, key):
    assert why_no_baseline(run_of(**settings)).startswith(f"{key}: ")
    for use in ({"gradient": "spectral_sam"}, {"twins": ["spectral_sam"]}):
        with pytest.raises(ValueError, match=f"^{key}: "):
            dsgd.train(run_of(**settings, **use))


def test_it_refuses_a_custom_training_loop():
    with pytest.raises(KnobError, match="four points"):
        dsgd.wrap(SpectralSam(), net := normalised(), torch.optim.SGD(net.parameters(), 0.1))


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"twins": ["spectral_sam"]}, {"gradient": "spectral_sam"}])
def test_workers_compute_the_same_and_a_stored_run_opens(settings, tmp_path):
    run = run_of(
        model=with_dropout,
        optimizer=ADAM,
        metrics=["accuracy", "running_loss", {"name": "preconditioned", "examples": 8}],
        **settings,
    )
    dsgd.train(run, backend={"name": "processes", "actors": min(2, run.n)}, out=tmp_path / "run")
    found, expected = dsgd.load(tmp_path / "run").history[-1], dsgd.train(run).history[-1]
    names = [name for name in expected if ("loss" in name or "lambda" in name) and isinstance(expected[name], float)]
    assert [found[name] for name in names] == pytest.approx([expected[name] for name in names], rel=1e-8)
