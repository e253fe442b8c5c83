"""Workers divide the examples of a Hessian: they report what one process does, and take the same decisions."""

import threading
from collections import Counter
from functools import partial

import pytest
import torch
from torch import nn

from dsgd.data import from_torch
from dsgd.ensemble.objective import Network
from dsgd.gossip import Distributed, Local
from dsgd.metrics import Curvature, GaussNewton, Hessian, Preconditioned, StabilityEdge
from dsgd.metrics.peers import Peers, by_workers
from dsgd.training.evaluation.measuring import own_snapshot, whole_snapshot
from dsgd.training.gathering import local_state
from dsgd.training.simulation import Simulation
from tests.helpers.post import everywhere

CPU = torch.device("cpu")
BLOCKS = (0,), (1, 4), (2,), (3,)
DIRICHLET = {"name": "digits", "train_size": 120, "partition": "dirichlet"}
TWINS = {"twins": ["rotated"], "fair_twins": True}
EDGE = StabilityEdge(19, 3, replicas=False, twins=True)


def cnn(running=True, activation=nn.ReLU):
    convolved = (
        nn.Flatten(),
        nn.Unflatten(1, (1, 8, 8)),
        nn.Conv2d(1, 2, 3),
        nn.BatchNorm2d(2, track_running_stats=running),
    )
    return nn.Sequential(*convolved, activation(), nn.MaxPool2d(2), nn.Dropout(0.2), nn.Flatten(), nn.Linear(18, 10))


def tagger():
    return nn.Sequential(nn.Linear(3, 4), nn.Dropout(0.2), nn.Tanh(), nn.Linear(4, 3))


def padded():
    stream = torch.Generator().manual_seed(0)
    x, y = torch.randn(40, 5, 3, generator=stream), torch.randint(3, (40, 5), generator=stream)
    examples = torch.utils.data.TensorDataset(x, y.masked_fill(torch.arange(5) > torch.arange(40)[:, None] % 5, -100))
    return from_torch(examples, examples, labels="tokens")


def measured(run, lost=()):
    """Return the values of each worker, and a function for those of one process."""
    (metric,), alone = run.metrics, Simulation(run, Local(run.n), CPU)
    world = alone.advance(alone.advance(alone.start()))
    world.ensemble.params.matrix[list(lost)] = torch.nan
    assert by_workers(metric)

    def work(worker):
        simulation = Simulation(run, worker, CPU)
        return metric(own_snapshot(simulation, local_state(simulation, world), sorted({*range(run.n)} - {*lost})))

    return everywhere(BLOCKS, work), lambda: metric(whole_snapshot(alone, world))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "metric"),
    [
        pytest.param({"model": cnn, "task": DIRICHLET, **TWINS}, EDGE, id="batch norm, dropout, shards, twins"),
        pytest.param({"model": cnn}, StabilityEdge(8, 3, replicas=False, fixed_scale=True), id="fixed scale"),
        pytest.param({"task": DIRICHLET}, StabilityEdge(5, 3), id="replicas, workers without an example"),
        pytest.param({"not_finite": "quarantine"}, Curvature(9, 2, 3), id="curvature, quarantine"),
        pytest.param({"model": tagger, "task": padded()}, EDGE, id="token weights"),
        pytest.param({"model": partial(cnn, False)}, EDGE, id="batch statistics in evaluation"),
        pytest.param(
            {"loss": nn.CrossEntropyLoss(torch.arange(1.0, 11).double(), reduction="none")}, EDGE, id="class weights"
        ),
        pytest.param(
            {"model": cnn, "not_finite": "quarantine", "gradient": "ssam"},
            StabilityEdge(5),
            id="ssam",
            marks=pytest.mark.thorough,
        ),
        pytest.param(
            {"model": cnn, **TWINS},
            StabilityEdge(32, 48, False, None, True, tolerance=0.005),
            id="tolerance",
            marks=pytest.mark.thorough,
        ),
        pytest.param({"optimizer": "adamw", **TWINS}, Preconditioned(9, 3), id="preconditioned"),
        pytest.param({}, GaussNewton(3), id="gauss newton"),
    ],
)
def test_every_worker_equals_one_process(small, monkeypatch, settings, metric):
    monkeypatch.delattr(Distributed, "collect")
    each, alone = measured(small(n=5, metrics=(metric,), **settings), lost=(0,) * ("not_finite" in settings))
    wanted = alone()
    assert "edge_missing" not in wanted
    assert next(iter(wanted.values())) > 0
    for found in each:
        assert found == {name: value and pytest.approx(value, rel=1e-10, abs=1e-10) for name, value in wanted.items()}


def test_workers_differentiate_equal_numbers_of_examples(small, monkeypatch):
    losses, taken = Network.losses, Counter()

    def counting(self, row, x, y):
        taken[threading.get_ident()] += len(x) * row.requires_grad
        return losses(self, row, x, y)

    monkeypatch.setattr(Network, "losses", counting)
    measured(small(n=5, metrics=(StabilityEdge(32, 3, replicas=False),)))
    assert [*(+taken).values()] == [8] * 4


def test_a_worker_that_alone_runs_out_of_memory_does_not_go_on_to_other_sums(small, monkeypatch):
    def failing(snapshot, evaluated):
        if snapshot.peers.rank == 1:
            raise RuntimeError("CUDA out of memory")
        return evaluated.hessian

    monkeypatch.setattr("dsgd.metrics.stability.training_hessian", failing)
    with pytest.raises(RuntimeError, match="out of memory"):
        measured(small(n=5, metrics=(EDGE,), **TWINS))


def products_of(odd):
    """Return each worker's product or error, where only the third one has the `odd` part, and the first has none."""

    def work(worker):
        peers, point = Peers(worker), torch.ones(3).double()
        parts = [[], [lambda w: w @ w], [odd], [lambda w: w @ w]][peers.rank]
        try:
            return Hessian(parts, point, peers).products(point[None])[0].tolist()
        except ValueError as error:
            return str(error)

    return everywhere(BLOCKS, work)


def test_all_workers_take_differences_if_one_has_no_second_derivative():
    assert products_of(lambda w: nn.functional.hardsigmoid(w).square().sum()) == [pytest.approx([4 + 1 / 18] * 3)] * 4


def test_all_workers_raise_the_error_of_one():
    def odd(w):
        raise ValueError("no such λ")

    assert products_of(odd) == ["no such λ"] * 4
