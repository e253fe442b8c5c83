"""Initial weights of the replicas: from the run's seed or pre-trained, equal for all or different for each."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.checks.failing_examples import finding_example
from dsgd.checks.fit import check_fit, check_vocabulary
from dsgd.checks.module_check import checked, in_type, proposed_for, real_module
from dsgd.checks.repeated_builds import build_and_compare
from dsgd.checks.warm_start import keep_local_parameters, saved_replicas, warn_of_frozen_mean
from dsgd.data import DataSet
from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.heap import map_large_tensors, release_freed_memory
from dsgd.ensemble.kernels.compilers import avoid_triton_without_compiler
from dsgd.ensemble.kernels.module_copies import large_tensors
from dsgd.ensemble.modules.modes import check_modes, start_training
from dsgd.ensemble.modules.tensors import row_of, tensors_of
from dsgd.ensemble.objective import Network
from dsgd.ensemble.process_state import PROCESS_STATE
from dsgd.errors import KnobError
from dsgd.gossip.shared_part import check_patterns
from dsgd.learning_task.pretraining import Pretrained, Pretraining, Saved, Scratch, start_module
from dsgd.models.own import kept_by, sharing
from dsgd.stepping import modifiers
from dsgd.training.run import Run
from dsgd.training.setup.finished_module import Finished

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn


def start_network(
    run: Run, data: DataSet, dtype: torch.dtype, device: torch.device, instead: Pretraining | None = None
) -> Network:
    """Create the network with the initial weights of `run.seed`, or of a pre-training `instead`, and its loss.

    Raises:
        ValueError: The module does not fit the data, the loss or a metric, or fails in a plain PyTorch loop.
    """
    import torch

    if device.type == "cuda":
        avoid_triton_without_compiler()
    kept, start = kept_by(run.model), instead or run.pretraining
    # A check writes to the tensors that it shares, and puts them back. No other thread may read them meanwhile.
    with PROCESS_STATE if kept else nullcontext(), finding_example(run):
        if type(start) is not Scratch:
            module = start_module(start, run.model, data, run.seed, run.dtype)
        elif instead is None:
            module = build_and_compare(run, data, start)
        else:
            module = start.start(sharing(run.model), data, run.seed)
        if instead is None and device.type == "cuda":
            check_vocabulary(run, data, module)
        module = in_type(module.to(device), dtype)
        left = start_training(module)
        if kept and type(start) in (Pretrained, Saved, Finished):
            kept.share_with(module)
        size = sum(tensor.numel() * tensor.element_size() for tensor in tensors_of(module).values())
        release_freed_memory(size)  # of an earlier run
        map_large_tensors(size)
        real = real_module(run, module)
        network = proposed_for(run, data, module, real)
        if instead is None:
            check_modes(module, left)
            check_fit(run, data, module, real)
        network = checked(run, data, network, torch.empty(0, dtype=dtype, device=device))
        modifiers.check_model(run, lambda: network)
        if run.local_parameters:  # only the check has found all buffers that training changes
            check_patterns(run.local_parameters, network.layout.names, network.statistics_layout.names)
        if instead is None:
            warn_of_frozen_mean(run, network)
        if kept and real:
            for path, tensor in large_tensors(module).items():
                tensor.data = tensor.data.clone() if path in real.written else tensor.data
    release_freed_memory(size)
    return network


def scratch_network(run: Run, device: str) -> Network:
    """Create the run's network without its pre-training."""
    import torch

    return start_network(run, run.task.data.load(), getattr(torch, run.dtype), torch.device(device), Scratch())


def starts(run: Run, network: Network, replicas: Sequence[int], dtype: torch.dtype) -> tuple[Tensor, Tensor]:
    """Return the initial parameters (rows, d) and buffers (rows, numbers) of these replicas.

    They are those of the network's module, each replica's own, or the mean of all nodes' own.
    """
    row, kept = start_row(network, dtype)
    if run.starts == "mean":
        row, kept = _mean_start(run, network, row, kept)
    matrix, buffers = new_matrix(len(replicas), row).copy_(row), kept.repeat(len(replicas), 1)
    if run.starts == "own":
        for i, replica in enumerate(saved_replicas(run, replicas)):
            matrix[i : i + 1], buffers[i : i + 1] = _own_start(run, network, replica, row)
    elif run.starts == "same":
        keep_local_parameters(run, network, replicas, matrix, buffers)
    return matrix, buffers


def _own_start(run: Run, network: Network, replica: int, like: Tensor) -> tuple[Tensor, Tensor]:
    """Return the parameters (1, d) and buffers (1, numbers) that a replica draws for itself."""
    # On the CPU, so that all devices get the same
    own = start_module(run.pretraining, run.model, run.task.data.load(), run.seed, run.dtype, replica)
    start_training(own)
    _check_architecture(own, network)
    return start_row(replace(network, module=own.to(like.device)), like.dtype)


def _mean_start(run: Run, network: Network, row: Tensor, buffers: Tensor) -> tuple[Tensor, Tensor]:
    """Return the mean of all nodes' own starts, in the types of `row` and `buffers`."""
    import torch

    # Sums in float64 leave the weights as they are where all nodes agree, as in a pretrained body.
    row_sum = torch.zeros_like(row, dtype=torch.float64)
    buffer_sum = torch.zeros_like(buffers, dtype=torch.float64)
    n = run.topology.n  # `spectral_sam` has one replica for all nodes
    for node in range(n):
        own_row, own_buffers = _own_start(run, network, node, row)
        row_sum += own_row
        buffer_sum += own_buffers
    return (row_sum / n).to(row.dtype), (buffer_sum / n).to(buffers.dtype)


def _check_architecture(own: nn.Module, network: Network) -> None:
    """Raise KnobError if a replica's own module cannot fill a row of the network."""
    found = tensors_of(own)
    expected = tensors_of(network.module)
    for name in network.layout.names:
        if name not in found or found[name].numel() != expected[name].numel():
            got = f"builds that differ in the shape of {name}"
            raise KnobError("model", f"got {got}; expected one architecture for all replicas of starts=own")


def start_row(network: Network, dtype: torch.dtype) -> tuple[Tensor, Tensor]:
    """Return the parameters (1, d) of a network's module, and the buffers (1, numbers) that training changes."""
    import torch

    there = tensors_of(network.module)
    like = torch.empty(0, dtype=dtype, device=there[network.layout.names[0]].device)
    return row_of(there, network.layout, like)[None], row_of(there, network.statistics_layout, like)[None]
