"""Adapted from docs/guides/runs.md: a PyTorch scheduler that steps per epoch."""

from functools import partial

import dsgd
from torch.optim.lr_scheduler import ExponentialLR

result = dsgd.train(
    task={"name": "digits", "train_size": 32},
    model="linear",
    n=4,
    batch_size=4,
    epochs=3,
    measure_every=1,
    lr=0.5,
    learning_rate=dsgd.training.per_epoch(partial(ExponentialLR, gamma=0.8)),
    dtype="float64",
)
print(*(f"{row['lr']:.6f}" for row in result.history))
print(f"{result.history[-1]['train_loss_mean_model']:.8f}")
