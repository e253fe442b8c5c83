"""Fleets for tests: one that stays, those that watch and keep what they are told, and runs to compare."""

from functools import cache
from typing import Any

import torch

from dsgd.backends.local import LocalBackend
from dsgd.backends.processes import ChildPlace, ProcessesBackend
from dsgd.backends.supervisor import Terms, supervise
from dsgd.gossip.compression import RandomK
from dsgd.metrics import Consensus
from dsgd.optim.optimizers import Sgd
from dsgd.training.simulation import World
from tests.helpers.algorithms import paired
from tests.helpers.own_algorithms import Squeezed
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE
from topologies import OnePeerExponential, Periodic, Permuted, RandomMatching, Static, Topology

CPU = LocalBackend("cpu")


class Forked:
    """A fleet of new processes that start at once."""

    def places(self, count, least):
        return [ChildPlace() for _ in range(count)]


def patient_terms(count, **others):
    """Return terms on the CPU whose timeouts only end a hang."""
    return Terms(count, **{"device": "cpu", "timeout": DEADLINE, "start_timeout": DEADLINE} | others)


class Kept:
    """A fleet whose places stay for the next run: starting one takes longer than training a small run."""

    def __init__(self, kept):
        self.kept = kept

    def places(self, count, least):
        return [Lent(place) for place in self.kept[:count]]

    def end(self):
        for place in self.kept:
            place.end()


class Lent:
    """A place that goes on living when a run ends it."""

    def __init__(self, place):
        self.host, self.ask = place.host, place.ask

    def end(self):
        """Nothing: the next run has it."""


class Seen:
    """An observer that keeps what it is told."""

    def __init__(self):
        self.steps, self.rows, self.snapshots, self.events = [0], list[Any](), list[Any](), list[Any]()

    def stepped(self, step):
        self.steps.append(step)

    def measured(self, row):
        self.rows.append(row)

    def snapshotted(self, step, params):
        self.snapshots.append((step, {name: leaf.clone() for name, leaf in params.items()}))

    def event(self, event, **details):
        self.events.append((event, details))


class Keeping:
    """A keeper that holds the worlds, and wishes to stop once `until` is true."""

    def __init__(self, every, until=lambda: False):
        self.every, self.until = every, until
        self.worlds: list[World] = []

    def keep(self, world):
        self.worlds.append(world)

    def stopping(self):
        return self.until()


def close(found, expected, tolerance=1e-10):
    for name, leaf in expected.params.items():
        torch.testing.assert_close(found.params[name], leaf, rtol=tolerance, atol=tolerance * float(leaf.abs().max()))
    assert len(found.history) == len(expected.history)
    for row, expected_row in zip(found.history, expected.history, strict=True):
        assert row == near(expected_row, rel=100 * tolerance, abs=tolerance)


SCHEDULES = {
    "ring": Static(Topology("ring", 7)),
    "complete": Static(Topology("complete", 7)),
    "exponential": Static(Topology("exponential", 7)),
    "one_peer": OnePeerExponential(7),
    "matching": RandomMatching(Topology("ring", 7)),
    "permuted": Permuted(Topology("star", 7)),
    "periodic": Periodic(Static(Topology("ring", 7)), 3),
}


FAILING = {  # a worker is often without anybody, and the messages are packed
    "algorithm": Squeezed(RandomK(0.1)),
    "links": [{"name": "participation", "probability": 0.5}, {"name": "lossy", "probability": 0.3}],
}


def combined(small, algorithm, schedule, gradient, **parts):
    return small(
        **{
            "topology": SCHEDULES[schedule],
            **paired(algorithm, gradient),
            "optimizer": Sgd(momentum=0.9),
            "metrics": (Consensus(),),
            "steps": 7,
            "measure_every": 4,
            **parts,
        }
    )


def in_processes(fleet, run, count, *observers, **how):
    return supervise(fleet, patient_terms(count), run, observers, **how)


def compared(fleet, run, count, tolerance=1e-10):
    close(in_processes(fleet, run, count), CPU.train(run), tolerance)


@cache
def undisturbed(run, count):
    return ProcessesBackend(count, "cpu", timeout=DEADLINE).train(run)
