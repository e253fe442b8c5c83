"""Workers train twins and read the replicas' covariance without gathering the replicas, and equal one process."""

from dataclasses import dataclass, replace

import pytest
import torch
from torch import nn

from dsgd.ensemble.state import STATISTICS
from dsgd.gossip import Local
from dsgd.gradients import Estimate
from dsgd.learning_task.feed import Feed
from dsgd.training.simulation import Simulation
from tests.helpers.post import everywhere
from tests.helpers.worlds import CPU

pytestmark = pytest.mark.filterwarnings("ignore:.*(non-IID|batch statistics)")

ONE_EACH, UNEQUAL = [[j] for j in range(7)], [[0, 3, 6], [1], [2, 4, 5]]
DIRICHLET = {"name": "digits", "train_size": 300, "test_size": 8, "partition": {"name": "dirichlet", "alpha": 0.5}}
EQUIVALENCE = {"twins": ["centralized", "rotated", "antithetic_rotation", "spectral_sam"], "fair_twins": True}
CUBATURE = {"name": "weight_diversity", "samples": 0}
GAUSSIAN = ["average_direction_sam", CUBATURE, {"name": "weight_diversity", "source": "isotropic"}]


def with_batch_norm_and_dropout():
    layers = nn.Linear(64, 6, bias=False), nn.BatchNorm1d(6), nn.ReLU(), nn.Dropout(0.2), nn.Linear(6, 10)
    return nn.Sequential(nn.Flatten(), *layers)


SETTINGS = {
    "iid": {**EQUIVALENCE, "gradient_noise": 0.1, "clip_norm": 1.0},
    "non-iid": {**EQUIVALENCE, "task": DIRICHLET, "model": with_batch_norm_and_dropout},
    "unequal batches": {**EQUIVALENCE, "task": DIRICHLET, "batch_size": 40, "algorithm": "combine_then_adapt"},
    "fair gaussian": {"twins": [*GAUSSIAN, "own_spread"], "fair_twins": True},
    "single gaussian": {"twins": GAUSSIAN, "fair_twins": False},
    "absent": {"gradient": "weight_diversity", "links": {"name": "participation", "probability": 0.6}},
    "attacked": {"gradient": CUBATURE, "attack": {"name": "sign_flip", "attackers": 2}},
    "quarantine": {"gradient": "weight_diversity", "twins": ["rotated"], "not_finite": "quarantine"},
}


def trained(run, communicator):
    simulation = Simulation(run, communicator, CPU)
    world = simulation.start()
    while world.step < run.steps:
        if run.not_finite == "quarantine" and world.step == 1 and 3 in communicator.rows:
            world.ensemble.params.matrix[communicator.rows.index(3), 0] = float("nan")  # in one worker's columns only
        world = simulation.advance(world)
    return {"": world.ensemble, **world.twins}


def assert_equal_to_one_process(run, blocks, work):
    expected = trained(run, Local(run.n))
    for block, states in zip(blocks, everywhere(blocks, work), strict=True):
        for name, state in states.items():
            whole, rows = expected[name], block if expected[name].params.rows > 1 else [0]
            torch.testing.assert_close(
                state.params.matrix, whole.params.matrix[rows], rtol=0, atol=1e-11, equal_nan=True
            )
            assert not name or state.params.matrix.isfinite().all()
            if whole.buffers:
                torch.testing.assert_close(
                    state.buffers[STATISTICS], whole.buffers[STATISTICS][rows], rtol=0, atol=1e-11
                )


@pytest.mark.parametrize("name", SETTINGS)
@pytest.mark.slow
def test_workers_equal_one_process_and_gather_no_model(small, name):
    blocks = ONE_EACH if name == "iid" else UNEQUAL
    run = small(**{"n": 7, "steps": 3, "batch_size": 8, "optimizer": {"name": "sgd", "momentum": 0.9}} | SETTINGS[name])

    def work(worker):
        def gather_few(p, gather=worker.gather):
            assert p.matrix.shape[1] <= run.n
            return gather(p)

        worker.gather, worker.collect = gather_few, None
        return trained(run, worker)

    assert_equal_to_one_process(run, blocks, work)


@dataclass(frozen=True)
class TowardsTheLastReplica:
    """Only the worker of replica 0 reads the deviations."""

    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        cloud, (loss, grads) = noise.cloud(), objective.loss_and_grad(p)
        if noise.rows[0][1] == 0:
            grads.matrix[0] -= cloud.deviations[-1]
        return Estimate(loss, grads, memory)


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{"gradient": TowardsTheLastReplica()}, {"gradient": CUBATURE, "task": DIRICHLET, "batch_size": 40}]
)
def test_workers_that_may_make_different_calls_get_all_rows(small, settings):
    run = small(n=7, steps=3, **settings)
    assert_equal_to_one_process(run, UNEQUAL, lambda worker: trained(run, worker))


@pytest.mark.parametrize("model", [{"name": "mlp", "widths": [4]}, {"name": "mlp", "widths": [4], "norm": "batch"}])
@pytest.mark.slow
def test_the_baseline_gives_each_worker_one_mini_batch_to_read_and_to_differentiate(small, monkeypatch, model):
    run = small(n=16, steps=2, model=model, task=DIRICHLET | {"train_size": 800}, twins=["spectral_sam"])
    blocks = [[j] for j in range(16)]
    assert_equal_to_one_process(run, blocks, lambda worker: trained(run, worker))

    def examples(feed, step, read=Feed.examples):
        assert len(feed.rows) == 1
        return read(feed, step)

    def work(worker):
        return len(Simulation(replace(run), worker, CPU).twins.each["spectral_sam"]._examples(0)[0])

    monkeypatch.setattr(Feed, "examples", examples)
    assert everywhere(blocks, work) == [run.batch_size] * 16
