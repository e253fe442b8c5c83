"""A loop collects the accuracies of finished runs. No diverged run counts without an error or a warning."""

import contextlib
import warnings
from pathlib import Path

import dsgd

for lr in (0.05, 4.0):
    with contextlib.suppress(dsgd.Diverged):
        optimizer = {"name": "sgd", "weight_decay": 1.0}
        dsgd.train(model="linear", n=4, steps=200, batch_size=8, optimizer=optimizer, lr=lr, out=f"runs/rates/{lr}")

for folder in sorted(Path("runs/rates").iterdir()):
    with warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        try:
            last = dsgd.load(folder).history[-1]
        except (dsgd.ConfigError, UserWarning):
            continue
    print(folder.name, last["step"], last["test_accuracy_mean_model"])
