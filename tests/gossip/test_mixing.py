"""All four ways to mix agree with the dense product, in any number of threads."""

import os
import signal
import time
from dataclasses import dataclass

import numpy as np
import pytest
import torch

from dsgd.ensemble.params import Layout, Params, Scaled
from dsgd.ensemble.threads import torch_threads
from dsgd.gossip import Local, mixing
from dsgd.gossip.mixing import Neighbours, mixed, neighbours, way_of
from dsgd.gradients import Estimate, LookSam, Plain, Vasso
from dsgd.optim.learning_rates import Constant
from dsgd.optim.optimizers import AdamW, Sgd
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.matrices import in_turn
from topologies import RandomMatching, Topology

MATRICES = {
    "ring": Topology("ring", 7).matrix(),  # type: ignore[dict-item]
    "exponential": Topology("exponential", 7).matrix(),  # type: ignore[dict-item]
    "star": Topology("star", 7).matrix(),  # type: ignore[dict-item]
    "matching": RandomMatching(Topology("complete", 7))(3),  # type: ignore[dict-item]
}
WAYS = ("dense", "compiled", "by_rows", "sparse")


@pytest.fixture(params=WAYS)
def way(request, monkeypatch):
    if request.param == "compiled":
        pytest.importorskip("numba")
    monkeypatch.setattr(mixing, "way_of", lambda *_, **__: request.param)
    monkeypatch.setattr(mixing, "ROW_PART", 16)
    monkeypatch.setattr(mixing, "COLUMNS", 16)
    return str(request.param)


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
@pytest.mark.parametrize("threads", [1, 3])
@pytest.mark.parametrize("adds", [False, True])
@pytest.mark.parametrize("name", MATRICES)
def test_every_way_is_the_dense_product(way, name, adds, threads, dtype):
    w = MATRICES[name]
    matrix, direction = torch.randn(7, 83, dtype=dtype), torch.randn(7, 83, dtype=dtype)
    plus = Scaled(Params(direction, Layout(("w",), ((83,),))), -0.3) if adds else None
    expected = torch.from_numpy(w.toarray()) @ matrix.double() + (-0.3 * direction.double() if adds else 0)
    with torch_threads(threads):
        found = mixed(neighbours(w), matrix, plus)
    assert found.dtype == dtype
    tolerance = 1e-13 if dtype == torch.float64 else 1e-5
    torch.testing.assert_close(found.double(), expected, rtol=tolerance, atol=tolerance)


def test_some_rows_hear_more_than_there_are(way):
    """What a part of the replicas needs of the others: a matrix with fewer rows than columns."""
    w = Neighbours(np.array([0, 2, 5]), np.array([0, 3, 1, 2, 3]), np.array([0.5, 0.5, 0.2, 0.3, 0.5]), 4)
    matrix = torch.randn(4, 40, dtype=torch.float64)
    torch.testing.assert_close(mixed(w, matrix, None), w.dense(matrix) @ matrix)


@pytest.mark.parametrize("adds", [False, True])
def test_a_row_that_hears_nobody_is_zero(way, adds):
    w = Neighbours(np.array([0, 0, 1, 1]), np.array([1]), np.array([0.5]), 3)
    matrix = torch.randn(3, 40, dtype=torch.float64)
    plus = Scaled(Params(torch.ones(3, 40, dtype=torch.float64), Layout(("w",), ((40,),))), -0.3) if adds else None
    expected = w.dense(matrix) @ matrix - (0.3 if adds else 0)
    torch.testing.assert_close(mixed(w, matrix, plus), expected)


@pytest.mark.slow
def test_the_number_of_threads_changes_no_bit(way):
    matrix = torch.randn(64, 900)
    w = neighbours(Topology("exponential", 64).matrix())  # type: ignore[arg-type]
    found = []
    for threads in (1, 3):
        with torch_threads(threads):
            found.append(mixed(w, matrix, None))
    assert torch.equal(*found)


@pytest.mark.parametrize(
    ("rows", "n", "d", "cuda", "way"),
    [
        (16, 16, 2410, False, "dense"),
        (64, 64, 159_010, False, "compiled"),
        (1024, 1024, 650, False, "sparse"),
        (16, 16, 11_000_000, True, "dense"),
        (1024, 1024, 159_010, True, "sparse"),
    ],
)
def test_the_rule(rows, n, d, cuda, way, monkeypatch):
    monkeypatch.setattr(mixing, "find_spec", lambda name: name)
    assert way_of(rows, n, d, cuda) == way
    monkeypatch.setattr(mixing, "find_spec", lambda name: None)
    assert way_of(rows, n, d, cuda) == ("by_rows" if way == "compiled" else way)


def test_side_by_side_fixes_the_number_of_ranges_and_leaves_torch_one_thread():
    from dsgd.ensemble.threads import over_parts, side_by_side

    before, seen = torch.get_num_threads(), []

    def work(start, stop):
        seen.append((start, stop, torch.get_num_threads()))

    with side_by_side(3):
        over_parts(work, 7)
        assert torch.get_num_threads() == 1
        over_parts(work, 1)
    assert torch.get_num_threads() == before
    assert sorted(seen[:3]) == [(0, 2, 1), (2, 4, 1), (4, 7, 1)]
    assert seen[3] == (0, 1, 3)


def test_torch_gets_its_threads_back_when_two_threads_asked_for_others():
    import threading

    before, inside, leave = torch.get_num_threads(), threading.Barrier(2), threading.Barrier(2)

    def asks():
        with torch_threads(1):
            inside.wait(600)
            leave.wait(600)

    other = threading.Thread(target=asks)
    other.start()
    with torch_threads(1):
        inside.wait(600)
        leave.wait(600)
    other.join()
    assert torch.get_num_threads() == before


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_a_forked_process_has_threads_of_its_own():
    from dsgd.ensemble.threads import over_parts, side_by_side

    with side_by_side(2):
        over_parts(lambda start, stop: None, 2)
        child = os.fork()
        if child == 0:
            over_parts(lambda start, stop: None, 2)
            os._exit(0)
    deadline = time.monotonic() + 600
    while (ended := os.waitpid(child, os.WNOHANG)) == (0, 0):
        if time.monotonic() > deadline:
            os.kill(child, signal.SIGKILL)
            pytest.fail("the forked process waits for threads that it does not have")
        time.sleep(0.05)
    assert ended == (child, 0)


def test_a_spare_sum_gives_its_memory(way):
    w = neighbours(MATRICES["ring"])
    matrix, direction = torch.randn(7, 83, dtype=torch.float64), torch.randn(7, 83, dtype=torch.float64)
    plus = Scaled(Params(direction.clone(), Layout(("w",), ((83,),))), -0.3, spare=True)
    before = matrix.clone()
    found = mixed(w, matrix, plus)
    torch.testing.assert_close(found, w.dense(matrix) @ matrix - 0.3 * direction, rtol=1e-13, atol=1e-13)
    assert (found is plus.params.matrix) == (way in ("by_rows", "compiled"))
    assert torch.equal(matrix, before)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("optimizer", "gradient"),
    in_turn(
        [Sgd(), Sgd(momentum=0.9), Sgd(0.9, nesterov=True, weight_decay=0.1), AdamW()],
        [Vasso(), Plain(), LookSam(0.1, k=2)],
    ),
)
def test_what_a_step_remembers_is_not_overwritten(small, monkeypatch, optimizer, gradient):
    run = small(optimizer=optimizer, gradient=gradient, learning_rate=Constant(0.01), steps=6)
    expected = simulate(Simulation(run, Local(run.n), torch.device("cpu"))).params
    monkeypatch.setattr(mixing, "way_of", lambda *_, **__: "by_rows")
    found = simulate(Simulation(run, Local(run.n), torch.device("cpu"))).params
    torch.testing.assert_close(found, expected, rtol=1e-9, atol=1e-12)


@dataclass(frozen=True)
class Parameters:
    """The gradient of |w|^2 / 2: a view of the parameters, which the step still has to read."""

    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        return Estimate(objective.loss(p), p.like(p.matrix.view(p.rows, -1)), memory)


def test_a_gradient_may_be_the_parameters_themselves(small, monkeypatch):
    run = small(gradient=Parameters(), starts="own", steps=3)
    expected = simulate(Simulation(run, Local(run.n), torch.device("cpu"))).params
    monkeypatch.setattr(mixing, "way_of", lambda *_, **__: "by_rows")
    found = simulate(Simulation(run, Local(run.n), torch.device("cpu"))).params
    torch.testing.assert_close(found, expected, rtol=1e-12, atol=1e-14)
