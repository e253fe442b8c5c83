"""On a GPU: the CPU's numbers, captured or not, and no step that waits for the device."""

import gc

import pytest
import torch

from dsgd.backends import train
from dsgd.ensemble.kernels.cuda_graphs import Captured, cuda_graph, launch_bound
from dsgd.ensemble.kernels.linear_layers import Stacked
from dsgd.gossip import Local
from dsgd.optim.optimizers import AdamW
from dsgd.training.simulation import Simulation
from topologies import OnePeerExponential, Static, Topology

pytestmark = pytest.mark.gpu


@pytest.mark.parametrize(
    "parts",
    [
        {"topology": Static(Topology("ring", 200)), "batch_size": 1},
        {"topology": OnePeerExponential(4)},
        {"optimizer": AdamW()},
        {"gradient_noise": 0.1},
    ],
    ids=["sparse product", "one peer", "adamw", "noise"],
)
def test_a_step_does_not_wait_for_the_device(small, no_waiting, parts):
    """Once its mini-batches lie there, 64 steps at a time, and its matrices and graphs are ready."""
    run = small(**parts)
    simulation = Simulation(run, Local(run.n), torch.device("cuda"))
    world = simulation.start()
    for _ in range(8):
        world = simulation.advance(world)
    no_waiting()
    for _ in range(8):
        world = simulation.advance(world)
    torch.cuda.set_sync_debug_mode("default")
    assert bool(world.ensemble.params.matrix.isfinite().all())


def test_what_is_captured_gives_the_uncaptured_numbers(small, no_waiting):
    """With data of each replica's own and shared, weighted or not, and without waiting for the device."""
    run = small(batch_size=8)
    simulation = Simulation(run, Local(run.n), torch.device("cuda"))
    kernels, uncaptured = simulation.feed.network.kernels, Stacked(simulation.network)
    assert isinstance(kernels, Captured)
    start = simulation.start().ensemble.params
    points = [start.like(start.matrix + 0.1 * torch.randn_like(start.matrix)) for _ in range(3)]
    weights = torch.rand(run.n, 8, dtype=start.matrix.dtype, device="cuda")
    found, expected = [], []
    for recorded in (False, True):
        if recorded:
            no_waiting()
        for step, p in enumerate(points):
            batch = simulation.feed.batch(step)
            joint = batch.joint()
            for given in (
                (p, batch.x, batch.y, False, None),
                (p, batch.x, batch.y, False, weights),
                (p, joint.x, joint.y, True, None),
            ):
                found.append(kernels.loss_and_grad(*given))
                expected.append(uncaptured.loss_and_grad(*given))
    torch.cuda.set_sync_debug_mode("default")
    torch.testing.assert_close(found, expected, rtol=1e-12, atol=1e-14)


def test_what_is_large_is_not_captured_and_gives_the_same_numbers(small, monkeypatch):
    run = small(steps=5)
    captured = train(run, device="cuda").params
    monkeypatch.setattr("dsgd.ensemble.kernels.cuda_graphs.MOST_NUMBERS", 0)
    assert not launch_bound(rows=1, d=1, examples=1)
    for name, leaf in train(run, device="cuda").params.items():
        torch.testing.assert_close(captured[name], leaf, rtol=1e-12, atol=1e-14)


def test_no_garbage_is_collected_in_a_capture():
    """CUDA fails if an old graph ends in it."""
    collects = {}

    def compute():
        collects[torch.cuda.is_current_stream_capturing()] = gc.isenabled()
        return (torch.ones(2, device="cuda"),)

    cuda_graph(compute)
    assert (collects, gc.isenabled()) == ({False: True, True: False}, True)
