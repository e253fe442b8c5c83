"""The rivals are real centralized training: one model and one optimizer, as plain PyTorch has them."""

from dataclasses import replace

import pytest
import torch
from torch import nn

import dsgd
from dsgd.algorithms import ALGORITHMS, Centralized
from dsgd.errors import KnobError
from dsgd.metrics import Accuracy
from dsgd.sam_equivalence.plan import Plan, plans_of
from dsgd.sam_equivalence.rivals import centralized_run, twin_is_centralized
from tests.equivalence.test_command import net, realistic
from tests.equivalence.test_plan import ONE_CYCLE, STEP
from tests.helpers.algorithms import fitting

SHARDED = {"name": "digits", "train_size": 64, "partition": "shards"}


def tensors(split):
    return torch.from_numpy(split.x[:]).double(), torch.from_numpy(split.y)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "optimizer", "options"),
    [
        ({"optimizer": {"name": "adamw", "weight_decay": 0.1}}, torch.optim.AdamW, {"weight_decay": 0.1}),
        ({"optimizer": torch.optim.RMSprop, "local_steps": 2}, torch.optim.RMSprop, {}),
        ({"clip_norm": 0.05}, torch.optim.SGD, {}),
        ({"algorithm": "decentlam"}, torch.optim.SGD, {"momentum": 0.9}),
    ],
)
def test_a_rival_is_a_plain_loop_on_the_total_batch(small, settings, optimizer, options):
    module = net((), 10).double()
    run = small(task=SHARDED, model=module, batch_size="full", lr=0.02, steps=3, **settings)
    rivals = Plan(run, 1, examples=4, lr_factors=(2,)).rivals["full"]
    assert [*rivals] == [1, 2]
    last = dsgd.train(rivals[2][0]).history[-1]

    data, steps = run.task.data.load(), optimizer(module.parameters(), lr=0.04, **options)
    x, y = tensors(data.train)
    for _ in range(3):
        steps.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        nn.utils.clip_grad_norm_(module.parameters(), run.clip_norm or torch.inf)
        steps.step()
    x, y = tensors(data.test)
    losses = nn.functional.cross_entropy(module(x), y, reduction="none")
    assert last["test_example_losses_mean_model"] == pytest.approx(losses.tolist(), rel=1e-8)
    assert last["test_example_accuracies_mean_model"] == (module(x).argmax(1) == y).tolist()


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"optimizer": {"name": "sgd", "momentum": 0.9, "weight_decay": 0.1}, "local_steps": 2, "starts": "own"},
        {"model": realistic, "task": SHARDED, "gradient": "sam", "gradient_noise": 0.1},
    ],
)
def test_the_fair_twin_stands_in_only_where_it_is_the_rival(small, settings):
    run = small(steps=3, twins=["centralized"], fair_twins=True, metrics=[Accuracy(each_example=True)], **settings)
    assert twin_is_centralized(run)
    twin = dsgd.train(run).history[-1]["centralized_test_example_losses"]
    assert dsgd.train(centralized_run(run)).history[-1]["test_example_losses_mean_model"] == pytest.approx(twin)


@pytest.mark.parametrize("scaling", [None, {"name": "sqrt", "base_batch_size": 1}])
@pytest.mark.parametrize(
    "rate", [{"learning_rate": {"warmup": 3}}, {"learning_rate": ONE_CYCLE}, {"learning_rate": STEP, "lr": 0.1}]
)
def test_a_factor_multiplies_every_learning_rate_of_any_schedule(small, rate, scaling):
    run = small(lr_scaling=scaling, **rate)
    ((rival,),) = Plan(run, 1, lr_factors=(1, 3)).rivals[16].values()
    assert [rival.when(t).lr for t in range(20)] == pytest.approx([3 * run.when(t).lr for t in range(20)])


def test_every_algorithm_with_twins_has_a_rival(small):
    for name in ALGORITHMS.keys() - {"ad_psgd"}:
        assert centralized_run(small("path", **fitting(name))).algorithm == "centralized"


@pytest.mark.filterwarnings("error")
def test_a_rival_does_not_warn_that_it_has_no_replica_covariance(small):
    assert centralized_run(small(gradient="weight_diversity")).method == small().method


def test_a_run_that_insists_on_gossip_goes_without_rivals():
    class Local(dsgd.Run):
        def __post_init__(self):
            super().__post_init__()
            assert self.local_steps > 1

    with pytest.warns(UserWarning, match="^lr_factors: no centralized runs"):
        (plan,) = plans_of(Local(local_steps=2), batches=(), lr_factors=(2,)).values()
    assert plan.rivals == {512: {}}


def test_clipping_the_mean_is_never_ignored(small):
    with pytest.raises(KnobError, match=r"^algorithm: "):
        replace(small(gradient="average_direction_sam"), algorithm=Centralized(clip_mean=1))


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_diverged_rival_costs_no_seed_and_readers_see_only_the_users_runs(small, tmp_path, capsys):
    run = small(optimizer="adamw", lr=0.05, steps=3, n=2)
    found = dsgd.equivalence(run, seeds=2, points=1, examples=8, lr_factors=[1e200], out=tmp_path)
    arm = found.arms[8]
    assert (arm.seeds, arm.diverged, arm.values["test_loss_centralized_x1e+200"].n) == (2, (), 0)
    assert any("diverged in seeds 0 and 1" in note for note in found.notes)
    assert [row[1] for row in found.table.rows if row[0] == "seeds that failed: centralized ×1e+200"] == ["2 of 2"]
    assert "centralized AdamW" in found.answer
    assert "warning" not in capsys.readouterr().err

    own = dsgd.load(tmp_path, seed=1).history[-1]
    real = dsgd.train(replace(run, algorithm="centralized", seed=1, metrics=["accuracy"])).history[-1]
    values, loss = arm.by_seed[1], own["test_loss_mean_model"]
    assert values["loss_difference_vs_centralized_x1"] == pytest.approx(loss - real["test_loss_mean_model"])
    assert values["loss_difference"] == values["loss_difference_vs_fair_twin"] == loss - own["centralized_test_loss"]
