"""The runs and calls from which 0.6.0 wrote folders in Python. The folders hold digests of this code, so do not edit it."""

import networkx as nx
import torch
from torch import nn
from torch.utils.data import TensorDataset

import dsgd

DIGITS = {"name": "digits", "train_size": 48, "test_size": 16}
SMALL = dsgd.Run(task=DIGITS, model={"name": "mlp", "widths": [2]}, n=4, batch_size=4, steps=4, dtype="float64")
CITIES = nx.Graph()
CITIES.add_weighted_edges_from([("Tokyo", "Lima", 1), ("Tokyo", "Oslo", 3), ("Oslo", "Cairo", 2)])


def site(size):
    """Whole numbers give the same bits on every processor."""
    x = ((torch.arange(size * 5).reshape(size, 5) + size) ** 2 % 31 - 15) / 8
    return TensorDataset(x, torch.arange(size) % 3)


def clients(names=("Tokyo", "Lima", "Oslo", "Cairo")):
    sites = [(site(16), site(5)), (site(3), site(4)), (site(8), site(7)), (site(12), site(6))]
    return SMALL.with_settings(
        task=dict(zip(names, sites)), topology=CITIES, steps=15, measure_every=5, **{"topology.weights": "shard_size"}
    )


def registered():
    """It needs sign.py."""
    return SMALL.with_settings(algorithm="sign", lr=0.01, steps=15, measure_every=5)


def frozen_body():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 2).requires_grad_(False), nn.Tanh(), nn.Linear(2, 10))


def sweep():
    graphs = dsgd.named(ring=nx.cycle_graph(4), complete_graph="complete")
    return dsgd.sweep(SMALL, topology=graphs, seed=range(2), out="sweep", final_state_mb=0)


def tune():
    return dsgd.tune(SMALL, lr=[0.05, 0.1], validation=16, minimize="train_loss_mean_model", widen=0, out="tuned")


def equivalence():
    return dsgd.equivalence(
        SMALL, n=3, lr=0.5, steps=2, seeds=2, lr_factors=[2], points=1, examples=16, baseline=False, progress=False,
        out="equivalence",
    )


def pickled():
    """The runs of runs.pickle, with the settings that 0.6.0 added."""
    return {
        "rounds": SMALL.with_settings(
            rounds=2, local_epochs=1, optimizer={"momentum": 0.9}, optimizer_state="reset", topology="one_peer_ring",
            task={"partition": "balanced_dirichlet"},
        ),
        "networkx": SMALL.with_settings(topology=CITIES, evaluation="light", **{"topology.weights": "edge_weights"}),
    }
