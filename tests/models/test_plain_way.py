"""Odd modules train as in a plain PyTorch loop: in every worker, and with other gradient methods and metrics."""

import pickle
from dataclasses import fields, replace

import cloudpickle
import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import dsgd
from dsgd.checks.module_check import check_of
from dsgd.ensemble.modules.state import ModuleState
from dsgd.errors import KnobError
from dsgd.gossip import Local
from dsgd.metrics import METRICS
from dsgd.metrics.equivalence import gradients_on
from dsgd.metrics.numerics.probe_loss import probe_losses
from dsgd.training.evaluation.measuring import whole_snapshot
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers import own_modules
from tests.helpers.matrices import in_turn
from tests.helpers.own_modules import CPU, HEALTHY, ODD, TEST, built, by_hand, outputs_of, run_of
from tests.helpers.post import everywhere
from tests.resume.test_begun_again import assert_goes_on

NEAR = {"rtol": 1e-4, "atol": 1e-5}


def assert_same_row(one, other):
    assert one.history[-1].keys() == other.history[-1].keys()
    for column, value in one.history[-1].items():
        wanted = other.history[-1][column]
        if value != wanted:  # a list may have places without a number
            both = (np.array(each, dtype=float) for each in (value, wanted))
            np.testing.assert_allclose(*both, rtol=1e-4, atol=1e-6, err_msg=column)


def frozen_state(module):
    """The module's state, whose tensors nothing can write to any more."""
    state = ModuleState(module)
    state.restore(copies=True, written=state.tensors)
    return state


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "as_module"),
    [
        *in_turn(
            [name for name in ODD if name not in ("compiled", "lambda and lock", "weak reference")], [True, False]
        ),
        ("lambda and lock", True),
        ("weak reference", True),
        pytest.param("compiled", True, marks=pytest.mark.thorough),  # the compiler takes seconds to import
        pytest.param("compiled", False, marks=pytest.mark.thorough),
    ],
)
def test_it_trains_as_in_a_plain_loop_and_is_left_as_it_was(name, as_module):
    make, way, remembers = ODD[name]
    module = built(make)
    before = frozen_state(module)
    run = run_of(module if as_module else make, measure_every=3)
    result, (mean, second) = dsgd.train(run), by_hand(make, run)
    torch.testing.assert_close(outputs_of(result.model()), outputs_of(mean), **NEAR)
    torch.testing.assert_close(outputs_of(result.model(1)), outputs_of(second), **NEAR)
    loss = F.cross_entropy(outputs_of(mean), TEST[1])
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(float(loss), rel=1e-4)
    assert result.kernels == result.check["way"] == (way or result.kernels)
    assert bool(run.checks.verdicts["cpu"].habits.remembered) == remembers
    assert before.differences(ModuleState(module)) == []
    assert all(leaf.grad is None for leaf in module.parameters())


def odd_layers():
    return own_modules.around(
        own_modules.Limited(16, 16),
        own_modules.GrowingTable(),
        own_modules.LateMean(None),
        own_modules.Fourier(),
        own_modules.Merging(16, 16),
    )


@pytest.mark.slow
@pytest.mark.parametrize("make", [odd_layers, own_modules.Teacher])
def test_workers_and_checkpoints_give_the_same(make, tmp_path):
    run = run_of(make, steps=3, measure_every=3)
    alone = dsgd.train(run)
    divided = everywhere(((0,), (1,)), lambda place: simulate(Simulation(replace(run), place, CPU)))[0]
    torch.testing.assert_close(divided.params, alone.params, **NEAR)
    assert_same_row(divided, alone)
    assert_goes_on(run, tmp_path / "run", [2])


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["consensus", "combine_then_adapt"])
def test_workers_send_the_parameters_that_the_pass_left(algorithm):
    run = run_of(ODD["norm limit"][0], algorithm=algorithm, steps=3, metrics=[])
    alone = dsgd.train(run)
    divided = everywhere(((0,), (1,)), lambda place: simulate(Simulation(run, place, CPU)))[0]
    torch.testing.assert_close(divided.params, alone.params, **NEAR)


@pytest.mark.slow
def test_a_module_with_closures_and_hooks_reaches_other_processes():
    module = built(lambda: nn.Sequential(own_modules.adapter_in_hook(), own_modules.Keeps()))
    module[0][0].bias.register_hook(lambda grad: 0 * grad)
    alone, divided = (
        dsgd.train(run_of(module, steps=2), backend=where) for where in (None, {"name": "processes", "actors": 2})
    )
    torch.testing.assert_close(divided.params, alone.params, **NEAR)
    torch.testing.assert_close(outputs_of(divided.model()), outputs_of(alone.model()), **NEAR)
    assert divided.check == alone.check


def test_a_module_that_pickle_changes_is_refused_in_the_worker():
    run = run_of(built(own_modules.after_accumulating))
    assert check_of(run)
    with pytest.raises(KnobError, match=r"^model: .* another in a worker"):
        dsgd.train(pickle.loads(cloudpickle.dumps(run)))


@pytest.mark.slow
def test_state_in_python_is_refused_by_name_where_it_would_be_lost(tmp_path):
    make = ODD["counter"][0]
    run = run_of(make, metrics=[])
    named = r"^model: got state in Python \(1.clock.calls\), which "
    with pytest.raises(KnobError, match=named + "another worker"):
        everywhere(((0,), (1,)), lambda place: Simulation(replace(run), place, CPU))
    with pytest.raises(KnobError, match=named + "a checkpoint"):
        dsgd.train(run, out=tmp_path / "refused", checkpoint_every=2)
    simulation = Simulation(run, Local(2), CPU)
    with pytest.raises(KnobError, match=named + "a checkpoint"):
        simulate(simulation, world=simulation.advance(simulation.start()))
    kept = dsgd.train(run, out=tmp_path / "run").model()
    torch.testing.assert_close(outputs_of(kept), outputs_of(by_hand(make, run)[0]), **NEAR)
    with pytest.raises(KnobError, match=named + "a saved model"):
        dsgd.load(tmp_path / "run", replace(run)).model()


@pytest.mark.slow
def test_each_replica_and_twin_is_evaluated_with_its_own_state():
    result = dsgd.train(run_of(ODD["running maximum"][0], steps=3, twins=["centralized"]))
    models = [result.model(j) for j in range(2)]
    losses = [float(F.cross_entropy(outputs_of(model), TEST[1])) for model in models]
    assert models[0][1].most != models[1][1].most
    assert result.history[-1]["test_loss_replicas_mean"] == pytest.approx(sum(losses) / 2, rel=1e-5)
    without = dsgd.train(run_of(ODD["running maximum"][0], steps=3))
    torch.testing.assert_close(result.params, without.params, rtol=0, atol=0)


@pytest.mark.slow
def test_the_second_pass_of_a_step_changes_nothing():
    """Else a SAM step of no length would not be a plain one."""

    def make():
        layers = own_modules.StartsFromData(), own_modules.WarmsUp(), own_modules.OwnNoise()
        return nn.Sequential(nn.Linear(8, 16), *layers, nn.Linear(16, 8), nn.Tanh(), own_modules.Teacher())

    plain, sam = (
        dsgd.train(run_of(make, gradient=method, steps=5, metrics=[]))
        for method in ("plain", {"name": "sam", "rho": 1e-30})
    )
    torch.testing.assert_close(sam.params, plain.params, **NEAR)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "twins"), [("weight_diversity", ["average_direction_sam"]), ("m_sam", []), ("tram", [])]
)
def test_gradient_methods_give_the_same_on_the_plain_way(method, twins):
    def noisy():
        return nn.Sequential(nn.Linear(8, 5), nn.BatchNorm1d(5), nn.Dropout(0.3), nn.Linear(5, 3))

    if twins:
        run = run_of(HEALTHY["batch norm and dropout"], gradient=method, steps=2, twins=twins)
    else:
        run = run_of(noisy, gradient=method, steps=2, metrics=["consensus"])
    plain = dsgd.train(replace(run, plain=True))
    for fusion, way in (("auto", "vmapped"), ("never", "in_turn")):
        fast = dsgd.train(replace(run, fusion=fusion))
        assert (fast.kernels, plain.kernels) == (way, "plain")
        torch.testing.assert_close(plain.params, fast.params, **NEAR)
        assert_same_row(plain, fast)


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{"micro_batch_size": 5, "running_statistics": "recalibrate", "starts": "own"}, {"precision": "bf16"}]
)
def test_other_settings_give_the_same_on_the_plain_way(settings):
    run = run_of(HEALTHY["batch norm and dropout"], steps=2, **settings)
    fast, plain = dsgd.train(run), dsgd.train(replace(run, plain=True))
    torch.testing.assert_close(plain.params, fast.params, **NEAR)
    assert_same_row(plain, fast)


def small_metric(name):
    kind = METRICS[name]
    few = {"examples": 6, "probe_size": 6, "pairs": 8, "probes": 2, "products": 4, "scales": (1.0, 0.25), "every": 0}
    return kind(**{field.name: few[field.name] for field in fields(kind) if field.name in few})


@pytest.mark.slow
def test_metrics_give_the_same_on_the_plain_way():
    def smooth():
        return nn.Sequential(nn.Linear(8, 3), nn.BatchNorm1d(3), nn.Tanh(), nn.Linear(3, 3))

    names = "accuracy", "gradient_noise", "equivalence", "gauss_newton", "spectrum", "head_curvature", "regulariser"
    metrics = [small_metric(name) for name in names]
    run = run_of(smooth, metrics=metrics, steps=2, dtype="float64", optimizer="adamw", lr=0.01)
    assert_same_row(dsgd.train(replace(run, plain=True)), dsgd.train(run))


def snapshot_of(make):
    simulation = Simulation(run_of(make), Local(2), CPU)
    world = simulation.advance(simulation.advance(simulation.start()))
    return whole_snapshot(simulation, world)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "merges in eval",
        "frozen average",
        "cache in evaluation",
        "complex",
        "reentrant checkpoint",
        "encoder with dropout",
        "weight norm",
        "old weight norm",
    ],
)
def test_derivatives_are_those_of_the_loss_that_is_reported(name):
    """By central differences of evaluations, which take no derivative: a merged weight would hide its factors."""
    snapshot = snapshot_of(HEALTHY.get(name) or ODD[name][0])
    loss = probe_losses(snapshot, 4)[""]
    direction = torch.randn(len(loss.point), dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    step = 1e-6 * direction
    ends = torch.stack([loss.point + step, loss.point - step])
    evaluated = replace(loss, network=replace(loss.network, derives=False)).losses(ends)
    gradient = loss.gradients(loss.point[None])[0]
    assert float(gradient @ direction) == pytest.approx(float(evaluated[0] - evaluated[1]) / 2e-6, rel=1e-4, abs=1e-8)
    sides = loss.gradients(ends)
    torch.testing.assert_close(
        loss.hessian.products(direction[None])[0], (sides[0] - sides[1]) / 2e-6, rtol=1e-4, atol=1e-6
    )
    head = snapshot.train.head(4)
    torch.testing.assert_close(gradients_on(snapshot.differentiable, head)(loss.point[None])[0], gradient)
    alone = [
        replace(loss, split=replace(loss.split, x=loss.split.x[i : i + 1], y=loss.split.y[i : i + 1])) for i in range(4)
    ]
    norms = torch.stack([one.gradients(loss.point[None]).square().sum() for one in alone])
    torch.testing.assert_close(loss.squared_gradient_norms(), norms)
