"""Runs that were made in Python with 0.3.0. Their folders hold digests of this code, so do not edit it."""

import torch
from torch import nn
from torch.utils.data import Dataset

import dsgd
from dsgd.data import Digits, Dirichlet, LabelNoise, from_torch, with_validation
from dsgd.models import Mlp

SMALL = {"n": 4, "batch_size": 4, "steps": 21, "measure_every": 7, "dtype": "float64"}


def network():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 2), nn.Tanh(), nn.Linear(2, Digits().load().classes))


class NoisyDigits(Dataset):
    """Names one class of dsgd in an attribute, and one in its code."""

    def __init__(self, start, noise):
        self.source, self.start, self.noise = Digits, start, noise

    def __len__(self):
        return 32

    def __getitem__(self, i):
        examples = (self.source if i % 2 else Digits)().load().train
        x = torch.tensor(examples.x[self.start + i])
        return x + self.noise * torch.randint(2, x.shape), i % 3


def own_model(seed=0):
    return dsgd.Run(model=network, seed=seed, **SMALL)


def lazy_data():
    return dsgd.Run(task=from_torch(NoisyDigits(0, 0.25), NoisyDigits(32, 0), lazy=True), model=Mlp((2,)), **SMALL)


def swept():
    return dsgd.grid(own_model, seed=[0, 1])


def pickled():
    """The runs of runs.pickle. No single run may have all these parts."""
    small = SMALL | {"model": Mlp((2,)), "steps": 4}
    return {
        "attacked": dsgd.Run(
            task=dsgd.Task(with_validation(LabelNoise(source=Digits()), 50), Dirichlet(alpha=1.0)),
            topology="complete", algorithm="adapt_then_combine", gradient="sam", optimizer="adamw",
            learning_rate={"name": "cosine", "lr": 0.01}, loss="label_smoothing", augment=["flip"], clip_norm=1.0,
            links="lossy", attack="sign_flip", aggregation="clipped_gossip", network="wan",
            metrics=["consensus", "accuracy", "running_loss"], **small,
        ),
        "twins": dsgd.Run(
            twins=["centralized", "rotated"], fair_twins=True, optimizer={"name": "sgd", "momentum": 0.5},
            gossip={"name": "repeated", "times": 2}, **small,
        ),
        "compressed": dsgd.Run(task="xor", algorithm={"name": "choco", "compressor": "sign", "gamma": 0.5}, **small),
        "personal": dsgd.Run(topology={"schedule": "base_k"}, local_parameters=["3.*"], **small),
        "asynchronous": dsgd.Run(algorithm="ad_psgd", network="mobile", **small),
    }
