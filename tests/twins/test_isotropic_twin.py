"""The source `isotropic` has the trace of the replicas' covariance, and none of its shape."""

import pytest
import torch

from dsgd.ensemble.perturbations import Noise
from dsgd.gossip import Local
from dsgd.training.simulation import Simulation
from tests.helpers.own_modules import CPU
from tests.helpers.worlds import world_after

NAME = "average_direction_sam"


def test_the_twin_takes_its_gradients_at_noise_with_the_trace_of_xi(small):
    run = small(twins=[{"name": NAME, "source": "isotropic"}], fair_twins=True, lr=0.5)
    simulation, before = Simulation(run, Local(4), CPU), world_after(run, 3)
    replicas, w = before.ensemble.params.matrix, before.twins[NAME].params
    trace, d = replicas.var(dim=0, correction=0).sum(), replicas.shape[1]
    z = Noise(3, simulation.replicas.rows, path=(NAME,)).coefficients(d, "diversity")
    e = w.like(torch.from_numpy(z) * (trace / d).sqrt())
    assert float(e.matrix.square().sum(dim=1).mean() / trace) == pytest.approx(1, abs=0.1)
    g = sum(simulation.replicas.objective(3).loss_and_grad(point)[1].matrix for point in (w + e, w - e)) / 2
    after = simulation.advance(before).twins[NAME].params.matrix
    torch.testing.assert_close(after, w.matrix - 0.5 * g.mean(dim=0), rtol=0, atol=1e-14)
