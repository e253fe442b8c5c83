"""The runs that are planned, the arguments that are refused, and the assumptions that a run breaks."""

from functools import partial
from statistics import fmean

import pytest
import torch

import dsgd
from dsgd.algorithms import ALGORITHMS
from dsgd.errors import KnobError
from dsgd.gossip.strategies import Partial
from dsgd.metrics import Explained
from dsgd.sam_equivalence.assumptions import broken
from dsgd.sam_equivalence.plan import Plan, plans_of
from dsgd.training.run import twin_names
from tests.helpers.algorithms import fitting

ONE_CYCLE = {
    "name": "torch",
    "kind": "OneCycleLR",
    "options": {"max_lr": 1, "total_steps": 20, "cycle_momentum": False},
}
STEP = partial(torch.optim.lr_scheduler.StepLR, step_size=5)


@pytest.mark.parametrize(
    "rate", [{"learning_rate": {"name": "cosine", "lr": 0.1, "warmup": 3}}, {"learning_rate": STEP, "lr": 0.1}]
)
def test_batches_are_totals_and_the_rate_is_fixed_or_scaled(small, rate):
    run = small(seed=7, **rate)
    for how, factors in (("fixed", (1, 1)), ("scaled", (0.5, 4))):
        runs = Plan(run, 2, (64, 8), how).runs
        assert [(total, one.batch_size, one.seed) for total in runs for one in runs[total]] == [
            (8, 2, 7),
            (8, 2, 8),
            (64, 16, 7),
            (64, 16, 8),
        ]
        for (one, _), factor in zip(runs.values(), factors, strict=True):
            assert [one.when(t).lr for t in range(20)] == pytest.approx([factor * run.when(t).lr for t in range(20)])


@pytest.mark.parametrize("schedule", [{"name": "cosine", "lr": 0.1, "warmup": 3}, ONE_CYCLE])
@pytest.mark.parametrize(
    ("rate", "scaling", "factors"),
    [
        ("scaled", None, (0.25, 4)),
        ("sqrt", None, (0.5, 2)),
        ("fixed", {"name": "sqrt", "base_batch_size": 1}, (1, 4)),
    ],
)
def test_any_schedule_follows_the_batch_size_by_the_option_or_by_the_run(small, schedule, rate, scaling, factors):
    unscaled = small(learning_rate=schedule)
    runs = Plan(small(learning_rate=schedule, lr_scaling=scaling), 1, (4, 64), rate).runs
    for (one,), factor in zip(runs.values(), factors, strict=True):
        assert [one.when(t).lr for t in range(20)] == pytest.approx([factor * unscaled.when(t).lr for t in range(20)])


def test_the_twins_are_fair_and_those_of_the_run_join_them(small):
    ((run,),) = Plan(small(twins=["own_spread", "centralized"], fair_twins=False), seeds=1).runs.values()
    assert (run.fair_twins, twin_names(run.twins)) == (True, ("centralized", "rotated", "own_spread"))


@pytest.mark.parametrize("orders", [False, True])
def test_the_antithetic_twin_and_the_shrunken_deviations_come_with_the_orders(small, orders):
    run = Plan(small(), orders=orders).first
    (explained,) = (metric for metric in run.metrics if isinstance(metric, Explained))
    assert ("antithetic_rotation" in twin_names(run.twins), explained.shrink_at) == (orders, 5 if orders else None)


@pytest.mark.parametrize(
    ("partition", "baseline", "is_trained"),
    [("iid", None, True), ("iid", False, False), ("dirichlet", None, False), ("dirichlet", True, True)],
)
def test_on_non_iid_data_the_baseline_is_trained_only_on_request(small, partition, baseline, is_trained):
    run = Plan(small(task={"name": "digits", "partition": partition}), baseline=baseline).first
    assert ("spectral_sam" in twin_names(run.twins)) == is_trained


def test_one_total_batch_size_has_one_learning_rate_in_the_whole_sweep(small):
    plans = plans_of(dsgd.grid(small, n=[8, 4], lr=[0.1, 0.3]), batches=(32, 64), rate="scaled")
    for key, plan in plans.items():
        assert [runs[0].when(0).lr for runs in plan.runs.values()] == pytest.approx([2 * key["lr"], 4 * key["lr"]])


def test_rates_that_differ_with_n_belong_to_their_own_totals(small):
    runs = dsgd.grid(lambda n: small(n=n, lr=0.25 if n == 4 else 0.5), n=[2, 4, 8])
    plans = plans_of(runs, batches=(32,), rate="scaled")
    assert [plan.first.when(0).lr for plan in plans.values()] == pytest.approx([2, 0.5, 0.5])


def test_epochs_must_not_give_each_n_another_length():
    with pytest.raises(KnobError, match=r"^epochs: .* expected steps"):
        plans_of(dsgd.grid(dsgd.Run, n=[4, 8], epochs=[2]), batches=(64,))


@pytest.mark.parametrize(
    ("settings", "borrow", "said"),
    [
        ({}, False, "set optimizer_state=average_second_moments and --borrow-preconditioner (in Python, "),
        ({"optimizer_state": "mix_second_moments"}, True, "set optimizer_state=average_second_moments."),
        ({"optimizer_state": "average_second_moments", "local_steps": 2}, True, "set local_steps=1."),
        ({"optimizer_state": "average_second_moments"}, True, "Under that condition"),
        ({"optimizer_state": "mix_second_moments", "graph": "complete"}, True, "Under that condition"),
        ({"optimizer_state": "mix", "graph": "complete", "gossip": Partial(0.5)}, True, "set optimizer_state="),
    ],
)
def test_twins_borrow_if_asked_and_the_assumption_names_what_adamw_lacks(small, settings, borrow, said):
    ((run,),) = Plan(small(optimizer="adamw", **settings), seeds=1, borrow_preconditioner=borrow).runs.values()
    assert run.borrow_preconditioner == borrow
    assert said in broken(run, "")["an adaptive optimizer"]


def test_two_replicas_get_gaussian_points_since_a_rotation_would_give_their_own(small):
    ((run,),) = Plan(small(n=2), seeds=1).runs.values()
    assert twin_names(run.twins) == ("centralized", "average_direction_sam")


def test_the_gradients_are_compared_at_the_middles_of_intervals_and_of_rounds(small):
    assert Plan(small()).steps == [5, 15]
    assert Plan(small(steps=40), batches=(16, 32)).steps == [5, 15, 25, 35]
    assert Plan(small(steps=2), points=4).steps == [1, 2]
    assert Plan(small(local_steps=5)).steps == [7, 17]
    assert Plan(small(local_steps=2), points=4).steps == [3, 8, 13, 18]
    assert Plan(small(), points=0).steps == []


@pytest.mark.parametrize("points", [2, 4])
@pytest.mark.parametrize("power", [1, 2])
def test_a_cosine_schedule_does_not_bias_the_mean_over_the_points(small, points, power):
    """Centralized SGD's regulariser goes as the learning rate, and D-SGD's as its square."""
    run = small(learning_rate="cosine", steps=400)
    at_points, at_all = (
        fmean(run.when(t).lr ** power for t in ts) for ts in (Plan(run, points=points).steps, range(400))
    )
    assert at_points == pytest.approx(at_all, rel=0.01)


@pytest.mark.parametrize(
    ("key", "settings", "arguments"),
    [
        ("seeds", {}, {"seeds": 0}),
        ("seeds", {}, {"seeds": [0, 1]}),
        ("points", {}, {"points": -1}),
        ("points", {}, {"points": 0, "orders": True}),
        ("examples", {}, {"examples": 1.5}),
        ("batches", {}, {"batches": [10]}),
        ("batches", {}, {"batches": [8, 8]}),
        ("batches", {}, {"batches": 64}),
        ("batches", {}, {"batches": [8, 4000]}),
        ("rate", {}, {"rate": "linear"}),
        ("rate", {}, {"rate": "scaled"}),
        ("rate", {"batch_size": "full"}, {"rate": "scaled", "batches": [8]}),
        ("rate", {"lr_scaling": {"name": "linear", "base_batch_size": 4}}, {"rate": "sqrt", "batches": [8]}),
        ("topology.n", {"n": 1}, {}),
        ("algorithm", {"algorithm": "centralized"}, {}),
        ("gradient", {"gradient": "average_direction_sam"}, {}),
        ("lr_factors", {}, {"lr_factors": 2}),
        ("lr_factors", {}, {"lr_factors": [float("nan")]}),
    ],
)
def test_what_cannot_be_measured_is_refused_and_leaves_nothing(small, tmp_path, key, settings, arguments):
    with pytest.raises(KnobError) as refusal:
        dsgd.equivalence(small(**settings), **arguments, out=tmp_path / "out")
    assert refusal.value.knob == key
    assert not any(tmp_path.iterdir())


def test_a_folder_that_holds_something_else_is_refused(small, tmp_path):
    (tmp_path / "notes.txt").write_text("mine")
    with pytest.raises(ValueError, match=r"^out: "):
        dsgd.equivalence(small(), out=tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]


@pytest.mark.parametrize(
    ("settings", "names"),
    [
        ({}, []),
        ({"optimizer": torch.optim.SGD, "local_steps": 2}, []),
        ({"task": {"name": "digits", "partition": "dirichlet"}}, ["own data"]),
        ({"clip_norm": 1.0, "optimizer": "adamw"}, ["clipping", "an adaptive optimizer"]),
        ({"optimizer": partial(torch.optim.RMSprop, alpha=0.9)}, ["an adaptive optimizer"]),
        ({"optimizer": {"name": "grouped", "optimizer": "lamb"}}, ["an adaptive optimizer"]),
        ({"optimizer": lambda parameters, lr: torch.optim.Adam(parameters, lr)}, ["an adaptive optimizer"]),
        ({"optimizer": torch.optim.Rprop}, ["another optimizer"]),
        ({"optimizer": {"name": "sgd", "momentum": 0.9}}, ["momentum"]),
        ({"gradient": "sam", "starts": "own"}, ["another gradient method", "own starts"]),
    ],
)
def test_broken_assumptions_are_named(small, settings, names):
    assert [*broken(small(**settings), "")] == names
    assert "(relu)" in broken(small(**settings), "relu")["kinks"]


@pytest.mark.parametrize("name", ALGORITHMS)
def test_every_algorithm_but_the_plain_orders_has_memory(small, name):
    plain = name in ("consensus", "adapt_then_combine", "combine_then_adapt", "centralized", "dsgd", "sparta")
    plain |= name == "overlapped_gossip"  # its mean takes the mean update
    assert ("an algorithm with memory" in broken(small("path", **fitting(name)), "")) == (not plain)
