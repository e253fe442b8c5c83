"""In float32 on a GPU: gradients may be rounded to TF32, and gossip never is."""

from contextlib import nullcontext

import pytest
import torch

from dsgd.backends import train
from dsgd.ensemble.kernels import arithmetic
from dsgd.ensemble.params import Scaled, as_rows
from dsgd.ensemble.perturbations import cloud
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.gossip import Local
from dsgd.gossip.mixing import neighbours, operator_by, operator_of_blocks
from tests.helpers.torch_flags import USERS_FLAGS
from topologies import Dense, Static, Topology

pytestmark = pytest.mark.gpu

RING = Static(Topology("ring", 6))(0)
PRODUCTS = {
    "dense": lambda x: operator_by(neighbours(RING), x, "dense")(x, None),
    "dense with a sum": lambda x: operator_by(neighbours(RING), x, "dense")(x, Scaled(as_rows(x), 0.5)),
    "sparse": lambda x: operator_by(neighbours(RING), x, "sparse")(x, None),
    "blocks": lambda x: operator_of_blocks([neighbours(RING)], x)(x, None),
    "blocks with a sum": lambda x: operator_of_blocks([neighbours(RING)], x)(x, Scaled(as_rows(x), 0.5)),
    "a matrix of the user": lambda x: Local(6).mix(as_rows(x), Dense(RING.sparse().toarray())).matrix,
    "samples of the replicas": lambda x: cloud(x).offsets(x[:, :6]),
}


@pytest.fixture(autouse=True)
def _restored():
    with TorchFlags.current().applied():
        yield


def test_the_simulated_gpu_rounds_where_the_flags_allow_it(gpu):
    third, one = torch.full((1, 3), 1 / 3, device="cuda"), torch.ones(3, 1, device="cuda")

    def sums():
        return (third @ one).item(), torch.conv1d(third[None], one.view(1, 1, 3)).item()

    assert sums() == (1, 1 - 2**-12)
    torch.backends.cuda.matmul.allow_tf32, torch.backends.cudnn.allow_tf32 = True, False
    assert sums() == (1 - 2**-12, 1)


@pytest.mark.parametrize("flags", ["high", "new all", "autocast"])
@pytest.mark.parametrize("product", PRODUCTS)
def test_no_product_over_replicas_is_rounded(product, flags):
    x = torch.linspace(1, 2, 6 * 64).view(6, 64)
    USERS_FLAGS.get(flags, nullcontext)()
    with torch.autocast("cuda", enabled=flags == "autocast"):
        found = PRODUCTS[product](x.cuda())
    torch.testing.assert_close(found.cpu().double(), PRODUCTS[product](x.double()), rtol=0, atol=1e-6)


def _shrinking(small, **parts):
    """Return the share of its norm that a model loses in 5 steps which hardly learn."""
    run = small(topology=Static(Topology("ring", 6)), dtype="float32", lr=1e-12, steps=5, **parts)
    first = small(topology=run.topology, dtype="float32", lr=1e-12, steps=1)
    norms = [
        sum(leaf.double().square().sum().item() for leaf in params.values()) ** 0.5
        for params in (train(run, device="cuda").params, train(first).params)
    ]
    return abs(1 - norms[0] / norms[1])


@pytest.mark.parametrize(
    ("algorithm", "precision", "flags"),
    [("dsgd", "tf32", "default"), ("gradient_tracking", "full", "high"), ("dsgd", "bf16", "medium")],
)
def test_gossip_does_not_shrink_the_model(small, algorithm, precision, flags):
    USERS_FLAGS[flags]()
    assert _shrinking(small, precision=precision, algorithm=algorithm) < 1e-5


def test_without_its_one_guard_gossip_shrinks_the_model(gpu, small, monkeypatch):
    monkeypatch.setattr(arithmetic, "unrounded_products", nullcontext)
    assert _shrinking(small, precision="tf32") > 1e-4
