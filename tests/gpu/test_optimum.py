"""On a GPU, the metric `optimum` has the numbers of the CPU."""

import pytest
import torch

import dsgd
from dsgd.ensemble.torch_flags import TorchFlags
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


def test_a_linear_model_is_recognized_where_the_caller_allows_tf32(gpu):
    x = torch.randn(60, 5, generator=torch.Generator().manual_seed(0))
    data = x, (x[:, 0] > x[:, 1]).long()
    model, optimizer = {"name": "linear", "outputs": 1}, {"name": "sgd", "weight_decay": 0.1}
    run = dsgd.Run(task=(data, data), model=model, optimizer=optimizer, metrics=["optimum"], n=3, steps=2)
    expected = train_on_cpu(run).history[-1]
    with TorchFlags.current().applied():
        torch.set_float32_matmul_precision("high")
        found = dsgd.train(run, backend={"name": "local", "device": "cuda"}).history[-1]
    assert found == pytest.approx(expected, rel=1e-2)
