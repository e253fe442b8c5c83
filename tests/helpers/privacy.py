"""Small private runs, and the gradients that they take."""

import numpy as np
import torch

import dsgd
from dsgd.data import Shards, from_torch
from dsgd.gossip import Local
from dsgd.training.simulation import Simulation


def examples(count=64):
    y = np.arange(count) % 3
    x = np.random.default_rng(0).normal(size=(count, 5)) + 2 * np.eye(5)[y]
    return list(zip(x.astype(np.float32), y, strict=True))


def task_of(count=64, partition=None):
    return dsgd.Task(from_torch(examples(count), examples(6)), partition or Shards())


def private_run(gradient, **settings):
    usual = {"model": {"name": "mlp", "widths": [4]}, "n": 4, "batch_size": 4, "steps": 6, "metrics": ["consensus"]}
    return dsgd.Run(gradient=gradient, **{"task": task_of(), "dtype": "float64", "lr": 0.1, **usual, **settings})


def trajectory(run):
    """Return the replicas before and after each step, (steps + 1, n, d)."""
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    worlds = [simulation.start()]
    for _ in range(run.steps):
        worlds.append(simulation.advance(worlds[-1]))
    return torch.stack([world.ensemble.params.matrix for world in worlds])


def gradients(gradient, **settings):
    """Return the gradients (steps, n, d) of a run without gossip, from its replicas' moves."""
    return -trajectory(private_run(gradient, lr=1.0, local_steps=10**6, **settings)).diff(dim=0)


def final_epsilon(run):
    return run.method.columns(run.steps)["epsilon"]
