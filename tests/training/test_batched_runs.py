"""Runs trained as one ensemble have the numbers that they have alone."""

from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

import pytest
import torch

from dsgd.backends.local import LocalBackend
from dsgd.data import Digits, River, Shards
from dsgd.gossip.strategies import GOSSIPS
from dsgd.gradients import GRADIENTS
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.learning_task.task import Task
from dsgd.metrics import Accuracy, Consensus
from dsgd.models import Mlp, SimBn
from dsgd.optim.learning_rates import Constant, Cosine
from dsgd.optim.optimizers import AdamW, Sgd
from dsgd.training.batched_runs import BatchedRuns, packs, simulate_batch
from tests.gossip.test_strategies import EXAMPLES, Halfway
from tests.helpers.algorithms import ANYWHERE
from tests.helpers.matrices import in_turn
from tests.helpers.rows import near
from topologies import OnePeerExponential, Periodic, Permuted, PostLocal, RandomMatching, Static, Topology

CPU = LocalBackend("cpu")
TOPOLOGIES = (
    Static(Topology("ring", 4)),
    Static(Topology("complete", 4)),
    OnePeerExponential(4),
    RandomMatching(Topology("ring", 4), seed=1),
    Permuted(Topology("path", 4), seed=1),
)
ROW_WISE = "random_direction", "average_direction", "m_sam", "ssam", "tram", "rsgs"


def assert_as_alone(runs):
    found = CPU.train_pack(runs, [()] * len(runs))
    for run, together in zip(runs, found, strict=True):
        alone = CPU.train(run)
        assert not isinstance(together, FloatingPointError)
        for name, leaf in alone.params.items():
            torch.testing.assert_close(together.params[name], leaf, rtol=1e-10, atol=1e-12)
        for row, expected in zip(together.history, alone.history, strict=True):
            assert row == near(expected, rel=1e-9, abs=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(("algorithm", "name", "topologies"), in_turn(ANYWHERE, ROW_WISE, [*pairwise(TOPOLOGIES)]))
def test_numbers_are_those_of_the_run_alone(small, algorithm, name, topologies):
    parts = {"algorithm": algorithm, "gradient": GRADIENTS[name](), "optimizer": Sgd(momentum=0.9)}
    assert_as_alone([small(topology=topology, seed=seed, steps=4, **parts) for seed, topology in enumerate(topologies)])


@pytest.mark.slow
@pytest.mark.parametrize(
    "parts",
    [
        {"task": Task(Digits(train_size=64), Shards())},
        {"batch_size": "full", "gradient_noise": 0.5},
        {"optimizer": AdamW(), "learning_rate": Constant(0.01)},
        {"local_steps": 3, "metrics": (Consensus(), Accuracy()), "measure_every": 7},
        {"local_steps": 99, "starts": "own"},
    ],
    ids=["shards", "full batches and noise", "adamw", "local steps", "deep ensembles"],
)
def test_whatever_else_the_runs_share(small, parts):
    assert_as_alone([small(seed=seed, steps=8, **parts) for seed in range(2)])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "name"), in_turn(["consensus", "adapt_then_combine", "combine_then_adapt"], GOSSIPS)
)
def test_each_run_of_a_pack_has_the_rounds_that_it_needs(small, algorithm, name):
    """Which its bytes show."""
    parts = {"algorithm": algorithm, "gossip": EXAMPLES[name], "learning_rate": Cosine(0.2)}
    steps = 15 if name == "phases" else 6
    runs = [small(topology=topology, seed=seed, steps=steps, **parts) for seed, topology in enumerate(TOPOLOGIES[:3])]
    assert packs(runs) == [[0, 1, 2]]
    assert_as_alone(runs)


def test_runs_that_mix_at_other_steps_are_in_other_packs(small):
    """An algorithm with rounds steps differently in each."""
    ring = Static(Topology("ring", 4))
    schedules = [
        ring,
        Periodic(ring, 2),
        Periodic(ring, 3),
        PostLocal(ring, 2, 5),
        Periodic(Static(Topology("star", 4)), 3),
    ]
    runs = [small(topology=schedule, algorithm="diloco", steps=12) for schedule in schedules]
    assert packs(runs) == [[0], [1], [2, 4], [3]]


@pytest.mark.slow
def test_a_packs_runs_need_different_rounds_of_which_they_keep_a_share(small):
    runs = [small(topology=topology, gossip=Halfway(1e-4), steps=4, measure_every=1) for topology in TOPOLOGIES]
    assert_as_alone(runs)
    found = CPU.train_pack(runs, [()] * len(runs))
    sent = {result.history[-1]["bytes_sent"] for result in found if not isinstance(result, FloatingPointError)}
    assert len(sent) > 2


@pytest.mark.slow
def test_a_larger_pack_mixes_along_the_edges(small):
    """Where the blocks are too large for a dense product."""
    runs = [
        small(model=Mlp((64,)), topology=Static(Topology("ring", 24)), batch_size=2, steps=3, seed=seed)
        for seed in range(4)
    ]
    assert_as_alone(runs)


@pytest.mark.slow
def test_a_run_that_diverges_leaves_the_others_alone(small):
    """Learning rate and model are one pack's, so one run is made to diverge by its start."""
    runs = [small(seed=seed) for seed in range(3)]
    batch = BatchedRuns(runs, torch.device("cpu"))
    start = batch.simulations[1].start

    def broken():
        world = start()
        world.ensemble.params.matrix[2, 5] = torch.nan
        return world

    batch.simulations[1].start = broken  # type: ignore[method-assign]
    first, second, third = simulate_batch(batch, [()] * 3)
    assert isinstance(second, FloatingPointError)
    assert "the first is replica 2" in str(second)
    for run, found in ((runs[0], first), (runs[2], third)):
        assert not isinstance(found, FloatingPointError)
        for name, leaf in CPU.train(run).params.items():
            torch.testing.assert_close(found.params[name], leaf, rtol=1e-10, atol=1e-12)


def test_each_runs_observers_see_what_it_measures(small):
    class Seen:
        def __init__(self):
            self.rows: list[Any] = []
            self.steps: list[int] = []
            self.snapshots: list[Any] = []

        def stepped(self, step):
            self.steps.append(step)

        def measured(self, row):
            self.rows.append(row)

        def snapshotted(self, step, params):
            self.snapshots.append((step, params["1.weight"].shape))

        def event(self, event, **details):
            raise AssertionError(event)

    seen = [Seen(), Seen()]
    results = CPU.train_pack([small(seed=seed, snapshot_every=10) for seed in range(2)], [(one,) for one in seen])
    for one, result in zip(seen, results, strict=True):
        assert one.rows == result.history  # type: ignore[union-attr]
        assert one.steps == list(range(1, 21))
        assert one.snapshots == [(step, (4, 8, 64)) for step in (0, 10, 20)]
    assert seen[0].rows != seen[1].rows


def test_only_runs_alike_but_for_seed_and_graph_go_together(small):
    runs = [
        *(small(seed=seed) for seed in range(3)),
        small("complete", seed=9),
        small(steps=21),
        small(n=5),
        *(small(gradient=WeightDiversity(), seed=seed) for seed in range(2)),
        *(small(twins=(WeightDiversity(),), seed=seed) for seed in range(2)),
    ]
    assert packs(runs) == [[0, 1, 2, 3], [4], [5], [6], [7], [8], [9]]


@pytest.mark.slow
def test_nets_that_normalise_by_their_data_go_together_where_that_is_one(small):
    """Under cross-entropy nothing keeps the inputs of several draws apart; in closed form they are."""
    assert_as_alone([small(model=SimBn(3), seed=seed, steps=3) for seed in (1, 2)])
    draws = [small(model=SimBn(3), task=Task(River("sea", 64, 32, split=k)), seed=k) for k in (1, 2)]
    pytest.importorskip("river")
    assert packs(draws) == [[0], [1]]


def test_large_runs_stay_alone(small):
    runs = [small(model=Mlp((2000,)), n=32, seed=seed) for seed in range(3)]
    assert packs(runs) == [[0], [1], [2]]


@dataclass(frozen=True)
class Wrapped:
    """A user's gradient around one that asks for the replicas' covariance."""

    inner: WeightDiversity = field(default_factory=WeightDiversity)

    def init(self, p):
        return self.inner.init(p)

    def estimate(self, *asked):
        return self.inner.estimate(*asked)


def test_gradients_that_do_not_say_that_they_are_row_wise_stay_alone(small):
    assert packs([small(gradient=Wrapped(), seed=seed) for seed in range(2)]) == [[0], [1]]
    with pytest.raises(ValueError, match="source: "):
        CPU.train_pack([small(gradient=Wrapped(), seed=seed) for seed in range(2)], [()] * 2)


def test_parts_that_do_not_hash_go_together_all_the_same(small):
    assert packs([small(model=Mlp([8]), seed=seed) for seed in range(2)]) == [[0, 1]]  # type: ignore[arg-type]


def test_a_packs_runs_share_their_examples(small):
    first, second = BatchedRuns([small(seed=seed) for seed in range(2)], torch.device("cpu")).simulations
    assert first.data.train.x.data_ptr() == second.data.train.x.data_ptr()
