"""An algorithm of one's own, with parameters and a memory, does what those of dsgd do."""

from dataclasses import dataclass, replace

import pytest
import torch

import dsgd
from dsgd.algorithms import AdaptThenCombine, Consensus
from dsgd.backends.local import LocalBackend
from dsgd.ensemble.rng import normal_rows
from dsgd.gossip import Local
from dsgd.models import Mlp
from dsgd.optim.optimizers import Sgd
from dsgd.training.batched_runs import packs
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.post import everywhere
from tests.resume.test_begun_again import assert_goes_on
from topologies import Static, Topology

CPU = torch.device("cpu")


@dataclass(frozen=True)
class Tracking:
    """DIGing, Nedic et al. 2016 (arXiv 1607.03218): every replica follows the mean gradient."""

    share: float = 1.0
    noise: float = 0.0

    row_wise = True

    def init(self, p):
        return {"correction": torch.zeros_like(p.matrix)}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        tracked = grads.like(grads.matrix + self.share * state.memory["algorithm"]["correction"])
        if self.noise:
            drawn = normal_rows(tracked.matrix, step.rows, "tracking", step.at.step)
            tracked = tracked.like(tracked.matrix + self.noise * drawn)
        state, update = step.update(state, tracked)
        correction = step.mix(tracked).matrix - grads.matrix
        state = state.remember("algorithm", {"correction": correction})
        return state.at(step.mix(state.params, update))


@pytest.fixture
def registered(own_parts):
    return dsgd.register("algorithm", "tracking")(Tracking)


def advanced(run, steps):
    simulation = Simulation(run, Local(run.n), CPU)
    world = simulation.start()
    for _ in range(steps):
        world = simulation.advance(world)
    return world


def test_a_configuration_names_it_with_its_parameters(registered):
    run = dsgd.load_config(overrides=["task=digits", "algorithm=tracking", "algorithm.share=0.5"])
    assert run.algorithm == Tracking(0.5)
    assert run.describe()["algorithm"] == {"name": "tracking", "share": 0.5, "noise": 0.0}
    assert dsgd.load_config(run.describe()) == run
    with pytest.raises(ValueError, match="share"):
        dsgd.load_config(overrides=["task=digits", "algorithm=tracking", "algorithm.share=half"])


def test_one_without_parameters_of_its_own_is_its_name(registered):
    assert dsgd.Run(algorithm=AdaptThenCombine()).algorithm == "adapt_then_combine"
    assert dsgd.Run(algorithm={"name": "tracking"}) == dsgd.Run(algorithm="tracking") == dsgd.Run(algorithm=Tracking())
    assert dsgd.Run().scheme == Consensus()


@pytest.mark.parametrize("wrong", [Tracking, Sgd(), 3, "trackin"])
def test_anything_else_is_refused(registered, wrong):
    with pytest.raises(ValueError, match="algorithm: "):
        dsgd.Run(algorithm=wrong)


def test_the_mean_follows_the_mean_gradient_and_both_vectors_are_counted(small):
    """Without this law, trackers drift: the mean of y is the mean of g at every step."""
    run = small(algorithm=Tracking())
    before, after = advanced(run, 5), advanced(run, 6)
    simulation = Simulation(run, Local(run.n), CPU)
    _, grads = simulation.replicas.objective(5).loss_and_grad(before.ensemble.params)
    moved = (after.ensemble.params.matrix - before.ensemble.params.matrix).mean(dim=0)
    torch.testing.assert_close(moved, -run.when(5).lr * grads.matrix.mean(dim=0), rtol=1e-10, atol=1e-14)
    assert after.bytes_sent == 2 * advanced(small(), 6).bytes_sent


@pytest.mark.slow
def test_it_trains_in_batches_between_workers_and_after_a_stop(small, tmp_path):
    run = small(algorithm=Tracking(noise=1e-3))
    alone = LocalBackend("cpu").train(run)
    runs = [replace(run, seed=seed) for seed in range(3)]
    assert packs(runs) == [[0, 1, 2]]
    together = LocalBackend("cpu").train_pack(runs, [()] * 3)[0]
    divided = everywhere(((0, 1, 2), (3,)), lambda place: simulate(Simulation(run, place, CPU)))[0]
    for name, leaf in alone.params.items():
        torch.testing.assert_close(together.params[name], leaf, rtol=1e-10, atol=1e-12)  # type: ignore[union-attr]
        torch.testing.assert_close(divided.params[name], leaf, rtol=1e-10, atol=1e-12)
    assert divided.history[-1]["bytes_sent"] == alone.history[-1]["bytes_sent"]
    assert_goes_on(run, tmp_path / "run", [7, 12])


def test_running_statistics_are_mixed_by_an_algorithm_that_mixes_twice(small):
    run = small(algorithm=Tracking(), model=Mlp((8,), norm="batch"), topology=Static(Topology("complete", 4)))
    (statistics,) = advanced(run, 2).ensemble.buffers.values()
    torch.testing.assert_close(statistics, statistics.mean(dim=0).expand_as(statistics), rtol=1e-12, atol=1e-12)
