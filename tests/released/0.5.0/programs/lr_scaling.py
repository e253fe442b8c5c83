"""Adapted from docs/guides/sweeps.md, recipes.md and paper.md: learning rate scaling, and warm-up of any schedule."""

from functools import partial

import dsgd
from torch.optim.lr_scheduler import ExponentialLR

SETTINGS = {
    "linear": {"lr": 0.05, "lr_scaling": {"name": "linear", "base_batch_size": 2}},
    "sqrt": {"lr": 0.05, "lr_scaling": dsgd.training.LrScaling("sqrt", base_total_batch_size=4)},
    "constant": {"learning_rate": {"name": "constant", "lr": 0.2, "warmup_epochs": 0.5}},
    "scheduler": {"lr": 0.2, "learning_rate": dsgd.training.Warmup(partial(ExponentialLR, gamma=0.8), warmup=2)},
    "from_zero": {"learning_rate": {"name": "multistep", "lr": 0.2, "warmup": 3, "milestones": [0.8], "from_zero": True}},
}
task = {"name": "digits", "train_size": 32, "test_size": 16}
small = {"task": task, "model": "linear", "n": 2, "batch_size": 4, "steps": 5, "measure_every": 1, "dtype": "float64"}
for name, settings in SETTINGS.items():
    history = dsgd.train(**settings, **small).history
    print(name, *(f"{row['lr']:.6f}" for row in history), f"{history[-1]['train_loss_mean_model']:.8f}")
