"""Check that gossip on a GPU computes W times the replicas, in float32."""

from __future__ import annotations

from dsgd.ensemble.kernels.arithmetic import tensor_float
from dsgd.gossip import Local
from dsgd.gossip.mixing import mixed, neighbours
from dsgd.selftest.findings import Finding, within
from dsgd.selftest.small_runs import small_run
from dsgd.training.simulation import Simulation
from topologies import Static, Topology

STEPS = 200
LIMIT = 1e-5
ROWS, COLUMNS = 129, 2**20 + 1  # the first n with a sparse product, and a d at which cuSPARSE has given silent zeros


def keeps_mean() -> Finding:
    """Take steps of gossip alone under each `precision`, and with the flag that many scripts set."""
    drifts = {precision: _drift(precision) for precision in ("full", "tf32", "bf16")}
    with tensor_float(cuda=False):
        drifts["torch's TF32 flag"] = _drift("full")
    return within(LIMIT, f"{STEPS} steps move the mean by", drifts)


def _drift(precision: str) -> float:
    """Return how far the mean of 16 unlike replicas moves without updates, over the length of a replica."""
    import torch

    run = small_run(n=16, starts="own", lr=1e-30, batch_size=1, steps=STEPS, precision=precision)
    simulation = Simulation(run, Local(run.n), torch.device("cuda"))
    world = simulation.start()
    start = world.ensemble.params.matrix.cpu().double()
    for _ in range(STEPS):
        world = simulation.advance(world)
    moved = world.ensemble.params.matrix.cpu().double().mean(dim=0) - start.mean(dim=0)
    return float(moved.norm() / start[0].norm())


def sparse_product() -> Finding:
    """Mix many long rows on a ring, and compare each with the mean of its three sources."""
    import torch

    rows = torch.rand(ROWS, COLUMNS, device="cuda")
    found = mixed(neighbours(Static(Topology("ring", ROWS))(0)), rows, None)
    errors = [(found[i] - (rows[i - 1] + rows[i] + rows[(i + 1) % ROWS]) / 3).abs().max() for i in range(ROWS)]
    return within(LIMIT, "largest error", {f"n = {ROWS}, d = {COLUMNS:,}": float(torch.stack(errors).max())})
