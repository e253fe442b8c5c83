"""The split on shards and the shrunk deviations give the CPU's numbers on a GPU."""

import pytest

from dsgd.data import Digits, Shards
from dsgd.metrics import Explained
from dsgd.training import Task
from tests.helpers.host import train_on_both

pytestmark = pytest.mark.gpu


@pytest.mark.parametrize(("n", "examples"), [(3, 64), (7, 7)], ids=["whole", "sampled"])
def test_the_split_on_shards(small, n, examples):
    task, metric = Task(Digits(train_size=64), Shards()), Explained(examples, draws=3, shrink_at=2)
    run = small(n=n, steps=2, model="linear", task=task, dtype="float64", metrics=[metric])
    on_gpu, on_cpu = (result.history[-1] for result in train_on_both(run))
    assert on_cpu["explained_common_drift"] > 0
    for name, value in on_cpu.items():
        assert on_gpu[name] == (pytest.approx(value, rel=1e-4, abs=1e-9) if isinstance(value, float) else value), name
