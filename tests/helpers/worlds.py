"""Worlds of small runs, and the checkpoints that are kept of them."""

from dataclasses import replace

import torch

from dsgd.gossip import Local
from dsgd.recording import checkpoints
from dsgd.recording.checkpoints import latest, save
from dsgd.storage.manifest import MANIFEST
from dsgd.training.engine.simulation import Simulation
from dsgd.training.memory import layout_of
from dsgd.training.provenance.fingerprint import origin

CPU = torch.device("cpu")
FILES = (checkpoints.TENSORS, checkpoints.STATE, MANIFEST)


def world_after(run, steps):
    simulation = Simulation(run, Local(run.n), CPU)
    world = simulation.start()
    while world.step < steps:
        world = simulation.advance(world)
    return world


def kept(folder, run, *steps):
    """Checkpoints of a run's worlds after so many steps, which are those at the start but for the count."""
    start = world_after(run, 0)
    return [save(folder, replace(start, step=step), origin(run), 1.5) for step in steps]


def newest(folder, run, **how):
    return latest(folder, origin(run), layout_of(run), **how)
