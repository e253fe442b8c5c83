"""Worlds of small runs, and the checkpoints that are kept of them."""

from dataclasses import replace

import torch

from dsgd.gossip import Local
from dsgd.recording import checkpoints
from dsgd.recording.checkpoints import save
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.opening import OpenRun
from dsgd.recording.stored.policy import ANY_EXAMPLES, Purpose, require
from dsgd.storage.manifest import MANIFEST
from dsgd.training.engine.simulation import Simulation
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
    known = origin(run) | {"config": Evidence(folder).config_digests()[0]}
    return [save(folder, replace(start, step=step), known, 1.5) for step in steps]


def fault_warning(folder, run):
    """What a finished folder's resume says of the faults of its release."""
    return "".join(require(OpenRun(Evidence(folder), run), Purpose.SHOW, ANY_EXAMPLES))
