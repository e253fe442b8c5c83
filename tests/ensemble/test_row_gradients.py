"""Fused linear layers and embeddings write the gradients of plain PyTorch straight into the rows."""

from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils.parametrizations import weight_norm

from dsgd.ensemble.kernels import network
from dsgd.ensemble.kernels.row_gradients import NARROW, product
from dsgd.ensemble.kernels.vmap import Vmapped
from dsgd.ensemble.params import Params
from tests.helpers.fusion import Calls, assert_block_is_plain, classifier

WIDTH = 48  # a square weight is no `SMALL_WEIGHT`


@pytest.fixture(autouse=True)
def rows_of_nan(monkeypatch):
    """The matrix of gradients is reused memory, which nothing may read before it is written."""
    monkeypatch.setattr(
        "dsgd.ensemble.kernels.vmap.new_matrix", lambda rows, like: like.new_full((rows, like.shape[-1]), torch.nan)
    )


def dense(**options):
    return nn.Linear(WIDTH, WIDTH, **options)


def table(**options):
    return nn.Embedding(WIDTH, WIDTH, **options)


def tokens_of(x):
    """Return tokens that repeat within a mini-batch, and that include 0 and the last one."""
    return ((x[:, :6] > 0).long() + (x[:, 6:12] > 0).long() - 1) % WIDTH


def frozen(layer, name):
    layer.get_parameter(name).requires_grad_(False)
    return layer


def without_gradient(x, layer):
    with torch.no_grad():
        constant = layer(x)
    return x + constant


def in_bfloat16(x, layer):
    with torch.autocast("cpu", torch.bfloat16):
        rounded = layer(x)
    assert rounded.dtype == torch.bfloat16
    return layer(x) + 1e-3 * rounded


USES = {
    "once": lambda: Calls(lambda x, layer: layer(x).relu_(), dense(bias=False)),
    "twice": lambda: Calls(lambda x, layer: layer(layer(x).tanh()), dense()),
    "also outside the layer": lambda: Calls(lambda x, layer: layer(x).tanh() @ layer.weight * layer.bias, dense()),
    "with a computed bias": lambda: Calls(
        lambda x, layer: functional.linear(layer(x), layer.weight, layer.bias.sin()), dense()
    ),
    "computed weight": lambda: weight_norm(dense()),
    "frozen weight": lambda: frozen(dense(), "weight"),
    "frozen bias": lambda: frozen(dense(), "bias"),
    "without gradient": lambda: Calls(without_gradient, dense()),
    "unused outputs": lambda: Calls(lambda x, layer, words: (layer(x), words(tokens_of(x)), x)[2], dense(), table()),
    "autocast": lambda: Calls(in_bfloat16, dense()),
    "embedding": lambda: Calls(lambda x, words: words(tokens_of(x).int()).mul_(2), table()),
    "padding": lambda: Calls(lambda x, words: words(tokens_of(x)), table(padding_idx=-1)),
    "positions": lambda: Calls(lambda x, words: x[:, None] * words(torch.arange(5)), table()),
    "embedding twice": lambda: Calls(lambda x, words: words(tokens_of(x)) * words(tokens_of(-x)), table()),
    "embedding tied to the head": lambda: Calls(
        lambda x, words: functional.linear(words(tokens_of(x)), words.weight) / WIDTH, table(padding_idx=0)
    ),
}


@pytest.mark.parametrize("use", USES)
def test_any_use_of_a_weight_has_the_gradient_of_plain_pytorch(use):
    module = classifier((WIDTH,), USES[use]())
    assert_block_is_plain(module, (WIDTH,))
    assert_block_is_plain(module, (WIDTH,), pooled=True)
    if use != "autocast":
        assert_block_is_plain(module.double(), (WIDTH,), shared=True)


def gradients_on(tokens):
    module = classifier((2,), Calls(lambda x, words, layer: layer(words(x.long())), table(), dense()))
    net = replace(network(module, "cross_entropy"), way="vmapped")
    p = Params(torch.randn(2, net.layout.d), net.layout)
    x, y = torch.tensor(tokens).float(), torch.zeros(2, 1, dtype=torch.int64)
    return Vmapped(net, strict=True).loss_and_grad(p, x, y, False, None)


def test_autograd_gets_no_gradients_of_linear_layers_and_embeddings(monkeypatch):
    returned = []

    def grad(*arguments, real=torch.autograd.grad, **options):
        returned.extend(real(*arguments, **options))
        return returned

    monkeypatch.setattr(torch.autograd, "grad", grad)
    _, gradients = gradients_on([[[0, 1]], [[2, 3]]])
    assert returned == [None] * 5
    assert gradients.isfinite().all()


@pytest.mark.parametrize("token", [-1, WIDTH])
def test_a_token_beyond_the_vocabulary_is_an_error(token):
    with pytest.raises(IndexError):
        gradients_on([[[0, 1]], [[token, 3]]])  # the survey passes only the first row


@pytest.mark.parametrize("bias", [True, False])
@pytest.mark.parametrize("examples", [NARROW - 1, NARROW])
def test_a_narrow_layer_has_the_outputs_of_plain_pytorch_in_their_usual_order(bias, examples):
    x, w, b = torch.randn(3, examples, 300), torch.randn(3, 10, 300), torch.randn(3, 10) if bias else None
    outputs = product(x, w, b)
    expected = [functional.linear(x[i], w[i], b[i] if bias else None) for i in range(3)]
    torch.testing.assert_close(outputs, torch.stack(expected), rtol=0, atol=1e-4)
    assert outputs.is_contiguous()
