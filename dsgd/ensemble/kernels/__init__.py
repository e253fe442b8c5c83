"""Compute losses and gradients of a network for many replicas at once; a fixed rule chooses the implementation.

`plain` runs a user's own module as a PyTorch loop does, and judges the others before a run (`check`). `vmapped` fuses
blocks of replicas of any module. `stacked` runs chains of linear layers as batched products, and `captured` does the
same with CUDA graphs. `in_turn` takes one replica after another, for wide layers, large batches and all that vmap
refuses. `two_layer` and `sim_bn` use closed-form gradients of one network each.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.arguments import AS_IT_IS, Call
from dsgd.ensemble.kernels.batch_norm import keeping, running_statistics
from dsgd.ensemble.kernels.batched_network import KERNELS, Network
from dsgd.ensemble.kernels.check import verdict_of
from dsgd.ensemble.kernels.criteria import Criterion, Targets
from dsgd.ensemble.kernels.interface import Kernels
from dsgd.ensemble.kernels.linear_layers import chain_of, flattens_first
from dsgd.ensemble.kernels.simplified_batch_norm import normalises_by_data
from dsgd.ensemble.kernels.two_layer import layers_of
from dsgd.ensemble.modules.real import RealModule
from dsgd.ensemble.modules.tensors import layout_of, trained
from dsgd.ensemble.modules.verdict import Verdict
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor, nn


def network(
    module: nn.Module,
    criterion: str | Criterion,
    x: Tensor | None = None,
    call: Call = AS_IT_IS,
    targets: Targets = "classes",
) -> Network:
    """Create the `Network` over a module's trained parameters, in the module's order and on their device.

    With some examples, the inputs `x` (B, ...), a module that is not dsgd's own is checked against a plain PyTorch
    loop.
    """
    from torch import nn

    found = proposed(module, criterion, x, call, targets)
    if type(module).__module__.startswith("dsgd."):
        return found
    if x is None:  # fused convolutions and running statistics need the check
        convolves = any(isinstance(layer, nn.Conv2d) for layer in module.modules())
        return found.unfused("the module is not checked") if convolves or found.buffers.d else found
    found = replace(found, real=RealModule(module, prepare=keeping))
    if not x.is_floating_point():  # the kernels carry every input in the type of the parameters
        found = replace(found, call=replace(call, tokens=not call.arguments))
        x = x.to(next(iter(trained(module).values())).dtype)

    def batches(count: int) -> list[tuple[Tensor, Tensor]]:
        return [(some, _any_labels(found, some)) for some in (x[:count], x[-count:])]

    return permitted(found, verdict_of(found, batches, len(x), x))


def proposed(module: nn.Module, criterion: str | Criterion, x: Tensor | None, call: Call, targets: Targets) -> Network:
    """Create the network with the way of the fixed rule, which is right for the modules of dsgd's own models."""
    layout, way = layout_of(trained(module)), way_of(module, criterion)
    if not layout.names and criterion != "output":
        wanted = "some with requires_grad=True"
        raise KnobError("model", f"got {type(module).__name__} without a parameter to train; expected {wanted}")
    if way in ("stacked", "captured") and (
        targets == "positions" or (x is not None and x.dim() > 2 and not flattens_first(module))
    ):
        way = "vmapped"
    if way != "vmapped":
        return Network(module, layout, criterion, way, call=call, targets=targets)
    statistics = layout_of({name: module.get_buffer(name) for name in running_statistics(module)})
    return Network(module, layout, criterion, way, statistics, call=call, targets=targets)


def permitted(network: Network, verdict: Verdict) -> Network:
    """Return the network of a user's module with the way that its check permits."""
    assert network.real is not None
    habits = verdict.habits
    network.real.learn(habits)
    random = habits.random or verdict.way == "plain"
    fusion = replace(verdict.fusion, setting=network.fusion.setting, reason=verdict.reason or verdict.fusion.reason)
    return replace(network, way=verdict.way, buffers=habits.buffers, random=random, verdict=verdict, fusion=fusion)


def way_of(module: nn.Module, criterion: str | Criterion) -> str:
    """Choose the kernels for a module by a fixed rule, never by a timing, so that the numbers stay the same.

    Vmapped kernels do not use CUDA graphs: torch.func may do things that a graph cannot record, such as copies from the
    host.
    """
    on_cpu = all(leaf.device.type == "cpu" for leaf in module.parameters())
    if criterion == "signed_squared_error" and layers_of(module):
        return "two_layer"
    if criterion == "signed_squared_error" and normalises_by_data(module):
        return "sim_bn"
    if criterion != "output" and chain_of(module):
        return "stacked" if on_cpu else "captured"
    return "vmapped"  # for the passes that `fusion.plan` chooses


def _any_labels(network: Network, x: Tensor) -> Tensor:
    """Return labels of the network's kind for the inputs x."""
    import torch

    if network.targets == "classes":
        return torch.zeros(len(x), dtype=torch.int64, device=x.device)
    assert network.real is not None
    outputs = torch.ones_like(network.real.evaluate(network.call, x))
    return outputs[..., 0].long() * 0 if network.targets == "positions" else outputs


__all__ = ["KERNELS", "Criterion", "Kernels", "Network", "network", "trained", "way_of"]
