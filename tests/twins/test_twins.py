"""Names and settings of twins, the form with one optimizer, checkpoints, several workers, and memory."""

from dataclasses import dataclass, replace
from functools import partial

import pytest
import torch

import dsgd
from dsgd.checks.fit import check
from dsgd.config_parsing import load
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.gradients import Estimate, Plain, WeightDiversity
from dsgd.gradients.covariance import Stationary
from dsgd.provenance.fingerprint import origin
from dsgd.recording.checkpoints import latest, save
from dsgd.reports.measurements import columns
from dsgd.storage.run_record import read_record
from dsgd.training.loop import simulate
from dsgd.training.memory import footprint_of, needed
from dsgd.training.memory.footprint import GAPS
from dsgd.training.run import twin_names
from dsgd.training.simulation import Simulation
from tests.helpers.allocations import bytes_of_tensors
from tests.helpers.fleets import Keeping, close
from tests.helpers.own_modules import HEALTHY, ODD, run_of
from tests.helpers.post import everywhere
from tests.helpers.worlds import CPU, corrections_for, world_after

ALL = ["centralized", "average_direction_sam", "rotated", "own_spread", "look_sam"]
UNEVEN = {"name": "digits", "train_size": 62, "test_size": 8, "partition": "shards"}
RICH = {  # all that a twin remembers or draws
    "n": 3,
    "task": UNEVEN,
    "batch_size": "full",
    "model": {"name": "mlp", "widths": [6], "norm": "batch"},
    "algorithm": "gradient_tracking",
    "gradient": "vasso",
    "optimizer": {"name": "adamw", "eps": 1e-3},
    "lr": 0.01,
    "gradient_noise": 0.1,
    "clip_norm": 1.0,
    "twins": ["centralized", "own_spread", "look_sam", {"name": "average_direction_sam", "source": "stationary"}],
    "metrics": ["consensus", "accuracy"],
    "steps": 3,
}


@dataclass(frozen=True)
class Halved:
    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        loss, grads = objective.loss_and_grad(p)
        return Estimate(loss, grads * 0.5, memory)


@pytest.mark.slow
def test_several_of_one_kind_are_numbered_read_back_and_grouped_in_reports(small, tmp_path):
    twins = ["sam", "average_direction", {"name": "sam", "rho": 0.5}, "average_direction_sam", "rotated", "rotated"]
    run = small(twins=[*twins, "plain", Plain(), "own_spread"], steps=3)
    names = ("sam", "average_direction", "sam_2", "average_direction_sam", "rotated", "rotated_2")
    names += ("plain", "centralized", "own_spread")
    assert twin_names(run.twins) == names
    end = dsgd.train(run, out=tmp_path / "run").history[-1]
    assert len({end[f"{name}_distance"] for name in names[:6]}) == 6
    assert load(tmp_path / "run" / "config.yaml", []).run == run
    record = read_record(tmp_path / "run")
    found = {one.name: one for one in columns(record.rows, record.twins)}
    assert {found[f"{name}_distance"].quantity for name in names} == {"distance_to_the_mean_model"}


def test_a_users_method_is_a_twin_by_the_name_of_its_class(small):
    found = world_after(small(twins=[Halved()], lr=0.2), 3).twins["Halved"]
    expected = world_after(small(algorithm="centralized", lr=0.1), 3).ensemble
    torch.testing.assert_close(found.params.matrix, expected.params.matrix)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"twins": [type("rotated", (Halved,), {})()]}, "twins: got the gradient method rotated, whose name"),
        ({"twins": ["rotated"], "gradient": "rotated"}, "gradient: "),
        ({"twins": ["csam"], "augment": ["mixup"]}, r"twins\[0\]: "),
        ({"twins": [{"name": "m_sam", "m": 3}], "model": RICH["model"]}, "batch_size: .* the twin m_sam"),
        ({"twins": [WeightDiversity(Stationary())], "batch_size": 1}, "batch_size: .* the twin .* fair_twins=false"),
    ],
)
def test_a_twin_that_cannot_work_is_refused(small, settings, message):
    with pytest.raises(UserError, match=message):
        check(small(**settings))


@pytest.mark.filterwarnings("error::UserWarning")
@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "qg_dsgdm"},
        {"algorithm": "diloco"},
        {"algorithm": "adapt_then_combine", "optimizer": "adamw", "lr": 0.01},
    ],
    ids=str,
)
def test_a_twin_follows_equal_replicas_unless_it_is_asked_to_have_one_optimizer(small, settings):
    run = small(topology="complete", twins=["centralized"], steps=8, **settings)
    fair, single = (dsgd.train(one).history[-1] for one in (run, replace(run, fair_twins=False)))
    assert fair["centralized_distance"] < 1e-10
    assert single["centralized_distance"] > 1e-3


@pytest.mark.slow
@pytest.mark.parametrize(("plain", "batch_size"), [(False, 4), (True, 4), (False, "full")])
def test_with_one_optimizer_a_twin_is_its_method_on_the_joint_mini_batch(small, plain, batch_size):
    """So it is wherever masks, batch statistics and clipping play no part."""
    twins = (Plain(), WeightDiversity(samples=2), WeightDiversity(samples=0), WeightDiversity(Stationary()))
    run = small(twins=twins, gradient_noise=0.3, lr=0.5, plain=plain, batch_size=batch_size, algorithm="extra")
    run = replace(run, fair_twins=False)
    simulation = Simulation(run, Local(run.n), CPU)
    before = simulation.advance(simulation.start())
    after, joint = simulation.advance(before), simulation.replicas.objective(1).joint()
    for name, method in zip(twin_names(twins), twins, strict=True):
        noise = replace(simulation.replicas.noise(1, before.ensemble.params), rows=((run.seed, 0),), path=(name,))
        w = before.twins[name].params
        expected = w.matrix - 0.5 * method.estimate(joint, w, noise, {}, run.when(1)).grads.matrix
        torch.testing.assert_close(after.twins[name].params.matrix, expected, rtol=0, atol=1e-13)


def test_finished_runs_are_trained_again_only_if_their_twins_have_changed(small):
    changed = [{"clip_norm": 1.0}, {"model": RICH["model"]}, {"model": HEALTHY["perceptron"]}]
    for settings in [{}, {"optimizer": "adamw"}, *changed]:
        assert "twins take gradients by replica" not in corrections_for(small(**settings))
        found = "twins take gradients by replica" in corrections_for(small(twins=["centralized"], **settings))
        assert found == (settings in changed)


def test_with_own_starts_fair_twins_begin_at_the_mean_model(small):
    world = world_after(small(starts="own", twins=ALL, fair_twins=True), 0)
    mean = world.ensemble.params.matrix.mean(dim=0)
    for twin in world.twins.values():
        torch.testing.assert_close(twin.params.matrix[0], mean)
    torch.testing.assert_close(
        world.twins["own_spread"].memory["twin"]["deviations"], world.ensemble.params.matrix - mean
    )


@pytest.mark.slow
@pytest.mark.parametrize("fair", [True, False])
def test_workers_and_checkpoints_change_no_number_and_twins_no_byte(small, tmp_path, fair):
    run, keeper = small(**RICH, fair_twins=fair), Keeping(2)

    def in_workers(run, blocks, **how):
        return everywhere(blocks, lambda place: simulate(Simulation(run, place, CPU), **how))[0]

    whole, first = dsgd.train(run), in_workers(run, ((0, 2), (1,)), keeper=keeper)
    close(first, whole)
    save(tmp_path, keeper.worlds[0], origin(run), 1.0)
    world = latest(tmp_path).world
    close(in_workers(run, [(j,) for j in range(3)], world=world), replace(whole, history=whole.history[-1:]))
    alone = in_workers(replace(run, twins=()), ((0, 2), (1,)))
    assert (first.bytes_crossed, first.history[-1]["bytes_sent"]) == (
        alone.bytes_crossed,
        alone.history[-1]["bytes_sent"],
    )
    assert all(torch.equal(leaf, first.params[name]) for name, leaf in alone.params.items())


@pytest.mark.slow
def test_on_the_plain_way_twins_leave_the_replicas_and_each_other_alone():
    run = run_of(ODD["counter"][0], twins=["centralized", "rotated", "own_spread"], steps=3)
    together = dsgd.train(run).history[-1]
    for twins in ([], ["own_spread"]):
        assert dsgd.train(replace(run, twins=twins)).history[-1].items() <= together.items()


@pytest.mark.slow
def test_the_estimate_of_memory_grows_with_a_twins_rows_and_memories(small):
    def of_second(twin, **settings):
        one, two = (footprint_of(small(twins=[twin] * k, **settings)).parts["twins"] for k in (1, 2))
        return (two - one) / (610 * 8)

    momentum = {"optimizer": {"name": "sgd", "momentum": 0.9}}
    single = partial(of_second, "centralized", fair_twins=False)
    assert [single(), single(**momentum)] == [1, 2]
    assert [of_second("centralized"), of_second("centralized", **momentum)] == [4, 8]
    assert [of_second("rotated", **momentum), of_second("own_spread")] == [8, 8]


@pytest.mark.slow
@pytest.mark.events
@pytest.mark.parametrize(
    "settings",
    [
        {"twins": ["centralized", "own_spread"], "fair_twins": True, "optimizer": {"name": "sgd", "momentum": 0.9}},
        {"twins": ["centralized"], "fair_twins": True},
        {"twins": ["average_direction_sam"], "fair_twins": False, "clip_norm": 1.0},
    ],
    ids=str,
)
def test_a_run_with_twins_takes_what_was_estimated(small, settings, monkeypatch):
    monkeypatch.setitem(GAPS, "heap", (1, 1))  # a count of tensors sees none
    run = small(model={"name": "mlp", "widths": [300, 300]}, n=8, steps=2, metrics=["accuracy"], **settings)
    with bytes_of_tensors() as taken:
        dsgd.train(run)
    assert 0.85 < taken.most / needed(run) <= 1.15
