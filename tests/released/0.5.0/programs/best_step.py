"""Adapted from docs/guides/results.md: `best.COLUMN` is a value at the step of the kept model."""

from pathlib import Path

import dsgd


def make(seed):
    return dsgd.Run(
        task={"name": "validated", "source": {"name": "digits", "train_size": 32, "test_size": 16}, "size": 16},
        model="linear",
        keep_best="validation_loss_mean_model",
        algorithm="adapt_then_combine",
        lr=1.0,
        n=2,
        batch_size=2,
        steps=8,
        measure_every=1,
        seed=seed,
        dtype="float64",
    )


for found in (dsgd.sweep(dsgd.grid(make, seed=[0, 1]), "runs/kept"), dsgd.load_runs("runs/kept")):
    print(*(f"{found.final(column).mean:.8f}" for column in ("best.step", "best.test_loss", "test_loss_mean_model")))
print(*(found.result(seed=seed).best.step for seed in (0, 1)))
found.tabulate("best.test_loss").save("best.md")
print(Path("best.md").is_file())
