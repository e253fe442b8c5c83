"""Modules around one layer, and the comparison of a fused block with plain PyTorch."""

import warnings
from copy import deepcopy
from dataclasses import replace

import torch
from torch import nn
from torch.nn import functional

from dsgd.ensemble.kernels import network
from dsgd.ensemble.kernels.draws import Pass, drawing
from dsgd.ensemble.kernels.vmap import Vmapped
from dsgd.ensemble.modules.tensors import row_of, tensors_of
from dsgd.ensemble.params import Params

CLASSES = 3


class Calls(nn.Module):
    """Calls `function(x, *layers)`."""

    def __init__(self, function, *layers):
        super().__init__()
        self.function = function
        self.layers = nn.ModuleList(layers)

    def forward(self, x):
        return self.function(x, *self.layers)


def classifier(shape, *layers, classes=CLASSES):
    """Return the layers with a linear head, for inputs of this shape."""
    body = nn.Sequential(*layers, nn.Flatten())
    with torch.no_grad():
        width = deepcopy(body)(torch.zeros(2, *shape)).shape[1]
    return body.append(nn.Linear(width, classes))


def _gelu_and_norm(x):
    x = 0.5 * x * (1 + torch.tanh(0.8 * (x + 0.045 * x**3)))
    return x * (x.square().mean(dim=1, keepdim=True) + 1).rsqrt()


def with_formulas(*layers):
    """Return a classifier of the digits that is worth compiling. Without more layers, d is 535."""
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 7), Calls(_gelu_and_norm), *layers, nn.Linear(7, 10))


def assert_block_is_plain(module, shape, rows=3, examples=4, shared=False, pooled=False):
    """Compare a block's losses, gradients and buffers, and its evaluation afterwards, with a loop over modules."""
    like = next(module.parameters()).detach()
    net = replace(network(module, "cross_entropy"), way="vmapped", random=True, pooled=pooled)
    start, kept = (row_of(tensors_of(module), layout, like) for layout in (net.layout, net.buffers))
    p = Params(start + torch.randn(rows, len(start)).to(like) * (0 if pooled else 0.05), net.layout)
    before = kept + torch.arange(rows).to(like)[:, None]
    x = torch.randn(rows, examples, *shape).to(like)
    y = torch.randint(CLASSES, (rows, examples)).to(like.device)
    given = (x[0], y[0]) if shared else (x, y)

    during = Pass([(7, i) for i in range(rows)], 2, p.matrix, before if len(kept) else None)
    with warnings.catch_warnings():
        warnings.filterwarnings("error", "There is a performance drop")
        losses, grads = Vmapped(net.within(during), strict=True).loss_and_grad(p, *given, shared, None)
        judged = Params(torch.cat([p.matrix, *during.moved], dim=1), net.judging.layout)
        outputs = Vmapped(net.judging, strict=True).logits(judged, given[0], shared)

    wanted = []
    for i in range(rows):
        own = deepcopy(module)
        for name, numbers in (net.layout.leaves(p.matrix[i]) | net.buffers.leaves(before[i])).items():
            tensors_of(own)[name].data.copy_(numbers)
        inputs, labels = given if shared else (x[i], y[i])
        with drawing(during.seed(i), like.device):
            loss = functional.cross_entropy(own(inputs.clone()), labels)
        gradients = torch.autograd.grad(loss, [*map(own.get_parameter, net.layout.names)], materialize_grads=True)
        with drawing(0, like.device), torch.no_grad():
            evaluated = own.eval()(inputs.clone())
        after = row_of(tensors_of(own), judged.layout, like)
        wanted.append((loss.detach(), torch.cat([one.flatten() for one in gradients]), after, evaluated))
    wanted = [torch.stack(column) for column in zip(*wanted, strict=True)]
    if pooled:
        wanted[1] = wanted[1].mean(dim=0).expand(rows, -1)
    tolerance = 1e-10 if like.dtype == torch.float64 else 2e-4
    for found, plain in zip((losses, grads, judged.matrix, outputs), wanted, strict=True):
        torch.testing.assert_close(found.cpu(), plain.cpu(), rtol=0, atol=tolerance * (1 + float(plain.abs().max())))
