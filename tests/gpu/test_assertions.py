"""An index out of range loses the GPU, so dsgd's own trials must never cause one."""

from dataclasses import dataclass

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import TensorDataset

import dsgd
from dsgd.errors import GpuError, KnobError
from dsgd.gossip import Local
from dsgd.training.simulation import Simulation
from tests.helpers.host import outside_gpu, train_on_cpu

pytestmark = pytest.mark.gpu
ASSERTION = "CUDA error: device-side assert triggered"
OUT_OF_RANGE = {
    "embedding": lambda table, index: functional.embedding(index, table),
    "gather": lambda table, index: table.gather(0, index[:, None]),
    "index": lambda table, index: table[index],
    "index on the host": lambda table, index: table[index.cpu()],
    "index_put": lambda table, index: table.index_put_((index,), table[0].clone()),
    "index_select": lambda table, index: table.index_select(0, index),
    "index_add": lambda table, index: table.index_add(0, index, table),
    "scatter": lambda table, index: table.scatter_(1, index[:, None], 1.0),
    "take": lambda table, index: table.take(index),
    "one_hot": lambda table, index: functional.one_hot(index, 2),
    "nll_loss": functional.nll_loss,
    "cross_entropy": functional.cross_entropy,
    "multi_margin_loss": functional.multi_margin_loss,
    "binary_cross_entropy": lambda table, index: functional.binary_cross_entropy(index.float(), table[0]),
}
FOUND_BY_HOST = {
    "shapes": lambda table, index: table @ table.flatten(),
    "axis": lambda table, index: table.index_select(2, index),
    "float indices": lambda table, index: functional.embedding(table, table),
    "python index": lambda table, index: table[9],
    "bincount": lambda table, index: (-index).bincount(),
    "cholesky": lambda table, index: torch.linalg.cholesky(-table),
}


def table_and_index():
    return torch.ones(2, 2, device="cuda"), torch.tensor([0, 9], device="cuda")


@pytest.mark.parametrize("name", OUT_OF_RANGE)
def test_the_simulated_gpu_is_lost_after_a_number_out_of_range(gpu, name):
    table, index = table_and_index()
    for failing in (lambda: OUT_OF_RANGE[name](table, index), table.sum, table.cpu, torch.cuda.synchronize):
        with pytest.raises(RuntimeError, match=ASSERTION):
            failing()


@pytest.mark.parametrize("name", FOUND_BY_HOST)
def test_the_simulated_gpu_survives_what_the_host_finds(gpu, name):
    table, index = table_and_index()
    with pytest.raises((RuntimeError, IndexError), match=r"^(?!CUDA error)"):
        FOUND_BY_HOST[name](table, index)
    assert table.sum() == 4


def test_the_replay_of_a_graph_asserts_too(gpu):
    (table, index), graph = table_and_index(), torch.cuda.CUDAGraph()
    index.zero_()
    with torch.cuda.graph(graph):
        table.index_select(0, index)
    index.fill_(9)
    for failing in (graph.replay, table.sum):
        with pytest.raises(RuntimeError, match=ASSERTION):
            failing()


class Categorical(nn.Module):
    """Column 0 is a category, and the others are numbers."""

    def __init__(self):
        super().__init__()
        self.category, self.head = nn.Embedding(5, 4), nn.Linear(7, 2)

    def vectors(self, categories):
        return self.category(categories)

    def forward(self, x):
        return self.head(torch.cat([self.vectors(x[:, 0].long()), x[:, 1:]], dim=1))


class Numerical(Categorical):
    def vectors(self, categories):
        return self.category.weight[:1].expand(len(categories), -1)


class CallsCuda(Categorical):
    def vectors(self, categories):
        return self.category(categories.cuda())


class VisitsGpu(Categorical):
    """It works with weights on either device, but always looks its categories up on the GPU."""

    def vectors(self, categories):
        return self.category.weight.cuda()[categories.cuda()].to(categories.device)


class Binned(Categorical):
    """A probability is its output. Only at huge weights does its tanh reach 1, and the bin after the last."""

    def forward(self, x):
        bins = (5 * self.head.weight.norm().tanh()).long().expand(len(x))
        return self.head(torch.cat([self.vectors(bins), x[:, 1:]], dim=1))[:, :1].sigmoid()


class GpuSigmoid(CallsCuda):
    def forward(self, x):
        return super().forward(x)[:, :1].sigmoid()


def run_of(model, categories=5, **settings):
    """Return a run whose last client has fewer examples than a batch."""
    x = torch.randn(18, 4, generator=torch.Generator().manual_seed(0))
    x[:, 0] = torch.arange(18) % categories
    y = (x[:, 1] > 0).long()
    clients = [*map(TensorDataset, x.split([8, 7, 3]), y.split([8, 7, 3]))]
    task = dsgd.data.per_replica(clients, TensorDataset(x[:5], y[:5]))
    return dsgd.Run(task=task, model=model, n=3, batch_size=4, steps=2, **{"metrics": ()} | settings)


def assert_same(found, expected):
    torch.testing.assert_close(dict(found.params), dict(expected.params), check_device=False)


@pytest.mark.parametrize(("model", "passes"), [(Numerical, 1), (Categorical, 2), (CallsCuda, 2), (VisitsGpu, 2)])
def test_the_padding_trial_keeps_its_nan_off_the_gpu(model, passes):
    run = run_of(model)
    assert len(Simulation(run, Local(run.n), torch.device("cuda")).replicas.objectives(0)) == passes
    on_cpu = Numerical if model is Numerical else Categorical
    assert_same(dsgd.train(run, device="cuda"), train_on_cpu(run_of(on_cpu, plain=True)))


def test_the_trial_for_probabilities_keeps_its_huge_weights_off_the_gpu():
    run = run_of(Binned, fusion="never")
    assert_same(dsgd.train(run, device="cuda"), train_on_cpu(run_of(Binned, plain=True)))
    assert run.checks.outputs.kind == "probabilities"


def test_a_module_that_needs_the_gpu_still_shows_its_probabilities():
    dsgd.train(run := run_of(GpuSigmoid, fusion="never"), device="cuda")
    assert run.checks.outputs.kind == "probabilities"


@dataclass(frozen=True)
class ThirdReplica:
    every: int = 0  # only after the last step

    def __call__(self, snapshot):
        matrix = snapshot.params.matrix
        return {"third": float(matrix[torch.tensor([2], device=matrix.device)].norm())}


def test_a_custom_metric_is_not_tried_on_fewer_replicas():
    run = run_of("linear", metrics=[ThirdReplica()])
    found, expected = dsgd.train(run, device="cuda"), train_on_cpu(run)
    assert found.history[-1]["third"] == pytest.approx(expected.history[-1]["third"], rel=1e-5)


def test_a_category_that_is_out_of_range_is_named_on_the_cpu_as_the_message_says(gpu):
    with pytest.raises(GpuError, match=f"^{ASSERTION}; a label or token is probably out of range, which device=cpu"):
        dsgd.train(run_of(Categorical, categories=6), device="cuda")
    with outside_gpu(), pytest.raises(KnobError, match="index out of range") as raised:
        dsgd.train(run_of(Categorical, categories=6), device="cpu")
    assert "Training example 17, which is on node 2" in "".join(raised.value.__notes__)
