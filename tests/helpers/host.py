"""Compute the CPU's side of a comparison outside the simulated GPU, which slows down every operation."""

from torch.utils._python_dispatch import _disable_current_modes as outside_gpu

import dsgd


def train_on_cpu(run):
    with outside_gpu():
        return dsgd.train(run, device="cpu")


def train_on(run, device):
    return train_on_cpu(run) if device == "cpu" else dsgd.train(run, device=device)


def train_on_both(run):
    """Return the results of the GPU and of the CPU."""
    return dsgd.train(run, device="cuda"), train_on_cpu(run)
