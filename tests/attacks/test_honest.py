"""Attackers' own replicas and data reach nobody but through gossip: no metric, no mean model, no error."""

from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pytest
import torch

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.cli.results.load_run import finished_run
from dsgd.data import Digits, Text, from_torch
from dsgd.errors import Diverged
from dsgd.gossip import Local
from dsgd.gossip.attacks import Dissensus, FlippedLabels, LittleIsEnough, Mimic, Noise, SignFlip
from dsgd.gossip.links import Lossy, Table
from dsgd.gradients import Plain
from dsgd.metrics import METRICS
from dsgd.models import Mlp
from dsgd.storage.snapshots import read_snapshot, snapshot_path
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.post import everywhere
from tests.helpers.rows import near
from tests.helpers.worlds import CPU, world_after

pytestmark = pytest.mark.filterwarnings("ignore:attack", "ignore:keep_best")
FEW = Digits(train_size=64, test_size=16)
BY_WORKERS = ["consensus", "accuracy", "running_loss", "class_accuracy", "merging", "perplexity"]


@dataclass(frozen=True)
class Spoiling(Plain):
    """The replicas `spoilt` get a loss and a gradient of NaN."""

    spoilt: tuple = ()

    def estimate(self, objective, p, noise, memory, at):
        found = super().estimate(objective, p, noise, memory, at)
        factors = p.matrix.new_tensor([np.nan if row in self.spoilt else 1 for row in noise.rows])
        return replace(found, loss=found.loss * factors, grads=found.grads * factors)


def spoiling(*runs):
    return Spoiling(tuple((run.seed, attacker) for run in runs for attacker in run.attackers))


def honest_params(result):
    rows = [j for j in range(result.run.n) if j not in result.run.attackers]
    return {name: leaf[rows] for name, leaf in result.params.items()}


@pytest.mark.slow
@pytest.mark.parametrize("not_finite", ["stop", "quarantine"])
def test_a_diverged_attacker_changes_no_number(small, not_finite):
    run = small(task=FEW, steps=4, metrics=[*BY_WORKERS, "gradient_noise"], not_finite=not_finite, own_tests=True)
    run = replace(run, attack=LittleIsEnough((0,)), keep_best="test_loss_replicas_worst", measure_every=2)
    sound, spoilt = dsgd.train(run), dsgd.train(replace(run, gradient=spoiling(run)))
    assert all(leaf[0].isnan().all() for leaf in spoilt.params.values())
    assert spoilt.history == [near(row, rel=1e-12, abs=1e-14) for row in sound.history]
    assert spoilt.history[-1].get("quarantined", 0) == 0
    assert len(spoilt.history[-1]["replica_test_losses"]) == 3
    mean = {name: leaf.mean(dim=0) for name, leaf in honest_params(sound).items()}
    torch.testing.assert_close(spoilt.model().state_dict(), mean)
    torch.testing.assert_close(spoilt.best.model().state_dict(), sound.best.model().state_dict())
    assert spoilt.measure("consensus")["trace_xi"] == pytest.approx(sound.history[-1]["trace_xi"])


@pytest.mark.slow
def test_no_metric_reads_an_attacker(small):
    few = {"equivalence": {"probe_size": 4, "pairs": 2}}
    metrics = [
        {"name": name} | few.get(name, {})
        for name in METRICS
        if name not in ("drift", "optimum", "smoothing", "token_loss")
    ]
    run = small(task=FEW, model=Mlp((4,)), steps=2, metrics=metrics, attack=Mimic((0,)), optimizer="adamw", lr=0.01)
    assert dsgd.train(replace(run, gradient=spoiling(run))).history[-1] == near(dsgd.train(run).history[-1], rel=1e-9)


def test_the_message_of_a_diverged_attacker_with_flipped_labels_is_lost(small):
    run = small(steps=3, attack=FlippedLabels((1,)), algorithm="adapt_then_combine")
    absent = replace(run, attack="none", links=Table(((1, 0, 3),)), steps=4)
    found = world_after(replace(run, gradient=spoiling(run)), 3).ensemble.params.matrix
    torch.testing.assert_close(found[[0, 2, 3]], world_after(absent, 3).ensemble.params.matrix[[0, 2, 3]])


def test_an_honest_replica_that_diverges_still_counts(small):
    run = small(steps=2, attack=SignFlip((0,)), gradient=Spoiling(((0, 0), (0, 2))))
    with pytest.raises(Diverged, match=r"^replica 2 is not finite"):
        dsgd.train(run)
    assert dsgd.train(replace(run, not_finite="quarantine")).history[-1]["quarantined"] == 1
    with pytest.raises(Diverged):
        dsgd.train(replace(run, not_finite="quarantine", gradient=Spoiling(((0, 1), (0, 2), (0, 3)))))


@pytest.mark.parametrize("links", [(), Table(((2, 1, 2),))], ids=["all", "absent"])
def test_the_covariance_of_the_replicas_is_that_of_the_honest_ones(small, links):
    run = small(n=5, attack=Mimic((0,)), gradient="weight_diversity", links=links)
    simulation, world = Simulation(run, Local(5), CPU), world_after(run, 1)
    expected = simulation.advance(world).ensemble.params.matrix.clone()
    world.ensemble.params.matrix[0] += 1
    assert simulation.advance(world).ensemble.params.matrix[1:].equal(expected[1:])


SETTINGS = {
    "noise": {"attack": Noise(2, 0.01, centred=True), "gossip": {"name": "repeated", "times": 2}},
    "dissensus": {"attack": Dissensus(2), "links": (Lossy(0.2), Table(((0, 1, 3), (1, 2, 3), (4, 3))))},
    "little": {"attack": LittleIsEnough(2), "aggregation": "clipped_gossip", "model": Mlp((8,), norm="batch")},
    "labels": {"attack": FlippedLabels(2), "local_steps": 2, "clip_norm": 0.5},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SETTINGS)
def test_workers_stacks_and_a_continued_run_agree_while_the_attackers_diverge(small, name):
    run = small(n=5, task=FEW, steps=4, metrics=[*BY_WORKERS, "gradient_noise"][: 6 + (name != "little")])
    runs = [replace(run, seed=seed, **SETTINGS[name]) for seed in (1, 0)]
    assert runs[0].attackers != runs[1].attackers
    runs = [replace(one, gradient=spoiling(*runs)) for one in runs] if name != "labels" else runs
    run, alone = runs[1], dsgd.train(runs[1])
    continued = simulate(Simulation(run, Local(5), CPU), world=world_after(run, 3))
    torch.testing.assert_close(honest_params(continued), honest_params(alone), rtol=0, atol=0)
    others = [everywhere([(0, 1), (2,), (3, 4)], lambda place: simulate(Simulation(run, place, CPU)))[0]]
    if name != "little":
        assert len(LocalBackend("cpu").packs(runs)) == 1
        others.append(LocalBackend("cpu").train_pack(runs, [(), ()])[1])
    for other in others:
        torch.testing.assert_close(honest_params(other), honest_params(alone), rtol=0, atol=1e-13)
        assert other.history == [near(row, rel=1e-9, abs=1e-12) for row in alone.history]


def test_all_that_reads_a_folder_leaves_the_attackers_out(small, tmp_path):
    run = small(task=FEW, steps=2, snapshot_every=2, attack=SignFlip(1), seed=3)
    folder = Path(tmp_path, "attacked")
    honest = honest_params(dsgd.train(run, out=folder))
    mean = {name: leaf.mean(dim=0) for name, leaf in honest.items()}
    torch.testing.assert_close(dsgd.load(folder).model().state_dict(), mean)
    replicas = finished_run(folder, 2)[1].params
    torch.testing.assert_close(dict(replicas), honest)
    assert read_snapshot(snapshot_path(folder, 2), replicas.layout).matrix.equal(replicas.matrix)
    start = world_after(small(pretraining={"name": "saved", "path": str(folder)}), 0).ensemble.params
    torch.testing.assert_close({name: leaf[0] for name, leaf in start.items()}, mean, rtol=0, atol=1e-7)


def _own(y, **options):
    rows = list(zip(np.random.default_rng(0).normal(size=(len(y), 3)).astype(np.float32), y, strict=True))
    return from_torch(rows, rows, **options)


CLASSES = np.arange(16) % 4
LABELS = {
    "classes": lambda: {"task": FEW},
    "one full batch for all": lambda: {"task": FEW, "batch_size": "full"},
    "two classes": lambda: {"task": {"name": "xor", "test_size": 8}, "model": "two_layer"},
    "read when needed": lambda: {"task": _own(CLASSES, lazy=True)},
    "probabilities": lambda: {"task": _own(np.eye(4)[CLASSES] * 0.6 + 0.1)},
    "blended": lambda: {"task": FEW, "augment": ["mixup"]},
    "tokens": lambda: {"task": Text(train_size=16, test_size=4, context=4, labels="each"), "model": "gpt"},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", LABELS)
def test_labels_are_flipped_for_the_attackers_alone(small, name):
    run = small(**LABELS[name]())
    true, attacked = (Simulation(one, Local(4), CPU) for one in (run, replace(run, attack=FlippedLabels((1, 2)))))
    (x, y), batch = true.feed.examples(1), attacked.replicas.objective(1)
    flipped = y.flip(-1) if y.is_floating_point() else run.task.data.load().classes - 1 - y
    assert batch.x.equal(x)
    assert batch.y.equal(torch.cat([y[:1], flipped[1:3], y[3:]]))
    assert attacked.data.train.y.equal(true.data.train.y)


def test_a_position_that_does_not_count_stays_so():
    assert FlippedLabels().relabel(torch.tensor([[[0, -100, 3]]]), 5).tolist() == [[[4, -100, 1]]]
