"""Runs that were made in Python with 0.5.0. Their folders hold digests of this code, so do not edit it."""

import torch
from torch import nn
from torch.utils.data import Dataset

import dsgd
import topologies
from dsgd import algorithms, ensemble, gradients, metrics, statistics, storage, study, training
from dsgd.data import Digits, Resized, from_torch
from dsgd.ensemble.perturbations import rotation
from dsgd.gossip.links import Lossy
from dsgd.metrics.gradient_comparison import by_monte_carlo, fitted_slope, measure
from dsgd.models import Cnn, Mlp

SMALL = {"n": 4, "batch_size": 4, "steps": 21, "measure_every": 7, "dtype": "float64"}


def names_of_dsgd():
    """Classes and functions of many packages. They enter the digest of each function that calls this one."""
    return (
        algorithms.CompressedDiloco, algorithms.OverlappedGossip, ensemble.Params, Lossy, gradients.DpSgd,
        gradients.SpectralSam, metrics.Curvature, metrics.Explained, statistics.mean_interval, storage.read_history,
        study.Key, study.Results, training.Sgd, training.per_epoch, topologies.Topology, dsgd.Run, dsgd.UserError,
        dsgd.equivalence, dsgd.load_runs, rotation, by_monte_carlo, fitted_slope, measure,
        dsgd.GpuError, dsgd.load, dsgd.plot_landscapes, dsgd.plot_spectra, ensemble.State, metrics.HeadCurvature,
        metrics.SpectralDensity, training.CrossEntropy, training.LrScaling, training.Nodes, training.Warmup,
    )


def network():
    assert names_of_dsgd()
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 2), nn.Tanh(), nn.Linear(2, Digits().load().classes))


def weight_norm(model):
    assert names_of_dsgd()
    return sum(p.square().sum() for p in model.parameters()).sqrt()


class NoisyDigits(Dataset):
    """Names one class of dsgd in an attribute, and others in its code."""

    def __init__(self, start, noise):
        self.source, self.start, self.noise = Digits, start, noise

    def __len__(self):
        return 32

    def __getitem__(self, i):
        assert by_monte_carlo and rotation
        examples = (self.source if i % 2 else Digits)().load().train
        x = torch.tensor(examples.x[self.start + i])
        return x + self.noise * torch.randint(2, x.shape), i % 3


def own_model(seed=0):
    return dsgd.Run(model=network, metrics=["consensus", "accuracy", weight_norm], seed=seed, **SMALL)


def lazy_data():
    return dsgd.Run(task=from_torch(NoisyDigits(0, 0.25), NoisyDigits(32, 0), lazy=True), model=Mlp((2,)), **SMALL)


def swept():
    return dsgd.grid(own_model, seed=[0, 1])


def pickled():
    """The runs of runs.pickle, with the parts that 0.5.0 added. No single run may have all of them."""
    small = SMALL | {"model": Mlp((2,)), "steps": 4}
    return {
        "stale": dsgd.Run(max_staleness=8, network={"name": "wan", "latency_spread": 0.5}, **small),
        "scaled": dsgd.Run(
            learning_rate=training.Warmup(training.Constant(0.2), warmup=2), loss=training.CrossEntropy("logits"),
            lr_scaling=training.LrScaling("sqrt", base_batch_size=2), starts="mean", **small,
        ),
        "convolutional": dsgd.Run(
            task=dsgd.Task(Resized(Digits(train_size=32, test_size=16), 4)), running_statistics="first", fusion="never",
            **small | {"model": Cnn((2,), norm="batch", pooling="max")},
        ),
        "curvature": dsgd.Run(
            metrics=[metrics.HeadCurvature(examples=16), metrics.SpectralDensity(examples=16, products=4, probes=1)],
            **small,
        ),
    }
