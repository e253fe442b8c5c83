"""Algorithms with memories give the same results in batches, between workers, and after an interruption."""

import sys
from dataclasses import replace

import pytest
import torch

from dsgd.algorithms import ALGORITHMS, StreamingDiloco
from dsgd.backends.local import LocalBackend
from dsgd.gossip import Local
from dsgd.models import Mlp
from dsgd.training.batched_runs import packs
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.post import Office, everywhere
from tests.resume.test_begun_again import assert_goes_on
from topologies import Periodic, PostLocal, Static, Topology

ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="workers share memory by memfd")
CPU = torch.device("cpu")
NAMES = [name for name in ALGORITHMS if name not in ("consensus", "combine_then_adapt", "centralized", "dsgd")]
GRAPHS = {"relay_sgd": "binary_tree", "d2": "path", "sparse_loco": "complete", "compressed_diloco": "complete"}
# One algorithm for each kind of message, which workers either send or share in memory.
SENT = ["gradient_tracking", "relay_sgd", "push_sum", "choco", "sparta", "sparse_loco", "streaming_diloco"]
SHARED = ["exact_diffusion", "slowmo", "relay_sgd", "choco", "ad_psgd", "overlapped_gossip", "compressed_diloco"]
UNSTACKED = ("relay_sgd", "ad_psgd")
STREAMING = {"algorithm": StreamingDiloco(fragments=2, delay=1, keep=0.5), "local_steps": 4}  # in flight after 7 steps


def run_of(small, name, **settings):
    own = STREAMING if name == "streaming_diloco" else {"algorithm": name}
    return small(GRAPHS.get(name, "ring"), 5, **(settings | own))


def assert_same(one, other):
    for name, leaf in one.params.items():
        torch.testing.assert_close(other.params[name], leaf, rtol=1e-9, atol=1e-11)
    assert other.history[-1]["bytes_sent"] == one.history[-1]["bytes_sent"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "shared"), [(name, False) for name in SENT] + [pytest.param(name, True, marks=ON_LINUX) for name in SHARED]
)
def test_workers_and_batches_agree(small, name, shared):
    steps = 9 if name == "streaming_diloco" else 3 * (1 + shared)
    run = run_of(small, name, local_steps=1 + shared, steps=steps)
    alone = LocalBackend("cpu").train(run)
    office = Office(2, shared=shared)
    assert_same(alone, everywhere(((0, 1, 4), (2, 3)), lambda place: simulate(Simulation(run, place, CPU)), office)[0])
    runs = [replace(run, seed=seed) for seed in range(3)]
    assert len(packs(runs)) == (3 if name in UNSTACKED else 1)
    if name not in UNSTACKED:
        assert_same(alone, LocalBackend("cpu").train_pack(runs, [()] * 3)[0])


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_it_goes_on_after_a_stop(small, name, tmp_path):
    assert_goes_on(run_of(small, name, local_steps=2, steps=12), tmp_path / "run", [7])


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["extra", "gradient_tracking", "momentum_tracking", "slowmo", "relay_sgd", "push_sum", "overlapped_gossip"]
)
def test_every_vector_is_counted_and_statistics_once(small, name):
    plain, run = (run_of(small, one, steps=1) for one in ("adapt_then_combine", name))
    plain = replace(plain, topology=run.topology)
    sent = [LocalBackend("cpu").train(one).history[-1]["bytes_sent"] for one in (plain, run)]
    counters = 8 * plain.topology(0).messages * (name in ("relay_sgd", "push_sum"))  # one number beside each sum
    assert sent[1] - counters == ALGORITHMS[name].facts.sends * sent[0]
    normalised = [replace(one, model=Mlp((8,), norm="batch")) for one in (plain, run)]
    totals = [LocalBackend("cpu").train(one).history[-1]["bytes_sent"] for one in normalised]
    statistics = 2 * 8 * 8 * plain.topology(0).messages
    counters *= 1 + (name == "push_sum")  # and the weight of its statistics
    assert totals[1] - statistics - counters == ALGORITHMS[name].facts.sends * (totals[0] - statistics)


@pytest.mark.parametrize("name", ["exact_diffusion", "gradient_tracking"])
def test_corrections_start_anew_when_a_replica_is_lost(small, name):
    run = run_of(small, name, not_finite="quarantine")
    simulation = Simulation(run, Local(run.n), CPU)
    world = simulation.start()
    for _ in range(5):
        world = simulation.advance(world)
    params = world.ensemble.params
    params.matrix[2] = float("nan")
    found = simulation.advance(world).ensemble
    others = [0, 1, 3, 4]
    for _ in range(3):
        assert found.memory["algorithm"]["correction"][others].sum(dim=0).abs().max() < 1e-14
        world = simulation.advance(replace(world, ensemble=found))
        found = world.ensemble
    assert found.params.matrix[others].isfinite().all()


def test_a_round_survives_the_loss_of_a_replica(small):
    """The others end it at one point, as the complete graph promises."""
    run = small("complete", 4, algorithm="diloco", local_steps=4, not_finite="quarantine")
    simulation = Simulation(run, Local(run.n), CPU)
    world = simulation.start()
    for step in range(8):
        if step == 6:
            world.ensemble.params.matrix[1] = float("nan")
        world = simulation.advance(world)
    others = world.ensemble.params.matrix[[0, 2, 3]]
    torch.testing.assert_close(others, others[:1].expand_as(others), rtol=0, atol=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["diloco", "slowmo", "gradient_tracking"])
def test_rounds_of_post_local_gossip_are_those_of_periodic_gossip(small, algorithm):
    """From the first step on they are the same run; before `start` every step ends a round."""
    ring = Static(Topology("ring", 4))

    def final(schedule, steps=12):
        run = small(topology=schedule, algorithm=algorithm, steps=steps, dtype="float64")
        return LocalBackend("cpu").train(run).history[-1]

    assert final(PostLocal(ring, 3, 0)) == final(Periodic(ring, 3))
    assert final(PostLocal(ring, 3, 12)) == final(ring)
