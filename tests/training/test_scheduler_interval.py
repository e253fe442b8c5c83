"""Torch's schedulers step per epoch as in a plain PyTorch loop."""

import shutil
from copy import deepcopy
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import torch
from torch.optim import lr_scheduler

import dsgd
from dsgd.checks.fit import check
from dsgd.config_parsing import load_config
from dsgd.data import Digits
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.provenance.fingerprint import key
from dsgd.storage import read_events
from dsgd.training import Warmup, per_epoch, per_step
from dsgd.training.simulation import Simulation

DECAY = partial(lr_scheduler.ExponentialLR, gamma=0.8)
NAMED = {"name": "torch", "kind": "ExponentialLR", "options": {"gamma": 0.8}}
BY_EPOCH = NAMED | {"interval": "epoch"}


def warm_cosine(optimizer, length=3):
    parts = [lr_scheduler.LinearLR(optimizer, 0.1, total_iters=2), lr_scheduler.CosineAnnealingLR(optimizer, length)]
    return lr_scheduler.SequentialLR(optimizer, parts, [2])


def small(rate, **settings):
    usual = {"task": Digits(48, 20), "n": 1, "topology": "complete", "batch_size": 16, "lr": 0.2, "epochs": 5}
    return dsgd.Run(learning_rate=rate, **usual | settings)


class Crash:
    def measured(self, row):
        if row["step"] == 9:
            raise ZeroDivisionError


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The epoch parameter")  # SequentialLR's own call, in torch 2.6
@pytest.mark.parametrize(("rate", "create"), [(BY_EPOCH, DECAY), (per_epoch(warm_cosine), warm_cosine)])
def test_a_run_equals_a_plain_loop_also_after_a_resume(rate, create, tmp_path):
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10)).double()
    run = small(rate, model=deepcopy(model), dtype="float64")
    feed, optimizer = Simulation(run, Local(1), torch.device("cpu")).feed, torch.optim.SGD(model.parameters(), lr=0.2)
    scheduler = create(optimizer)
    for epoch in range(5):
        for batch in map(feed.batch, range(3 * epoch, 3 * epoch + 3)):
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(batch.x[0]), batch.y[0]).backward()
            optimizer.step()
        scheduler.step()

    with pytest.raises(ZeroDivisionError):
        dsgd.train(run, out=tmp_path / "run", checkpoint_every=7, observers=[Crash()])
    assert any((tmp_path / "run" / "checkpoints").iterdir())
    for result in (dsgd.train(run), dsgd.train(run, out=tmp_path / "run", resume=True)):
        torch.testing.assert_close(result.model().state_dict(), model.state_dict(), rtol=0, atol=1e-12)


@pytest.mark.parametrize(("rate", "by_step"), [(BY_EPOCH, NAMED), (per_epoch(DECAY), DECAY)])
def test_the_rates_follow_epochs_of_a_fractional_length(rate, by_step):
    run = replace(small(rate), batch_size=20, steps=13)
    assert [run.rates.at(step, 13) for step in range(13)] == pytest.approx(
        [0.2 * 0.8 ** (step * 20 // 48) for step in range(13)]
    )
    assert key(small(rate)) != key(small(by_step))


def test_a_configuration_holds_the_interval_in_steps():
    rates = small(BY_EPOCH).rates
    assert rates.interval == (3, 6, 9, 12)
    assert load_config(small(rates, lr=None).describe()).learning_rate == rates


@pytest.mark.parametrize("interval", ["epochs", 3, [0]])
def test_another_interval_is_refused(interval):
    with pytest.raises(UserError, match="interval"):
        small(NAMED | {"interval": interval})


@pytest.mark.parametrize(
    ("rate", "length", "remedy"),
    [
        (NAMED, {"epochs": 2}, "learning_rate.interval=epoch"),
        (NAMED | {"warmup": 2}, {"epochs": None, "rounds": 3, "local_steps": 2}, "learning_rate.interval=round"),
        (DECAY, {"epochs": 2}, "per_epoch or dsgd.training.per_step"),
        (Warmup(DECAY, 2), {"epochs": None, "rounds": 3, "local_steps": 2}, "per_round"),
    ],
)
def test_a_run_by_epochs_or_rounds_needs_the_interval(rate, length, remedy):
    with pytest.raises(UserError, match=f"^learning_rate.interval: .*{remedy}"):
        check(small(rate, **length))
    by_steps = small(rate, epochs=None, steps=6)
    check(by_steps)
    with pytest.raises(UserError, match=remedy):
        check(by_steps.with_settings(**length))


@pytest.mark.parametrize("rate", [NAMED | {"interval": "step"}, per_step(DECAY)])
def test_a_scheduler_may_step_per_step(rate):
    run = small(rate, epochs=2)
    for changed in (run, run.with_settings(lr=0.2, seed=1), replace(run, seed=1)):
        check(changed)
        assert [changed.when(step).lr for step in range(6)] == pytest.approx([0.2 * 0.8**step for step in range(6)])


def test_per_step_changes_no_run():
    assert key(small(per_step(DECAY))) == key(small(DECAY))
    assert {small(NAMED | {"interval": "step"}), small(NAMED)} == {small(NAMED)} != {small(BY_EPOCH)}


def test_epochs_of_one_step_need_no_interval():
    run = small(DECAY, batch_size="full")
    check(run)
    assert run.when(2).lr == pytest.approx(0.2 * 0.8**2)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "rate"), [("named", NAMED), ("function", DECAY)])
def test_a_folder_of_0_3_0_opens_and_resumes(name, rate, tmp_path):
    """That release trained the first 2 steps of these runs, with a checkpoint at step 1."""
    folder = shutil.copytree(Path(__file__).with_name("scheduler_runs_0_3_0") / name, tmp_path / "run")
    run = small(rate, model={"name": "mlp", "widths": [2]}, epochs=None, steps=4)
    assert dsgd.load(folder).history[-1]["step"] == 2
    resumed = dsgd.train(run, out=folder, resume=True)
    assert [event["step"] for event in read_events(folder) if event["event"] == "resumed"] == [1]
    torch.testing.assert_close(resumed.params, dsgd.train(run).params, rtol=0, atol=1e-6)
