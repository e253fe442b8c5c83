"""Adapted from docs/guides/equivalence.md: the equivalence over a swept setting."""

import dsgd
from dsgd.study import Key


def make(lr):
    task, model = {"name": "digits", "train_size": 32, "test_size": 16}, {"name": "mlp", "widths": [2]}
    return dsgd.Run(task=task, model=model, topology="ring", n=3, lr=lr, batch_size=4, steps=3, dtype="float64")


found = dsgd.equivalence(dsgd.grid(make, lr=[0.25, 0.5]), seeds=1, points=1, examples=32, progress=False)
for lr in (0.25, 0.5):
    arm = found.arms[Key(lr=lr)]
    print(lr, bool(arm.conclusion), *(f"{arm.values[name].estimate:.8f}" for name in ("share", "train_loss_dsgd")))
