"""Adapted from docs/guides/sweeps.md: tune another hyperparameter than the learning rate."""

import dsgd
from dsgd.training import Sgd


def make(momentum, seed):
    return dsgd.Run(model="linear", optimizer=Sgd(momentum=momentum), n=2, steps=4, seed=seed, dtype="float64")


runs = dsgd.tune(
    make,
    search="momentum",
    momentum=[0.1, 0.5],
    widen=0,
    validation=300,
    minimize="test_loss_mean_model",
    tune_on={"seed": [0]},
    seed=[1, 2],
)
for key, run in runs.items():
    print(key["seed"], run.optimizer.momentum)
