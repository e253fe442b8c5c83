"""The ways to train a case: the reference simulator, and those of dsgd.

Each way of dsgd is given the runs of a small sweep, and returns the `Result` of the one that is judged.
"""

from contextlib import contextmanager
from dataclasses import replace
from tempfile import TemporaryDirectory
from unittest.mock import patch

import torch
from torch import nn

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.checks.fit import sampler_of
from dsgd.ensemble import Noise
from dsgd.gossip import mixing
from dsgd.gossip.aggregation import quick
from dsgd.training.fast.shortcuts import Shortcuts
from tests.helpers.large import as_if_large
from tests.reference.simulator import Simulator
from topologies.events import Events, equal_speeds

BACKEND = LocalBackend("cpu")
JUDGED = 1  # the middle one of three runs: a stack that confuses its runs most likely takes the first or the last


def first_module(run):
    """Return a torch module with the run's initial weights."""
    module = nn.Sequential(nn.Flatten(), nn.Linear(5, 4), nn.Tanh(), nn.Linear(4, 3))
    module.load_state_dict(run.pretraining.start(run.model, run.task.data.load(), run.seed).state_dict())
    return module.double()


def by_reference(case, run):
    """Return the reference's last parameters (n, d). It takes the initial weights, the mini-batches and W from dsgd."""
    data = run.task.data.load()
    x, y, sampler = torch.from_numpy(data.train.x).double(), torch.from_numpy(data.train.y), sampler_of(run, data)
    indices = [[sampler.indices_of(j, t) for j in range(run.n)] for t in range(run.steps)]
    batches = [[(x[own], y[own]) for own in step] for step in indices]
    fragments = case["algorithm"].knobs.get("fragments", 1)  # all of a round have its W
    local = [torch.eye(run.n, dtype=torch.float64)] * (run.local_steps // fragments - 1)
    rounds = range(run.steps // run.local_steps + 2)
    matrices = [W for k in rounds for W in (*local, torch.from_numpy(run.topology(k).toarray())) * fragments]
    settings = "gradient", "optimizer", "gossip", "links", "attack", "aggregation"
    parts = {setting: case[setting].reference for setting in settings}
    simulator = Simulator(first_module(run), batches, matrices, case["learning_rate"].reference(run.steps), **parts)
    simulator.sampler, simulator.graph = sampler, torch.from_numpy(run.topology(0).toarray())
    simulator.normal = lambda key, k: Noise(simulator.t, ((run.seed, k),)).normal(simulator.start[:1], key)[0]
    simulator.attackers = run.attackers
    simulator.mask = lambda t: run.scheme.mask(simulator.start.shape[1], run.seed, t)
    simulator.events = Events(equal_speeds(run.n, run.seed), run.topology, 0, run.local_steps).step
    simulator.random = lambda *key: run.moment(0).random(*key).tolist()
    simulator.pushes = case["algorithm"].part == "push_sum"
    simulator.all_reduces = case["algorithm"].part in ("diloco", "slowmo", "streaming_diloco", "sparta")
    return case["algorithm"].reference(simulator, simulator.start)


def alone(runs):
    return BACKEND.train(runs[JUDGED])


def plainly(runs):
    """Train the module as PyTorch does, by the algorithm's own code without shortcuts, and mix by a dense product."""
    with patch.multiple(Shortcuts, adapt=lambda _, state, step: step, fits_one_pass=False):
        result = BACKEND.train(replace(runs[JUDGED], plain=True))
    assert result.kernels == "plain"
    return result


def stacked(runs):
    """Train the runs as the rows of one matrix, as a sweep does."""
    return BACKEND.train_pack(runs, [()] * len(runs))[JUDGED]


def swept(runs):
    """Train the runs by `dsgd.sweep`, which must stack them, and read the result from its folder."""
    spy = patch.object(LocalBackend, "train_pack", autospec=True, side_effect=LocalBackend.train_pack)
    with TemporaryDirectory() as folder, spy as train_pack:
        result = dsgd.sweep(runs, folder, backend=BACKEND).result(run=JUDGED)
    assert [len(call.args[1]) for call in train_pack.call_args_list] == [len(runs)]
    return result


@contextmanager
def as_if_wide():
    """Let dsgd step as for a large model: in place, by compiled loops, and in one pass where it can."""
    with (
        patch.multiple(mixing, SMALL_PRODUCT=0, LARGE_MATRIX=0),
        as_if_large(block=32),
        patch.multiple(quick, LONG_ROW=0, WORTH_COMPILING=0),
    ):
        yield


def alone_and_wide(runs):
    with as_if_wide():
        return alone(runs)


def stacked_and_wide(runs):
    with as_if_wide():
        return stacked(runs)


STACKING = (stacked, swept, stacked_and_wide)
