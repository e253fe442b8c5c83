"""Row-wise algebra: every operation on a stack is the operation on each replica."""

from dataclasses import replace

import pytest
import torch

from dsgd.ensemble.objective import Batch, network
from dsgd.ensemble.params import Layout, Params, dot, leaf_norms, norm, stack
from dsgd.models import MODELS


@pytest.fixture
def leaves():
    torch.manual_seed(0)
    return {"weight": torch.randn(4, 3, 2), "bias": torch.randn(4, 3), "scale": torch.randn(4)}


def test_a_stack_gives_back_its_leaves_as_views(leaves):
    p = stack(leaves)
    assert p.matrix.shape == (4, 10)
    assert list(p) == list(leaves)
    for name, leaf in leaves.items():
        assert torch.equal(p[name], leaf)
        assert p[name].untyped_storage().data_ptr() == p.matrix.untyped_storage().data_ptr()


def test_norm_and_dot_are_each_replicas_own(leaves):
    p = stack(leaves)
    rows = [torch.cat([leaf[j].reshape(-1) for leaf in leaves.values()]) for j in range(4)]
    torch.testing.assert_close(norm(p), torch.stack([r.norm() for r in rows]))
    torch.testing.assert_close(dot(p, p), torch.stack([r @ r for r in rows]))


def test_a_number_a_replica_scales_only_that_replica(leaves):
    p = stack(leaves)
    factors = torch.tensor([1.0, 2.0, 0.0, -1.0])
    scaled = p * factors
    for j, factor in enumerate(factors):
        torch.testing.assert_close(scaled["weight"][j], leaves["weight"][j] * factor)


def test_leaf_norms_spread_each_leafs_norm_over_its_numbers(leaves):
    norms = leaf_norms(stack(leaves))
    torch.testing.assert_close(norms[2, :6], leaves["weight"][2].norm().expand(6))
    torch.testing.assert_close(norms[2, 6:9], leaves["bias"][2].norm().expand(3))


def test_layout_of_a_single_row_has_no_replica_axis():
    layout = Layout(("a", "b"), ((2, 2), ()))
    found = layout.leaves(torch.arange(5.0))
    assert found["a"].tolist() == [[0, 1], [2, 3]]
    assert found["b"].item() == 4


@pytest.mark.slow
@pytest.mark.parametrize("name", ["neural_lm", "transformer", "resnet8", "linear"])
@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
def test_gradients_through_all_leaves_are_those_through_each_leaf(name, dtype, monkeypatch):
    """To the last bit, the sign of zeros included."""
    torch.manual_seed(0)
    shape = (1, 8, 8) if name in ("resnet8", "linear") else (5,)
    net = replace(network(MODELS[name]().build(shape, 7).to(dtype), "cross_entropy"), way="vmapped")
    p = Params(0.1 * torch.randn(3, net.layout.d, dtype=dtype), net.layout)
    batch = Batch(net, torch.randint(0, 7, (3, 4, *shape)).to(dtype), torch.randint(0, 7, (3, 4)))
    found = batch.loss_and_grad(p)
    monkeypatch.setattr(Layout, "leaves", lambda self, numbers: {name: self.leaf(numbers, name) for name in self.names})
    loss, grads = batch.loss_and_grad(p)
    assert torch.equal(found[0], loss)
    bits = torch.int32 if dtype == torch.float32 else torch.int64
    assert torch.equal(found[1].matrix.view(bits), grads.matrix.view(bits))


def test_arithmetic_keeps_names():
    p = Params(torch.ones(2, 3), Layout(("a",), ((3,),)))
    assert dict((p + p) - p * 0.5)["a"].tolist() == [[1.5] * 3] * 2
