"""What attackers send, read off the steps of real runs in float64."""

from dataclasses import dataclass, replace

import numpy as np
import pytest
import torch

import dsgd
from dsgd.data import from_torch
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.gossip.attacks import Dissensus, LittleIsEnough, Mimic, Noise, SignFlip
from dsgd.gossip.links import Lossy, Table
from dsgd.gradients import Estimate, Plain
from dsgd.models import Mlp
from dsgd.training.simulation import Simulation
from tests.helpers.planted_gossip import gossip_of
from tests.helpers.quadratics import quadratic
from tests.helpers.worlds import CPU

pytestmark = pytest.mark.filterwarnings("ignore:attack")
WAVES = np.sin(np.outer(np.arange(1, 9), np.arange(1, 5)))


@dataclass(frozen=True)
class Still(Plain):
    """No gradient, so that a step is its gossip."""

    def estimate(self, objective, p, noise, memory, at):
        return Estimate(p.matrix.new_zeros(p.rows), p.like(torch.zeros_like(p.matrix)), memory)


def gossiped(run, x, step=0):
    """Return the replicas after the run's step from x (n, d)."""
    simulation = Simulation(replace(run, gradient=Still()), Local(run.n), CPU)
    world = simulation.start()
    state = world.ensemble.at(world.ensemble.params.like(torch.tensor(x)))
    return simulation.advance(replace(world, step=step, ensemble=state)).ensemble.params.matrix.numpy()


def forged(run, x, step=0):
    """Return the weighted mean of what each honest replica beside an attacker has received from attackers."""
    W, lying = run.round(step).w.toarray(), np.isin(range(run.n), run.attackers)
    weight, rest = W[:, lying].sum(axis=1), gossiped(run, x, step) - W[:, ~lying] @ x[~lying]
    assert np.abs(rest[~lying & (weight == 0)]).max(initial=0) < 1e-15
    return {i: rest[i] / weight[i] for i in np.flatnonzero(~lying & (weight > 0)).tolist()}


ROWS = np.arange(1.0, 10).reshape(3, 3)
BYZFL = [  # the examples in the documents of LPD-EPFL/byzfl, and one more output of it
    (SignFlip(), ROWS, [-4, -5, -6]),
    (SignFlip(scale=2), ROWS, [-8, -10, -12]),
    (LittleIsEnough(), ROWS, [8.5, 9.5, 10.5]),
    (Mimic(), ROWS, [1, 2, 3]),
    (LittleIsEnough(), WAVES[:5, :3], [1.3430933, 1.3033759, 0.8079695]),
]


@pytest.mark.parametrize(("attack", "honest", "expected"), BYZFL)
def test_on_the_complete_graph_each_receiver_gets_what_byzfl_sends_its_server(attack, honest, expected):
    m = len(honest)
    x = np.pad(honest, ((0, 2), (0, 1)), constant_values=7)
    found = forged(quadratic("complete", m + 2, attack=replace(attack, attackers=(m, m + 1))), x)
    np.testing.assert_allclose([found[i][:3] for i in range(m)], [expected] * m, rtol=0, atol=5e-8)


@pytest.mark.slow
@pytest.mark.parametrize("links", [(), Lossy(0.3), Table(((2, 0, 5),))], ids=["reliable", "lossy", "absent"])
@pytest.mark.parametrize("graph", ["ring", "exponential_undirected", "star"])
def test_attackers_know_the_honest_vectors_that_reach_the_receiver_and_no_others(graph, links):
    """On the ring node 4 has two attacking neighbours and no honest one."""
    run = quadratic(graph, links=links, attack=SignFlip((3, 5)))
    W = run.round(1).w.toarray()
    sent = {
        SignFlip(scale=3): lambda v, nodes: -3 * v.mean(axis=0),
        LittleIsEnough(z=-2): lambda v, nodes: v.mean(axis=0) - 2 * v.std(axis=0, ddof=len(v) > 1),
        Mimic(target=6): lambda v, nodes: WAVES[min(nodes, key=lambda j: (j - 6) % 8)],
        Noise(deviation=0, centred=True): lambda v, nodes: v.mean(axis=0),
    }
    for attack, expected in sent.items():
        found = forged(replace(run, attack=replace(attack, attackers=(3, 5))), WAVES, step=1)
        assert found
        for i, vector in found.items():
            nodes = [j for j in range(8) if (W[i, j] or i == j) and j not in (3, 5)]
            np.testing.assert_allclose(vector, expected(WAVES[nodes], nodes), rtol=0, atol=1e-13)


@pytest.mark.parametrize("strength", [0, 1, 2.5])
@pytest.mark.parametrize(("graph", "attackers"), [("ring", (0, 3, 5)), ("barbell", (1, 2, 6)), ("exponential", (0, 1))])
def test_dissensus_scales_the_honest_pull_and_freezes_gossip_at_strength_one(graph, attackers, strength):
    run = quadratic(graph, attack=Dissensus(attackers, strength))
    W, honest = run.topology(0).toarray(), ~np.isin(range(8), attackers)
    pull = W[:, honest] @ WAVES[honest] - W[:, honest].sum(axis=1, keepdims=True) * WAVES
    expected = WAVES + np.where(W[:, ~honest].any(axis=1, keepdims=True), 1 - strength, 1) * pull
    np.testing.assert_allclose(gossiped(run, WAVES)[honest], expected[honest], rtol=0, atol=2e-15)


def test_noise_is_gaussian_and_keyed_by_seed_step_and_attacker(small):
    run = small(n=8, attack=Noise((1, 5), deviation=3))
    x = np.ones((8, 610))
    first = forged(run, x)
    assert (first[0].mean(), first[0].std()) == (pytest.approx(0, abs=0.4), pytest.approx(3, rel=0.1))
    np.testing.assert_allclose(first[0], first[2], rtol=0, atol=1e-14)
    np.testing.assert_allclose(first[4], forged(replace(run, attack=Noise((5,), 3)), x)[4], rtol=0, atol=1e-14)
    for other in (first[4], forged(run, x, step=1)[0], forged(replace(run, seed=1), x)[0]):
        assert abs(np.corrcoef(first[0], other)[0, 1]) < 0.15
    between = forged(replace(run, attack=Noise((1, 3), 3)), x)
    np.testing.assert_allclose(between[2], (between[0] + between[4]) / 2, rtol=0, atol=1e-14)


def test_running_statistics_are_not_forged(small):
    """A variance with a flipped sign would make every evaluation NaN."""
    run = small(model=Mlp((8,), norm="batch"), attack=SignFlip((0,), scale=2), steps=3, metrics=["accuracy"])
    result = dsgd.train(run)
    assert all((leaf > 0.5).all() for name, leaf in result.params.items() if name.endswith("running_var"))
    assert np.isfinite(result.history[-1]["test_loss_replicas_worst"])


def test_the_seed_draws_the_attackers_and_a_larger_number_keeps_them():
    drawn = [[dsgd.Run(seed=seed, attack=Mimic(count)).attackers for count in (0, 2, 5)] for seed in range(4)]
    assert all(none == () and len(two) == 2 and {*two} < {*five} for none, two, five in drawn)
    assert len({five for *_, five in drawn}) == 4
    assert dsgd.Run(attack={"name": "noise", "attackers": [7, 2]}).attackers == (2, 7)
    assert dsgd.Run(attack=Noise(np.array([7, 2]))) == dsgd.Run(attack=Noise((2, 7)))


@pytest.mark.usefixtures("own_parts")
def test_an_attack_of_ones_own_by_name():
    @dsgd.register("attack", "by_name")
    @dataclass(frozen=True)
    class ByName(SignFlip):
        def forge(self, view):
            return torch.stack([view.own + 10 * attacker + view.receiver for attacker in view.attackers])

    attack = {"name": "by_name", "attackers": [1, 3]}
    assert forged(quadratic("complete", attack=attack), WAVES)[5] == pytest.approx(WAVES[5] + 25)
    found = forged(quadratic(attack=attack), WAVES)
    np.testing.assert_allclose([found[i] - WAVES[i] for i in (0, 2, 4)], [[10] * 4, [22] * 4, [34] * 4])


@dataclass(frozen=True)
class Idle:
    attackers: int = 1


class Scalar(Idle):
    def forge(self, view):
        return view.mean.sum()


class Floats(Idle):
    def relabel(self, y, classes):
        return y / 2


NUMBERS = [(x.astype(np.float32), x[0]) for x in np.tile(WAVES, (2, 1))]
REFUSED = [
    ({"attack": Mimic(4)}, "attack.attackers", "fewer than all 4"),
    ({"attack": Mimic((1, 4))}, "attack.attackers", "nodes from 0 to 3"),
    ({"attack": {"name": "mimic", "attackers": [1, 1]}}, "attack.attackers", "different nodes"),
    ({"attack": {"name": "mimic", "attackers": 0.25}}, "attack.attackers", "whole number"),
    ({"attack": Mimic(target=4)}, "attack.target", "from 0 to 3"),
    ({"attack": "noise", "twins": ["centralized"]}, "attack", "twin centralized"),
    ({"attack": "noise", "optimizer": "adamw", "optimizer_state": "mix"}, "optimizer_state", "expected local"),
    ({"attack": "flipped_labels", "task": from_torch(NUMBERS, NUMBERS)}, "attack", "two classes"),
    ({"attack": Idle()}, "attack", "forge or relabel"),
    ({"attack": Scalar()}, "attack", r"shape \(\) from Scalar.forge"),
    ({"attack": Floats()}, "attack", "Floats.relabel"),
]


@pytest.mark.parametrize(("settings", "key", "words"), REFUSED)
def test_refusals(small, settings, key, words):
    with pytest.raises(UserError, match=words) as error:
        dsgd.train(small(steps=1, **settings))
    assert str(error.value).startswith(f"{key}: got")


def test_an_attack_without_attackers_is_no_attack(small):
    run = small(steps=3, algorithm="gradient_tracking", twins=["centralized"], fair_twins=True)
    assert dsgd.train(replace(run, attack=SignFlip(0))).history == dsgd.train(run).history


def test_an_attack_may_return_the_same_buffer_to_every_receiver():
    buffer = torch.empty(4, dtype=torch.float64)

    @dataclass(frozen=True)
    class Buffered:
        attackers: tuple = (0,)

        def forge(self, view):
            return torch.neg(view.mean, out=buffer)

    expected = gossip_of(WAVES.shape, "weighted_mean", "ring", attack=SignFlip((0,)))(WAVES)
    assert (gossip_of(WAVES.shape, "weighted_mean", "ring", attack=Buffered())(WAVES) == expected).all()
