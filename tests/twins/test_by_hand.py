"""Twins on a ring are what a plain PyTorch loop computes, for a module with batch normalisation and dropout."""

from dataclasses import replace
from functools import cache

import pytest
import torch
import torch.nn.functional as F
from torch import nn
from torch.nn.utils import clip_grad_norm_, parameters_to_vector

import dsgd
from dsgd.data import Digits
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.params import as_rows
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import stream_key
from dsgd.gossip import Local
from dsgd.training.simulation import Simulation
from dsgd.training.twins.points import rotated_deviations, rotation_of_replicas
from tests.helpers.own_modules import CPU, built
from tests.helpers.worlds import world_after

N, STEPS, LR, CLIP = 5, 4, 0.02, 1.5
ADAM = {"eps": 1e-2, "weight_decay": 0.1}
RING = sum(torch.eye(N, dtype=torch.float64).roll(k, 0) for k in (-1, 0, 1)) / 3


def module():
    return nn.Sequential(
        nn.Flatten(), nn.Linear(64, 6), nn.BatchNorm1d(6), nn.Tanh(), nn.Dropout(0.3), nn.Linear(6, 10)
    )


def run_of(**settings):
    recipe = {"optimizer": {"name": "adamw", **ADAM}, "lr": LR, "clip_norm": CLIP, "batch_size": 6, "steps": STEPS}
    return dsgd.Run(Digits(train_size=64, test_size=8), module, "ring", n=N, dtype="float64", **recipe, **settings)


@cache
def feed():
    return Simulation(run_of(), Local(N), CPU).feed


def gradients(points, step):
    """Return the clipped gradient of each replica's mini-batch at its point, with that replica's dropout masks."""
    found, net = [], built(module).double().train()
    for j, (x, y) in enumerate(zip(*feed().examples(step), strict=True)):
        nn.utils.vector_to_parameters(points[j].clone(), net.parameters())
        net.zero_grad()
        with drawing(stream_key(0, "module", step, 0, j), CPU):
            F.cross_entropy(net(x), y).backward()
        clip_grad_norm_(net.parameters(), CLIP)
        found.append(parameters_to_vector(leaf.grad for leaf in net.parameters()))
    return torch.stack(found)


class Rows:
    """Parameters (rows, d) with torch's AdamW, which treats every number by itself."""

    def __init__(self, rows):
        self.w = parameters_to_vector(built(module).double().parameters()).detach().repeat(rows, 1)
        self.optimizer = torch.optim.AdamW([self.w], LR, **ADAM)

    def step(self, grads, mixing=None):
        """Take D-SGD's step W w + u(g); without W, average the rows after their updates."""
        before, self.w.grad = self.w.clone(), grads
        self.optimizer.step()
        self.w.copy_(self.w.mean(dim=0) if mixing is None else mixing @ before + (self.w - before))


def rotated(points, name, step):
    return rotation_of_replicas(N, 0, name, "rotation", step, 1) @ (points - points.mean(dim=0))


@cache
def by_hand():
    ring, single = Rows(N), Rows(1)
    fair = {name: Rows(N) for name in ("centralized", "rotated", "own_spread", "antithetic_rotation")}
    for t in range(STEPS):
        centralized, turned, own, paired = fair.values()
        single.step(gradients(single.w.expand(N, -1), t).mean(dim=0, keepdim=True))
        centralized.step(gradients(centralized.w, t))
        turned.step(gradients(turned.w + rotated(ring.w, "rotated", t), t))
        g, around = gradients(own.w, t), gradients(own.w.mean(dim=0) + rotated(own.w, "own_spread", t), t)
        own.step(g - g.mean(dim=0) + around.mean(dim=0), RING)
        e = rotated(ring.w, "antithetic_rotation", t)
        paired.step((gradients(paired.w + e, t) + gradients(paired.w - e, t)) / 2)
        ring.step(gradients(ring.w, t), RING)
    return {"ring": ring.w, "single": single.w} | {name: rows.w.mean(dim=0) for name, rows in fair.items()}


@pytest.mark.slow
@pytest.mark.parametrize("plain", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_fair_twins(plain):
    names = ["centralized", "rotated", "own_spread", "antithetic_rotation"]
    world, expected = world_after(run_of(twins=names, fair_twins=True, plain=plain), STEPS), by_hand()
    torch.testing.assert_close(world.ensemble.params.matrix, expected["ring"], rtol=0, atol=1e-12)
    for name in names:
        torch.testing.assert_close(world.twins[name].params.matrix[0], expected[name], rtol=0, atol=1e-12)
    assert torch.pdist(torch.stack([expected["ring"].mean(dim=0), *map(expected.get, names)])).min() > 1e-3


@pytest.mark.slow
def test_a_twin_with_one_optimizer_has_masks_statistics_and_clipping_by_replica():
    world = world_after(run_of(twins=["centralized"], fair_twins=False), STEPS)
    torch.testing.assert_close(world.twins["centralized"].params.matrix, by_hand()["single"], rtol=0, atol=1e-12)


def test_the_fair_average_direction_sam_draws_a_pair_for_each_replica(small):
    run = small(n=N, twins=["average_direction_sam"], fair_twins=True, lr=0.5)
    simulation, before = Simulation(run, Local(N), CPU), world_after(run, 3)
    replicas, w = before.ensemble.params.matrix, before.twins["average_direction_sam"].params
    z = Noise(3, simulation.replicas.rows, path=("average_direction_sam",)).coefficients(N, "diversity")
    e = w.like(torch.from_numpy(z) @ (replicas - replicas.mean(dim=0)) / N**0.5)
    g = sum(simulation.replicas.objective(3).loss_and_grad(point)[1].matrix for point in (w + e, w - e)) / 2
    after = simulation.advance(before).twins["average_direction_sam"].params.matrix
    torch.testing.assert_close(after, w.matrix - 0.5 * g.mean(dim=0), rtol=0, atol=1e-14)


@pytest.mark.parametrize("n", [1, 2, 7])
def test_rotated_deviations_have_the_replicas_covariance_and_the_mean_0(small, n):
    rows = torch.randn(n, 9, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    delta, found = rows - rows.mean(dim=0), rotated_deviations(small(n=n), Local(n), as_rows(rows), "key").matrix
    torch.testing.assert_close(found.T @ found, delta.T @ delta)
    torch.testing.assert_close(found.mean(dim=0), 0 * rows[0])


def test_in_quarantine_they_have_the_covariance_of_the_replicas_that_are_left(small):
    rows = torch.randn(5, 9, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    rows[4] = torch.nan
    run = replace(small(n=5), not_finite="quarantine")
    delta, found = rows[:4] - rows[:4].mean(dim=0), rotated_deviations(run, Local(5), as_rows(rows), "key").matrix
    torch.testing.assert_close(found.T @ found / 5, delta.T @ delta / 4)
    torch.testing.assert_close(found.mean(dim=0), 0 * rows[0])


def test_a_rotation_prefers_no_direction():
    """Its mean is then the average over the replicas; 400 draws leave an error of about 0.025 in each entry."""
    mean = sum(rotation_of_replicas(4, 0, step) for step in range(400)) / 400
    assert (mean - 1 / 4).abs().max() < 0.1
