"""Read from autograd's graph of a module's loss how many terms it has, and which parameters it trains."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.checks import trial_passes
from dsgd.ensemble.kernels.model_loss import ModelLoss

if TYPE_CHECKING:
    from torch import Tensor
    from torch.autograd.graph import Node

    from dsgd.ensemble.kernels import Network


def traced_passes(network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> tuple[Tensor, Tensor]:
    """Return the module's loss, and its outputs without labels, in training mode and with autograd's graphs."""
    import torch

    # No backward pass follows, so the graphs keep no activations.
    with torch.enable_grad(), torch.autograd.graph.saved_tensors_hooks(lambda _: None, lambda _: x.new_empty(0)):
        with trial_passes.nearby(network, x) as module:
            loss, _ = own.returned(network.call, module, x, y)
        with trial_passes.nearby(network, x) as module:
            return loss, own.without_labels(network.call, module, x)


def count_forks(result: Tensor) -> int:
    """Count how often two tensors that depend on the parameters were combined to compute the result."""
    return sum(max(0, len(inputs) - 1) for inputs in _nodes(result).values())


def parameters_of(result: Tensor) -> set[int]:
    """Return the ids of the parameters on which the result depends."""
    return {id(getattr(node, "variable", node)) for node, inputs in _nodes(result).items() if not inputs}


def _nodes(result: Tensor) -> dict[Node, list[Node]]:
    """Return the nodes of the result's graph, each with its inputs."""
    nodes: dict[Node, list[Node]] = {}
    waiting = [result.grad_fn] if result.grad_fn else []
    while waiting:
        node = waiting.pop()
        if node not in nodes:
            nodes[node] = [source for source, _ in node.next_functions if source is not None]
            waiting += nodes[node]
    return nodes
