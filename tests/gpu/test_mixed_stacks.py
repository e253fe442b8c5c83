"""On a GPU too, stacked runs with different learning rates have the numbers that they have alone."""

import random

import pytest

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.training.batched_runs import BatchedRuns
from tests.helpers.mixed_stacks import CASES, accepted, check_each_as_alone

pytestmark = pytest.mark.gpu

QUICK = {"consensus", "qg_dsgdm", "churn"}


def cases():
    for name in CASES:
        quick = random.Random(name).choice(accepted(name)) if name in QUICK else None
        for place, optimizer in enumerate(accepted(name)):
            marks = () if optimizer == quick else pytest.mark.thorough
            yield pytest.param(name, optimizer, marks=marks, id=f"{name}-{place}")


@pytest.mark.parametrize(("name", "optimizer"), [*cases()])
def test_each_run_of_a_mixed_stack_equals_that_run_alone(name, optimizer):
    check_each_as_alone(name, optimizer, 1, "cuda")


def test_rates_share_a_stack_whose_arithmetic_would_fill_a_cpu():
    runs = [dsgd.Run(n=16, batch_size=64, lr=lr) for lr in (0.1, 0.2, 0.3)]
    assert [len(LocalBackend(device).packs(runs)) for device in ("cpu", "cuda")] == [3, 1]


def test_a_step_with_changing_rates_does_not_wait(small, no_waiting):
    runs = [small(learning_rate={"name": "cosine", "lr": lr}, gradient_noise=lr) for lr in (0.1, 0.2)]
    batch = BatchedRuns(runs, LocalBackend("cuda").torch_device())
    world = batch.advance(batch.start())
    no_waiting()
    assert batch.advance(batch.advance(world)).step == 3
