"""Initial weights of the replicas: from the run's seed or pre-trained, equal for all or different for each."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.data import DataSet
from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.kernels import Criterion, trained
from dsgd.ensemble.objective import Network, network
from dsgd.ensemble.rng import Key
from dsgd.training.recipe import losses
from dsgd.training.run import Run

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn


MOST_TRIED = 64  # examples, where a mini-batch is all


def start_network(run: Run, data: DataSet, dtype: torch.dtype, device: torch.device) -> Network:
    """Create the network with the initial weights of `run.seed` and its training loss."""
    module = _drawn(run, data).to(device)
    if not module.training:  # as those of Hugging Face come; single layers may stay in evaluation mode
        module.train()
    return tried(module, data, losses.criterion(run.loss, data), run.micro_batch_size or run.batch_size, dtype)


def tried(
    module: nn.Module, data: DataSet, criterion: str | Criterion, batch_size: int | str, dtype: torch.dtype
) -> Network:
    """Create a module's network, which is tried on as many examples as a mini-batch has."""
    import torch

    kinds = {leaf.dtype for leaf in module.parameters()}
    if dtype == torch.float64 or dtype not in kinds:  # else the module keeps the types that it has
        module.to(dtype)
    count = batch_size if isinstance(batch_size, int) else MOST_TRIED
    leaf = next(module.parameters(), torch.empty(0))
    x = torch.from_numpy(data.train.x[:count]).to(leaf.device, dtype)
    return network(module, criterion, x, data.call(module), data.targets)


def starts(run: Run, network: Network, replicas: Sequence[int], dtype: torch.dtype) -> tuple[Tensor, Tensor]:
    """Return the initial parameters (rows, d) and buffers (rows, numbers) of these replicas.

    They are those of the network's module, or each replica's own.
    """
    row, kept = start_row(network, dtype)
    matrix, buffers = new_matrix(len(replicas), row).copy_(row), kept.repeat(len(replicas), 1)
    if run.starts == "own":
        data = run.task.data.load()
        for i, replica in enumerate(replicas):
            own = replace(network, module=_drawn(run, data, replica).to(row.device))
            matrix[i : i + 1], buffers[i : i + 1] = start_row(own, dtype)
    return matrix, buffers


def start_row(network: Network, dtype: torch.dtype) -> tuple[Tensor, Tensor]:
    """Return the parameters (1, d) of a network's module, and the buffers (1, numbers) that training changes."""
    import torch

    module, names = network.module, network.statistics_layout.names
    leaves = [leaf.detach().reshape(-1).to(dtype) for leaf in trained(module).values()]
    buffers = [module.get_buffer(name).reshape(-1).to(dtype) for name in names]
    return torch.cat(leaves)[None], torch.cat(buffers or [leaves[0][:0]])[None]


def _drawn(run: Run, data: DataSet, *whose: Key) -> nn.Module:
    """Build the model with the weights of the seed, or of one replica; on the CPU, so that all devices get the same."""
    return run.pretraining.start(run.model, data, run.seed, *whose)
