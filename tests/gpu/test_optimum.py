"""On a GPU, the metric `optimum` has the numbers of the CPU."""

import pytest

import dsgd
from tests.helpers.host import train_on_cpu

pytestmark = [pytest.mark.gpu, pytest.mark.filterwarnings("ignore:metrics. optimum measures")]

CLASSES = {
    "name": "synthetic",
    "labels": "classes",
    "noise": 0.3,
    "train_size": 60,
    "dimension": 3,
    "partition": "shards",
}


@pytest.mark.parametrize(
    "settings",
    [{"task": {"name": "least_squares", "zeta": 1}}, {"task": CLASSES}, {"task": CLASSES, "model": "linear"}],
    ids=["quadratics", "logistic", "softmax"],
)
def test_the_errors_are_those_of_the_cpu(gpu, settings):
    run = dsgd.Run(**settings, n=3, batch_size="full", steps=2)
    found = dsgd.train(run, backend={"name": "local", "device": "cuda"}).history[-1]
    assert found == pytest.approx(train_on_cpu(run).history[-1], rel=1e-9)
