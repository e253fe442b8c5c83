"""Batched kernels for chains of linear layers: one batched matrix product a layer instead of n small ones.

They compute the same as `torch.func.vmap`, for linear layers and pointwise activations, without its copies. A weight's
gradient is written directly to its place in the (rows, d) matrix of gradients, whatever the stride between rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from dsgd.ensemble.alignment import aligned
from dsgd.ensemble.allocator import is_large, new_matrix
from dsgd.ensemble.kernels.criteria import REGRESSIONS, squared_loss
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.module_copies import is_plain
from dsgd.ensemble.params import Params
from dsgd.ensemble.threads import over_parts, thread_count
from dsgd.errors import InputError

if TYPE_CHECKING:
    from torch import Tensor, nn

POINTWISE = ("Tanh", "GELU", "Softplus", "ReLU")
EXAMPLES_AT_ONCE = 2**16  # over all rows together; this limits the memory of activations

Chain = Sequence[tuple[str, "nn.Module"]]


def chain_of(module: nn.Module) -> Chain | None:
    """Return the layers of a chain that these kernels support, else None.

    Shared or frozen parameters are not supported.
    """
    from torch import nn

    if type(module) is not nn.Sequential or not is_plain(module):
        return None
    layers = tuple((name, layer) for name, layer in module._modules.items() if layer is not None)
    owned = [id(leaf) for _, layer in layers for leaf in layer.parameters()]
    trained = {id(leaf) for leaf in module.parameters() if leaf.requires_grad}
    shared = len(set(owned)) < len(owned) or set(owned) != trained
    return None if shared or not all(_is_known(layer) for _, layer in layers) else layers


def flattens_first(module: nn.Module) -> bool:
    """True if a chain begins by making a vector of each input, on which these kernels work."""
    from torch import nn

    return isinstance(next(module.children()), nn.Flatten)


def only_layer(network: RowFunction) -> str | None:
    """Return the name of the linear layer that makes up a module on the CPU; None for any other."""
    from torch import nn

    chain = chain_of(network.module) if network.way == "stacked" else None
    if chain is None or not network.layout.names[0].endswith("weight"):  # pruning may leave the bias first
        return None
    layers = [(name, layer) for name, layer in chain if type(layer) is not nn.Flatten]
    return layers[0][0] if len(layers) == 1 and type(layers[0][1]) is nn.Linear else None


def is_least_squares(network: RowFunction) -> bool:
    """True for a linear regression with the squared error, on the CPU."""
    return network.targets == "numbers" and network.criterion in REGRESSIONS and only_layer(network) is not None


def _is_known(layer: nn.Module) -> bool:
    from torch import nn

    if type(layer) is nn.Flatten:
        return (layer.start_dim, layer.end_dim) == (1, -1)
    return type(layer) in (nn.Linear, *(getattr(nn, name) for name in POINTWISE))


class Stacked:
    """Kernels for modules that `chain_of` supports; each thread takes a block of rows."""

    def __init__(self, network: RowFunction) -> None:
        chain = chain_of(network.module)
        if chain is None:
            raise InputError("the module is no chain of linear layers and pointwise activations; take vmapped")
        self.network, self.chain = network, chain
        self.is_least_squares = is_least_squares(network)

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        return self._outputs(p, x.expand(p.rows, *x.shape) if shared else x, None)

    def _outputs(self, p: Params, x: Tensor, into: tuple[Tensor, Params] | None) -> Tensor:
        return self.network.call.layout.with_both_classes(_through(self.chain, p, x, into))

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        if shared:
            x, y = x.expand(p.rows, *x.shape), y.expand(p.rows, *y.shape)
        if self.is_least_squares and thread_count() == 1 and not is_large(p.matrix) and not is_large(y):
            return self._least_squares(p, x, y, weights)
        losses, grads = p.matrix.new_empty(p.rows), new_matrix(p.rows, p.matrix)

        def take(start: int, stop: int) -> None:
            for low in range(start, stop, at_once):
                part = slice(low, min(stop, low + at_once))
                share = None if weights is None else weights[part]
                losses[part] = self._fill(p.like(grads[part]), p.like(p.matrix[part]), x[part], y[part], share)

        at_once = max(1, EXAMPLES_AT_ONCE // y.shape[1])
        if p.matrix.is_cuda:
            take(0, p.rows)
        else:
            over_parts(take, p.rows)
        return losses, grads

    def _fill(self, into: Params, p: Params, x: Tensor, y: Tensor, weights: Tensor | None) -> Tensor:
        """Write the gradients into `into` and return the loss (rows,)."""
        import torch

        if self.is_least_squares:
            loss, grads = self._least_squares(p, x, y, weights)
            into.matrix.copy_(grads)
            return loss
        with torch.enable_grad():
            # A tensor that every layer depends on: autograd does not differentiate the parameters themselves.
            token = p.matrix.new_zeros((), requires_grad=True)
            losses = self.network.criterion_of(self._outputs(p, x, (token, into)), y)
            total = losses.mean(dim=1) if weights is None else (losses * weights).sum(dim=1)
            torch.autograd.grad(total.sum(), token, allow_unused=True)
        return total.detach()

    def _least_squares(self, p: Params, x: Tensor, y: Tensor, weights: Tensor | None) -> tuple[Tensor, Tensor]:
        """Return loss and gradient of a linear regression in closed form: autograd would take most of a small step."""
        import torch

        x = x.flatten(2)
        weight, *bias = [p[name] for name in p.layout.names]
        errors = torch.baddbmm(y.mT.to(x.dtype), weight, x.mT, beta=-1)  # W x - y, (rows, outputs, B)
        if bias:
            errors += bias[0].unsqueeze(2)
        loss, weighted = squared_loss(self.network.criterion, errors, weights)
        grads = torch.baddbmm(weight, weighted, x, beta=0, alpha=2).view(p.rows, -1)  # twice a product, in one call
        if bias:
            grads = torch.cat([grads, 2 * weighted.sum(dim=2)], dim=1)
        return (loss.detach(), grads.detach()) if grads.requires_grad else (loss, grads)


def _through(chain: Chain, p: Params, x: Tensor, into: tuple[Tensor, Params] | None) -> Tensor:
    """Return the outputs (rows, B, classes). With a token and gradients in `into`, prepare the backward pass."""
    from torch import nn

    for name, layer in chain:
        if isinstance(layer, nn.Flatten):
            x = x.flatten(2)
        elif isinstance(layer, nn.Linear):
            x = linear(p, f"{name}.weight", f"{name}.bias", x, into)
        else:
            x = layer(x)
    return x


def linear(p: Params, weight: str, bias: str, x: Tensor, into: tuple[Tensor, Params] | None) -> Tensor:
    """Return a linear layer's outputs for inputs x (rows, B, features); `weight` and `bias` are names in p."""
    from dsgd.ensemble.kernels.row_gradients import Place, Product, product

    w = aligned(p[weight])
    b = aligned(p[bias]) if bias in p.layout.spans else None
    if into is None:
        return product(x, w, b)
    token, found = into
    outputs: Tensor = Product.apply(x, w, b, Place(found[weight]), None if b is None else Place(found[bias]), token)
    return outputs
