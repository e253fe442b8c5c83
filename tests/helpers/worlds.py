"""Worlds of small runs, and the checkpoints that are kept of them."""

import json
from dataclasses import replace
from pathlib import Path

import torch

from dsgd.gossip import Local
from dsgd.provenance.fingerprint import origin
from dsgd.recording import checkpoints
from dsgd.recording.checkpoints import save
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.migrations import FAULTS
from dsgd.recording.stored.opening import OpenRun
from dsgd.recording.stored.policy import ANY_EXAMPLES, Purpose, require
from dsgd.storage.identity_file import IDENTITY
from dsgd.storage.manifest import MANIFEST
from dsgd.sweeps.catalog import CATALOG
from dsgd.training.simulation import Simulation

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


def corrections_for(run):
    """List the corrections that change a run's numbers."""
    return [fault.correction for fault in FAULTS if fault.concerns(run)]


def forget_corrections(folder, *corrections, release=None, **record):
    """Let the runs in a folder lack corrections. `release` has written them, with these entries in identity.json."""
    for catalog in Path(folder).rglob(CATALOG):  # its lines count only for the version that wrote them
        catalog.unlink()
    for file in Path(folder).rglob(IDENTITY):
        content = json.loads(file.read_text())
        content["corrections"] = [name for name in content["corrections"] if name not in corrections]
        file.write_text(json.dumps(content | record))
        if release:
            environment = json.loads(file.with_name("env.json").read_text())
            environment["versions"]["dsgd"] = release
            file.with_name("env.json").write_text(json.dumps(environment))
