"""CHOCO keeps its laws and its authors' numbers, and its quick step gives those of the readable one."""

from dataclasses import dataclass, replace

import numpy as np
import pytest
import torch

import dsgd
from dsgd.algorithms import Choco
from dsgd.data import NoData
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.threads import side_by_side
from dsgd.errors import Diverged, UserError
from dsgd.gossip import Local, Partial
from dsgd.gossip.compression import COMPRESSORS, Compressed, Int8, Qsgd, RandomK, Sign, TopK, Uncompressed
from dsgd.gradients import Estimate, Plain
from dsgd.models import Mlp, Quadratic
from dsgd.optim.optimizers import Sgd
from dsgd.training.fast import choco as quick_choco
from dsgd.training.simulation import Simulation
from tests.helpers.own_algorithms import Moving
from tests.helpers.quadratics import LR, ClosedForm, end, gradients, path, quadratic
from tests.reference.ways import as_if_wide
from tests.resume.test_begun_again import assert_goes_on
from topologies import Static, Topology

CPU = torch.device("cpu")
ORDERS = ("consensus", "adapt_then_combine")
# The spread after 100, 300 and 1000 steps over the first, from tune_consensus_stepsize.py of epfml/ChocoSGD.
AUTHORS = {
    (Uncompressed(), 1.0): [0.0012629, 2.6563e-07],
    (TopK(0.1), 0.2): [0.03921, 0.0067391, 1.8647e-05],
    (TopK(0.01), 0.046): [0.19769, 0.057524, 0.012011],
}


@dataclass(frozen=True)
class NoGradient(Plain):
    def estimate(self, objective, p, noise, memory, at):
        return Estimate(p.matrix.new_zeros(p.rows), p * 0.0, memory)


def gossiped(algorithm, steps, n=25, d=2000, shift=0.0):
    """The replicas at the start and after each of these steps on a ring, from x[i, j] = sin((i + 1) (j + 1))."""
    settings = {"batch_size": 1, "dtype": "float64", "steps": steps[-1], "metrics": (), "gradient": NoGradient()}
    run = dsgd.Run(NoData(), Quadratic(d), topology=Static(Topology("ring", n)), algorithm=algorithm, **settings)
    simulation = Simulation(run, Local(n), CPU)
    world, found = simulation.start(), [np.sin(np.outer(np.arange(1, n + 1), np.arange(1, d + 1))) + shift]
    world.ensemble.params.matrix.copy_(torch.from_numpy(found[0]))
    while world.step < steps[-1]:
        world = simulation.advance(world)
        found += [world.ensemble.params.matrix.numpy().copy()] if world.step in steps else []
    return np.array(found)


def spreads(compressor, gamma, steps, **sizes):
    x = gossiped(Choco(compressor, gamma, "consensus", "zero"), steps, **sizes)
    np.testing.assert_allclose(x[-1].mean(axis=0), x[0].mean(axis=0), rtol=0, atol=1e-12 * max(1, abs(x).max()))
    return x[1:].var(axis=1).sum(axis=1) / x[0].var(axis=0).sum()


@pytest.mark.slow
@pytest.mark.parametrize(("compressor", "gamma"), AUTHORS, ids=str)
@pytest.mark.parametrize("points", [1, pytest.param(3, marks=pytest.mark.thorough)])
def test_gossip_has_the_numbers_of_the_authors_code(compressor, gamma, points):
    expected = AUTHORS[compressor, gamma][:points]
    np.testing.assert_allclose(spreads(compressor, gamma, [100, 300, 1000][: len(expected)]), expected, rtol=5e-5)


@pytest.mark.slow
def test_gamma_has_a_narrow_window():
    low, right, high = (spreads(TopK(0.01), gamma, [200], n=8, d=200)[0] for gamma in (0.005, 0.05, 0.5))
    assert 5 * right < low < 1 < high


@pytest.mark.thorough
@pytest.mark.parametrize(("gamma", "spread"), [(0.02, 0.039), (0.07, 0.0077), (0.1, 0.049), (0.2, 1.4e6)])
def test_the_window_of_the_authors_problem(gamma, spread):
    assert spreads(TopK(0.01), gamma, [1000])[0] == pytest.approx(spread, rel=0.04)


@pytest.mark.slow
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("every", [1, 2])
def test_without_compression_it_is_d_sgd_of_its_order(order, every):
    plain = quadratic(algorithm=order, local_steps=every, gradient=ClosedForm())
    found = end(replace(plain, algorithm=Choco(Uncompressed(), order=order)), 12)
    np.testing.assert_allclose(found, end(plain, 12), rtol=0, atol=1e-14)


def test_own_starts_are_sent_from_zero():
    plain = quadratic(algorithm="adapt_then_combine", starts="own", gradient=ClosedForm())
    found = end(replace(plain, algorithm=Choco(Uncompressed(), start="zero")), 5)
    np.testing.assert_allclose(found, end(plain, 5), rtol=0, atol=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "order"), [*zip(COMPRESSORS, ORDERS * 5, strict=False)])
def test_the_mean_takes_the_mean_gradients_step_whatever_is_sent(name, order):
    x = np.array([*path(quadratic(algorithm=Choco(COMPRESSORS[name](), 0.2, order), gradient=ClosedForm()), 8)])
    steps = [-LR * gradients(one).mean(axis=0) for one in x[:-1]]
    np.testing.assert_allclose(np.diff(x.mean(axis=1), axis=0), steps, rtol=0, atol=1e-15)


@dataclass(frozen=True)
class WithoutMemory(Moving):
    def combined(self, state, x, step):
        return state.at(step.mix(TopK(0.1).compress(x, Noise(step.at.step, step.rows))))


@pytest.mark.slow
def test_mixing_compressed_replicas_loses_the_mean():
    first, last = np.linalg.norm(gossiped(WithoutMemory(), [100], n=8, d=20, shift=1.0).mean(axis=1), axis=1)
    assert last / first == pytest.approx(0.11, abs=0.005)


@pytest.mark.parametrize(
    ("settings", "sentence"),
    [
        ({"starts": "own"}, "starts: .*algorithm.start=zero"),
        ({"not_finite": "quarantine"}, "not_finite: .*sparta"),
        ({"graph": "exponential"}, "algorithm: .*not symmetric.*sparta"),
        ({"topology": {"n": 4, "schedule": "random_matching"}}, "algorithm: .*changes.*sparta"),
        ({"links": "lossy"}, "links: .*sparta"),
        ({"gossip": "adaptive"}, "gossip: "),
        ({"algorithm": {"name": "choco", "gamma": 1.5}}, "algorithm.gamma: "),
        ({"algorithm": Choco(Qsgd(unbiased=True))}, "algorithm.gamma: .*block=225"),
        ({"algorithm": {"name": "choco", "order": "first"}}, "algorithm.order: "),
        ({"algorithm": {"name": "choco", "compressor": "topk"}}, "algorithm.compressor: .*top_k"),
        ({"algorithm": {"name": "choco", "compressor": {"share": 10}}}, "algorithm.compressor.share: "),
    ],
    ids=str,
)
def test_a_run_that_cannot_work_is_refused(small, settings, sentence):
    with pytest.raises(UserError, match=f"^{sentence}"):
        dsgd.train(small(**{"algorithm": "choco"} | settings))


@pytest.mark.slow
def test_a_run_that_diverges_is_told_of_gamma(small):
    with pytest.raises(Diverged, match=r"lower algorithm\.gamma or learning_rate\.lr"):
        dsgd.train(small(algorithm=Choco(Qsgd(1, unbiased=True), 1.0), model=Mlp((64,)), dtype="float32", steps=200))


@pytest.mark.usefixtures("own_parts")
def test_a_compressor_of_ones_own_is_a_name_in_a_configuration(small):
    @dsgd.register("compressor", "halved")
    @dataclass(frozen=True)
    class Halved:
        size: int = 1

        def compress(self, p, noise):
            return Compressed.counted_as(p * 0.5, self.size)

    choco = {"name": "choco", "compressor": {"name": "halved", "size": 7}}
    assert dsgd.train(small(algorithm=choco | {"gamma": 0.3}, steps=2)).history[-1]["bytes_sent"] == 2 * 8 * 7
    with pytest.raises(UserError, match=r"^algorithm\.gamma: got none"):
        small(algorithm=choco)


def after(run, quick, spend=True, threads=1):
    simulation = Simulation(run, Local(run.n), CPU)
    assert simulation.stepper.one_pass
    simulation.stepper.one_pass, world = quick, simulation.advance(simulation.start())
    first = world.ensemble.recall("known").matrix
    before = first.clone()
    with side_by_side(threads):
        for _ in range(4):
            world = simulation.advance(world, spend)
    assert first.equal(before) != (quick and spend)
    states = (world.ensemble, *world.twins.values())
    return world.bytes_sent, [(one.params.matrix, dict(one.memory.get("algorithm", {}))) for one in states]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("choco", "settings"),
    [
        (Choco(Sign()), {"graph": "star"}),
        (Choco(Sign(True, 100), order="consensus"), {"optimizer": Sgd(momentum=0.9), "local_steps": 2}),
        (Choco(TopK(0.05), start="zero"), {"starts": "own", "gossip": Partial(0.5)}),
        (Choco(TopK(0.1, True, 64, Int8()), order="consensus"), {"optimizer": "adamw", "graph": "path"}),
        (Choco(RandomK(0.2, Qsgd())), {"twins": ["centralized", "rotated"], "fair_twins": True}),
    ],
    ids=str,
)
def test_the_quick_step_is_the_readable_one_with_any_threads(small, monkeypatch, choco, settings):
    pytest.importorskip("numba")
    monkeypatch.setattr(quick_choco, "few_rows", lambda matrix: [slice(0, 2), slice(2, 4), slice(4, 6)])
    run = small(n=5, algorithm=choco, **settings)
    with as_if_wide():
        quick = after(run, quick=True)
        torch.testing.assert_close(quick, after(run, quick=False), rtol=1e-10, atol=1e-13)
        torch.testing.assert_close(quick, after(run, quick=True, spend=False, threads=2), rtol=0, atol=0)


@pytest.mark.slow
def test_the_quick_step_goes_on_after_a_stop(small, tmp_path):
    with as_if_wide():
        assert_goes_on(small(algorithm=Choco(RandomK(0.2, Qsgd())), steps=6), tmp_path / "run", [3])
