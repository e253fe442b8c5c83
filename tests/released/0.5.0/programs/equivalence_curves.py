"""Adapted from docs/guides/equivalence.md: square-root scaling, the curves, and the question of generalisation."""

from pathlib import Path

import dsgd

task, model = {"name": "digits", "train_size": 32, "test_size": 16}, {"name": "mlp", "widths": [2]}
run = dsgd.Run(task=task, model=model, topology="ring", n=3, lr=0.5, batch_size=4, steps=2, dtype="float64")
found = dsgd.equivalence(run, seeds=1, batches=[6], rate="sqrt", points=1, examples=16, baseline=False, progress=False)
arm = found.arms[6]
print(f"{arm.lr:.8f} {arm.by_seed[0]['share']:.8f}", arm.generalisation, arm.flatness)
for name in ("curve_loss_dsgd", "curve_loss_centralized", "curve_accuracy_dsgd"):
    print(name, *(f"{arm.course[name][step].estimate:.8f}" for step in (0, 2)))
found.save_curves("accuracy.svg")
print(Path("accuracy.svg").is_file())
