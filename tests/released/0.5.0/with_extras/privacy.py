"""Adapted from docs/networks/privacy.md: the epsilon of a run that stopped early. It needs opacus."""

import dsgd
from dsgd.data import Digits, Shards, Validated
from dsgd.gradients import DpSgd

result = dsgd.train(
    task=dsgd.Task(Validated(Digits(), size=100), Shards()),
    model="linear",
    gradient=DpSgd(noise_multiplier=2, max_grad_norm=0.5),
    early_stopping={"monitor": "validation_loss_mean_model", "patience": 1, "min_delta": 1.0},
    n=4,
    batch_size=8,
    steps=100,
    measure_every=2,
    dtype="float64",
)
print(result.history[-1]["step"], f"{result.history[-1]['epsilon']:.8f} {result.full_length_epsilon:.8f}")
