"""Packet loss that changes nothing gets a warning, and packet loss that needs too much memory a refusal."""

from dataclasses import dataclass

import pytest
import torch

import dsgd
from dsgd.data import Digits
from dsgd.errors import ConfigError
from dsgd.gossip import Local
from dsgd.training.memory import footprint, footprint_of, layout_of
from dsgd.training.simulation import Simulation

SMALL = {"task": Digits(200, 20), "model": "linear", "batch_size": 1, "steps": 3}
ONE_WAY = SMALL | {"algorithm": "push_sum", "links": {"name": "lossy", "one_way": True}}


@dataclass(frozen=True)
class Averaging:
    mixes_at: int = -1

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        send = step.mix if step.at.step == self.mixes_at else step.average
        return state.at(send(state.params - grads * step.at.lr))


@pytest.mark.filterwarnings("error")
def test_a_custom_algorithm_that_only_averages_gets_a_warning():
    with pytest.warns(UserWarning, match=r"links: .*only called step\.average"):
        dsgd.train(**SMALL, n=4, algorithm=Averaging(), links="lossy")
    dsgd.train(**SMALL, n=4, algorithm=Averaging(mixes_at=1), links="lossy")
    dsgd.train(**SMALL, n=4, algorithm=Averaging())


@pytest.mark.slow
def test_a_star_that_cannot_fit_is_refused_at_the_start(monkeypatch):
    monkeypatch.setenv("DSGD_MEMORY", "0.15")
    with pytest.raises(ConfigError, match=r"memory: .*209 MB.*largest in-degree"):
        dsgd.train(**ONE_WAY, topology="star", n=200)
    dsgd.train(**ONE_WAY, topology="ring", n=200)


def test_the_estimate_counts_what_waits_on_the_edges_without_a_miniature(monkeypatch):
    run = dsgd.Run(**ONE_WAY, topology="star", n=9)
    simulation = Simulation(run, Local(9), torch.device("cpu"))
    memory = simulation.advance(simulation.start()).ensemble.memory["algorithm"]
    held = memory["waiting_sum"].nbytes + memory["waiting_mass"].nbytes
    assert footprint.waiting_bytes(run, 9, layout_of(run)) == held
    monkeypatch.setattr(footprint, "MOST_FOR_MINIATURE", held // 2)
    assert footprint_of(run, activations=False).parts["memories"] == held
