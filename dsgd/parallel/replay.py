"""Export the start and the mini-batches of a simulated run, so that a training script can repeat it."""

from __future__ import annotations

from pathlib import Path

import torch
from safetensors.torch import save_file

from dsgd.errors import bad_value
from dsgd.gossip import Local
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation


def export(run: Run, folder: str | Path) -> None:
    """Write a run's initial weights and mini-batches, so that a custom loop can reproduce the simulator.

    `start.safetensors` is the model's initial state dict. `batches-J.safetensors` has replica J's mini-batches after
    augmentation: `x` (steps, B, ...) and `y` (steps, B). `x` has the run's dtype, also for tokens.

    Args:
        run: The run to reproduce.
        folder: The folder for the files.

    Raises:
        ValueError: The run is impossible, or its replicas start from different weights.

    >>> import os
    >>> import dsgd
    >>> dsgd.parallel.export(dsgd.Run(topology="complete", n=2, steps=3), "replay")
    >>> sorted(os.listdir("replay"))
    ['batches-0.safetensors', 'batches-1.safetensors', 'start.safetensors']
    """
    if run.starts != "same":
        raise bad_value("starts", run.starts, "same, since one start is exported")
    simulation, path = Simulation(run, Local(run.n), torch.device("cpu")), Path(folder)
    path.mkdir(parents=True, exist_ok=True)
    start = simulation.network.module.state_dict()
    save_file({name: tensor.contiguous().clone() for name, tensor in start.items()}, path / "start.safetensors")
    for replica in range(run.n):
        x, y = zip(*map(simulation.feed.of([replica]).examples, range(run.steps)), strict=True)
        save_file({"x": torch.cat(x), "y": torch.cat(y)}, path / f"batches-{replica}.safetensors")
