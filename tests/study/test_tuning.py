"""Tuning keeps away from rates that fail, widens its grid, and never reads the test set."""

import json
import math
from dataclasses import replace
from functools import partial

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch.utils.data import TensorDataset

import dsgd
from dsgd.data import Digits, HeldOut, IndexLists, Regression, from_torch
from dsgd.errors import InputError, KnobError
from dsgd.learning_task.task import mini_batches
from dsgd.models import Linear
from dsgd.study import Key
from dsgd.sweeps.tuning import choose_rate

X = None  # a run that diverged
RULE = {  # scores by rate; the best rate, the failed ones, and the next to train
    "inside": ({0.1: [0.7], 0.2: [0.9], 0.4: [0.8]}, 0.2, (), None),
    "next to a divergence": ({0.05: [0.6], 0.1: [0.7], 0.2: [0.9], 0.4: [X]}, 0.1, (0.4,), None),
    "one seed diverges": ({0.05: [0.6], 0.1: [0.7], 0.2: [0.9], 0.4: [0.95, X]}, 0.1, (0.4,), None),
    "one seed collapses": ({0.05: [0.6], 0.1: [0.7], 0.2: [0.9], 0.4: [0.95, 0.12]}, 0.1, (0.4,), None),
    "slow is no failure": ({0.1: [0.12], 0.2: [0.9], 0.4: [0.8]}, 0.2, (), None),
    "at the top": ({0.57: [0.7], 0.8: [0.8], 1.13: [0.9]}, 1.13, (), 1.6),
    "at the bottom": ({0.28: [0.9], 0.4: [0.8]}, 0.28, (), 0.2),
    "pushed to the bottom": ({0.28: [0.8], 0.4: [0.9], 0.57: [X]}, 0.28, (0.57,), 0.2),
    "none left": ({0.2: [0.9], 0.4: [X]}, None, (0.4,), 0.1),
    "all diverge": ({0.2: [X], 0.4: [X]}, None, (0.2, 0.4), 0.1),
    "a far failure": ({0.01: [0.6], 0.1: [0.9], 1.0: [X]}, 0.01, (1.0,), 0.32),
    "a single rate": ({0.2: [0.9, X]}, 0.2, (0.2,), None),
    "a tie": ({0.1: [0.7], 0.2: [0.9], 0.4: [0.9], 0.8: [0.8]}, 0.2, (), None),
    "a fine grid": ({1.0: [0.7], 1.01: [0.8]}, 1.01, (), 1.02),
}


@pytest.mark.parametrize(("scores", "best", "failed", "wanted"), RULE.values(), ids=RULE)
def test_the_rule(scores, best, failed, wanted):
    choice = choose_rate(scores, untrained=0.1, room=1)
    assert (choice.best, choice.failed, choice.wanted) == (best, failed, wanted)
    assert choose_rate(scores, untrained=0.1).wanted is None


@pytest.mark.parametrize("case", ["a single rate", "none left"])
def test_there_is_no_remark_without_a_choice(case):
    assert choose_rate(RULE[case][0], untrained=0.1).remark == ""


def test_a_collapse_is_judged_by_the_untrained_model():
    # 0.5 is chance for two classes, and far above it for a hundred.
    scores = {0.05: [0.8], 0.1: [0.85], 0.2: [0.9], 0.4: [0.5]}
    assert [choose_rate(scores, untrained).best for untrained in (0.5, 0.01, -math.inf)] == [0.1, 0.2, 0.2]
    assert choose_rate(scores, 0.5, margin=False).best == 0.2
    assert "0.2 scores higher than 0.1, but lies next to one that fails" in choose_rate(scores, 0.5).remark


@pytest.mark.slow
@settings(max_examples=100, derandomize=True, deadline=None)
@given(st.lists(st.none() | st.floats(0, 1), min_size=2, max_size=6), st.floats(1.01, 10))
def test_no_choice_touches_a_divergence_and_no_rate_is_wanted_twice(values, ratio):
    rates = [0.1 * ratio**k for k in range(len(values))]
    choice = choose_rate({rate: [value] for rate, value in zip(rates, values, strict=True)}, 0.1, room=1)
    if choice.best is not None:
        at = rates.index(choice.best)
        assert None not in values[max(0, at - 1) : at + 2]
    assert choice.wanted is None or (choice.wanted > 0 and choice.wanted not in rates)


def least_squares(lr, algorithm="consensus", seed=0):
    data, recipe = Regression(), {"batch_size": 16, "steps": 12, "algorithm": algorithm, "seed": seed}
    return dsgd.Run(data, Linear(), "ring", n=4, lr=lr, **recipe)


@pytest.mark.slow
def test_each_arm_gets_the_rate_that_its_own_edge_allows(tmp_path, monkeypatch):
    arms = {"algorithm": ["consensus", "centralized"], "seed": [5, 6]}
    asked = {"lr": [0.0125, 0.025], "by": ["algorithm"], "validation": 0.25, "tune_on": {"seed": [0]}, "widen": 7}
    tuned = dsgd.tune(least_squares, **asked, out=tmp_path, **arms)
    ring, centralized = (tuned.rate(algorithm=name) for name in arms["algorithm"])
    assert 0.025 < ring < centralized
    rates = dict(zip(arms["algorithm"], (ring, centralized), strict=True))
    wanted = [{"algorithm": name, "seed": seed, "lr": rates[name]} for name in rates for seed in arms["seed"]]
    assert dict(tuned) == {Key(**one).without(["lr"]): least_squares(**one) for one in wanted}
    assert "test_accuracy_mean_model on held-out" in str(tuned)
    for column in ("train_loss_mean_model", "consensus_distance"):
        assert "held-out" not in str(dsgd.study.Tuned(tuned, tuned.choices, column, -1))
    assert f"algorithm=consensus lr={ring:g}  (0.0125: " in str(tuned)

    # The score is the accuracy on the last quarter of the training examples, with the seed of the tuning.
    run = least_squares(ring)
    held = replace(run, task=dsgd.Task(HeldOut(Regression(), len(Regression().load().train) // 4)))
    score = tuned.choices[Key(algorithm="consensus")].means[ring]
    assert score == pytest.approx(dsgd.train(held).history[-1]["test_accuracy_mean_model"])

    # The arms pair by seed although their rates differ, and the same folder shows no tuning run among them.
    found = dsgd.sweep(tuned, tmp_path)
    one, other = (found.final("consensus_distance", algorithm=name) for name in rates)
    assert [*one.minus(other).values] == [Key(seed=5), Key(seed=6)]
    assert f"consensus & {ring:g} & 2" in found.latex()
    assert len(dsgd.load_runs(tmp_path)) == 4

    monkeypatch.setattr("dsgd.sweeps.trainer.train_group", lambda *_: pytest.fail("a finished run was trained again"))
    assert dict(dsgd.tune(least_squares, **asked, out=tmp_path, **arms)) == dict(tuned)


@pytest.mark.slow
def test_without_classes_the_lowest_loss_decides():
    x = torch.randn(64, 3, generator=torch.Generator().manual_seed(0))
    data = from_torch(*[TensorDataset(x, x.sum(dim=1, keepdim=True))] * 2)

    def make(lr):
        return dsgd.Run(data, Linear(), "ring", n=3, lr=lr, batch_size=8, steps=3)

    tuned = dsgd.tune(make, lr=[0.01, 0.02, 0.04, 0.08], validation=16)
    assert (tuned.column, tuned.rate() > 0.08) == ("test_loss_mean_model", True)


def on_digits(lr, seed=0):
    return dsgd.Run(Digits(64, 8), Linear(), "ring", n=3, lr=lr, batch_size=4, steps=3, seed=seed)


@pytest.mark.slow
def test_a_rate_at_the_end_warns_and_a_column_of_your_own_decides():
    with pytest.warns(UserWarning, match="the learning rate 0.01 is at an end"):
        tuned = dsgd.tune(on_digits, lr=[0.01, 0.02], validation=16, minimize="consensus_distance", widen=0)
    assert dict(tuned) == {Key(): on_digits(0.01)}
    with pytest.raises(KnobError, match=r"got 'distance'; expected one of .*consensus_distance"):
        dsgd.tune(on_digits, lr=[0.01, 0.02], validation=16, minimize="distance")
    with pytest.raises(InputError, match=r"\(failed\).*begin with lower ones"):
        dsgd.tune(least_squares, lr=[1e8, 1e9], validation=16, widen=0)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:lr. the learning rate")
def test_a_run_whose_twins_borrow_is_tuned_and_keeps_them():
    def make(lr):
        return replace(least_squares(lr), optimizer="adamw", twins=["rotated"], borrow_preconditioner=True)

    tuned = dsgd.tune(make, lr=[0.01, 0.02], validation=16, widen=0)
    assert [*tuned.values()] == [make(tuned.rate())]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:lr. the learning rate")
def test_index_lists_keep_their_examples_except_those_held_out(tmp_path, monkeypatch):
    x = torch.arange(48.0)[:, None]
    lists = [[*range(first, first + 16)] for first in (0, 16, 32)]
    (file := tmp_path / "lists.json").write_text(json.dumps(lists), "utf-8")
    task = dsgd.Task(from_torch(*[TensorDataset(x / 64, torch.arange(48) % 2)] * 2), IndexLists(str(file)))
    tried, train = [], dsgd.sweeps.sweep.train_runs
    monkeypatch.setattr(
        "dsgd.sweeps.tuning_job.train_runs", lambda runs, **how: tried.extend(runs.values()) or train(runs, **how)
    )
    dsgd.tune(lambda lr: replace(on_digits(lr), task=task), lr=[0.1, 0.2], validation=16, widen=0)

    data = tried[0].task.data.load()
    held_out = {*64 * data.test.x[:, 0]}
    shards = mini_batches(tried[0].task, data, 3, 4, 0).shards
    assert len(held_out) == 16
    assert [{*64 * data.train.x[shard, 0]} for shard in shards] == [{*one} - held_out for one in lists]


def with_fixed_peak(lr, seed):
    cycle = partial(torch.optim.lr_scheduler.OneCycleLR, max_lr=0.1, total_steps=3, cycle_momentum=False)
    return dsgd.Run(Digits(64, 8), Linear(), n=3, learning_rate=cycle, lr=lr, batch_size=4, steps=3, seed=seed)


@pytest.mark.parametrize(
    ("changes", "knob"),
    [
        ({"lr": 0.1}, "lr"),
        ({"lr": [0.1, 0.0]}, "lr"),
        ({"lr": [0.1, 0.1]}, "lr"),
        ({"validation": 0}, "validation"),
        ({"validation": 1.5}, "validation"),
        ({"validation": 64}, "validation"),
        ({"by": "seed"}, "by"),
        ({"by": ["algorithm"]}, "by"),
        ({"by": 3}, "by"),
        ({"seed": 3}, "seed"),
        ({"tune_on": [0]}, "tune_on"),
        ({"tune_on": {"n": [4]}}, "tune_on"),
        ({"maximize": "a", "minimize": "b"}, "minimize"),
        ({"widen": -1}, "widen"),
        ({"make": lambda lr, seed: on_digits(0.1)}, "make"),
        pytest.param({"make": with_fixed_peak}, "make", marks=pytest.mark.slow),
        ({"make": lambda lr, seed: None}, "make"),
    ],
)
def test_a_wrong_argument_is_named_before_anything_is_written(changes, knob, tmp_path):
    with pytest.raises(KnobError) as caught:
        dsgd.tune(**{"make": on_digits, "lr": [0.1, 0.2], "validation": 8, "seed": [0], "out": tmp_path} | changes)
    assert (caught.value.knob, [*tmp_path.iterdir()]) == (knob, [])
