"""Adapted from docs/networks/privacy.md. It needs opacus."""

import dsgd
from dsgd.data import Digits, Shards
from dsgd.gradients import Decor, DpSgd

small = {"task": dsgd.Task(Digits(), Shards()), "model": "linear", "n": 4, "steps": 3, "dtype": "float64"}
KEYS = ("epsilon", "train_loss_mean_model", "consensus_distance")

last = dsgd.train(gradient=DpSgd(noise_multiplier=2, max_grad_norm=0.5), batch_size=8, **small).history[-1]
print(*(f"{last[key]:.8f}" for key in KEYS))

last = dsgd.train(gradient=Decor(epsilon=10), algorithm="adapt_then_combine", batch_size=8, **small).history[-1]
print(*(f"{last[key]:.8f}" for key in ("noise_std", *KEYS)))
