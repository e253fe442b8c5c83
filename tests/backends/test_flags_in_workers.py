"""Torch's global flags hold in every kind of worker as they do in the program that starts it."""

from contextlib import contextmanager
from dataclasses import dataclass

import pytest
import torch

from dsgd.backends import LocalBackend
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.storage.run_folder import read_history
from dsgd.sweeps.placement import place
from dsgd.sweeps.trainer import KeptRuns
from tests.helpers.fleets import in_processes
from tests.helpers.post import everywhere
from tests.helpers.tasks import in_task
from topologies import Topology

SET = {"cudnn_deterministic": 1, "cudnn_tf32": 0, "high": 1}
DEFAULT = {"cudnn_deterministic": 0, "cudnn_tf32": 1, "high": 0}


@dataclass(frozen=True)
class Flags:
    """A metric of the flags in the process that measures."""

    every: int | None = None

    def __call__(self, snapshot):
        return {
            "cudnn_deterministic": float(torch.backends.cudnn.deterministic),
            "cudnn_tf32": float(torch.backends.cudnn.allow_tf32),
            "high": float(torch.get_float32_matmul_precision() == "high"),
        }


@contextmanager
def users_flags():
    with TorchFlags.current().applied():  # restores them
        torch.backends.cudnn.deterministic, torch.backends.cudnn.allow_tf32 = True, False
        torch.set_float32_matmul_precision("high")
        yield


def flags_in(history):
    return {name: history[-1][name] for name in SET}


@pytest.mark.slow
def test_the_workers_of_a_run_have_the_flags_for_that_run_alone(fleet, small):
    run = small(steps=1, metrics=(Flags(),))
    with users_flags():
        assert flags_in(in_processes(fleet, run, 2).history) == SET
    assert flags_in(in_processes(fleet, run, 2).history) == DEFAULT


@pytest.mark.slow
def test_the_workers_of_a_sweep_have_the_flags(small, tmp_path):
    runs = {str(n): small(n=n, steps=1, metrics=(Flags(),)) for n in (3, 4)}
    kept = KeptRuns(tmp_path, backend=LocalBackend("cpu"), workers=2, runs_a_worker=1)
    with users_flags():
        kept.train_missing(placed := place(tmp_path, runs))
    assert [flags_in(read_history(placed.folders[label])) for label in runs] == [SET, SET]


def test_a_task_trains_under_the_flags_that_it_is_sent(small):
    with users_flags():
        flags = TorchFlags.current()
    run = small(steps=1, metrics=(Flags(),))
    (recording,), _ = in_task([run], flags=flags)
    assert flags_in(recording.outcome.history) == SET


@pytest.mark.parametrize("graph", ["ring", "complete", "exponential"])
def test_gossip_between_workers_is_not_rounded_under_the_users_autocast(graph):
    blocks, w = [range(6), range(6, 12)], Topology(graph, 12).matrix()
    p = Params(torch.linspace(1, 2, 12 * 5).view(12, 5), Layout(("w",), ((5,),)))

    def work(place):
        with torch.autocast("cpu", torch.bfloat16):
            return place.mix(p.like(p.matrix[list(place.rows)]), w).matrix

    expected = torch.tensor(w.sparse().toarray()) @ p.matrix.double()
    torch.testing.assert_close(torch.cat(everywhere(blocks, work)), expected.float(), rtol=1e-6, atol=0)
