"""Compute losses and gradients of a network for many replicas at once; a fixed rule chooses the implementation.

`vmapped` works for all modules and is the reference for the tests. `stacked` runs chains of linear layers as batched
products, and `captured` does the same with CUDA graphs. `in_turn` takes one replica after another: that is fastest for
convolutions, and needs the activations of one replica only. `two_layer` and `sim_bn` use closed-form
gradients of one network each.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.arguments import AS_IT_IS, Call
from dsgd.ensemble.kernels.batched_network import KERNELS, Network, trained
from dsgd.ensemble.kernels.criteria import Criterion, Targets
from dsgd.ensemble.kernels.examination import habits_of
from dsgd.ensemble.kernels.interface import Kernels
from dsgd.ensemble.kernels.linear_layers import chain_of, flattens_first
from dsgd.ensemble.kernels.module_copies import is_plain
from dsgd.ensemble.kernels.sequential import InTurn
from dsgd.ensemble.kernels.simplified_batch_norm import normalises_by_data
from dsgd.ensemble.kernels.two_layer import layers_of
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor, nn

MOST_VECTORIZED = 2**17  # parameters of a module that is not dsgd's own; of a larger one, arithmetic takes the time
MOST_VECTORIZED_ON_GPU = 2**20  # of any module; the activations of many larger replicas would not fit


def network(
    module: nn.Module,
    criterion: str | Criterion,
    x: Tensor | None = None,
    call: Call = AS_IT_IS,
    targets: Targets = "classes",
) -> Network:
    """Create the `Network` over a module's trained parameters, in the module's order and on their device.

    A module that is not dsgd's own is tried on some examples, the inputs `x` (B, ...): one that changes buffers or
    draws random numbers, or that gives other results for all replicas at once, is run as it is, one after another.
    """
    shapes = {name: tuple(leaf.shape) for name, leaf in trained(module).items()}
    if not shapes and criterion != "output":
        wanted = "some with requires_grad=True"
        raise KnobError("model", f"got {type(module).__name__} without a parameter to train; expected {wanted}")
    layout, way = Layout(tuple(shapes), tuple(shapes.values())), way_of(module, criterion)
    if way in ("stacked", "captured") and x is not None and x.dim() > 2 and not flattens_first(module):
        way = "vmapped"
    found = Network(module, layout, criterion, way, call=call, targets=targets)
    if way not in ("vmapped", "in_turn"):
        return found
    known = x is None or type(module).__module__.startswith("dsgd.")
    habits = habits_of(module, None if known else x, call)
    statistics = Layout(habits.buffers, tuple(tuple(module.get_buffer(name).shape) for name in habits.buffers))
    found = replace(found, way="in_turn", buffers=statistics, random=habits.random)
    pure = way == "vmapped" and not habits.buffers and not habits.random
    return replace(found, way=way) if pure and (known or x is None or _vectorizes(found, x)) else found


def way_of(module: nn.Module, criterion: str | Criterion) -> str:
    """Choose the kernels for a module by a fixed rule, never by a timing, so that the numbers stay the same.

    Vmapped kernels do not use CUDA graphs: torch.func may do things that a graph cannot record, such as copies from the
    host.
    """
    from torch import nn

    on_cpu = all(leaf.device.type == "cpu" for leaf in module.parameters())
    if criterion == "signed_squared_error" and layers_of(module):
        return "two_layer"
    if criterion == "signed_squared_error" and normalises_by_data(module):
        return "sim_bn"
    if criterion != "output" and chain_of(module):
        return "stacked" if on_cpu else "captured"
    convolves = any(isinstance(layer, nn.Conv2d) for layer in module.modules())
    large = not on_cpu and sum(leaf.numel() for leaf in module.parameters()) > MOST_VECTORIZED_ON_GPU
    return "in_turn" if convolves or large else "vmapped"


def _vectorizes(network: Network, x: Tensor) -> bool:
    """True if a small module gives the same gradients for two replicas at once as for one after the other."""
    import torch

    if network.layout.d > MOST_VECTORIZED or not is_plain(network.module):
        return False
    row = torch.cat([leaf.detach().reshape(-1) for leaf in trained(network.module).values()])
    p, x = Params(torch.stack([row, 0.9 * row]), network.layout), torch.stack([x, x])
    y = torch.zeros(x.shape[:2], dtype=torch.int64, device=x.device)
    try:
        if network.targets != "classes":
            outputs = network.kernels.logits(p, x, False)
            y = y.new_zeros(outputs.shape[:-1]) if network.targets == "positions" else torch.ones_like(outputs)
        at_once = replace(network, way="vmapped")
        one = InTurn(network, graphs=False).loss_and_grad(p, x, y, False, None)[1]
        with filtered_warnings("error", "There is a performance drop"):  # vmap would loop, and say so
            other = at_once.kernels.loss_and_grad(p, x, y, False, None)[1]
            with torch.no_grad():  # torch takes other kernels then, as for recurrent layers
                at_once.judging.kernels.logits(p, x[0], True)
    except Exception:  # torch's vmap refuses changes in place, hooks, and branches that depend on numbers
        return False
    return torch.allclose(one, other, rtol=1e-3, atol=1e-5)


__all__ = ["KERNELS", "Criterion", "Kernels", "Network", "network", "trained", "way_of"]
