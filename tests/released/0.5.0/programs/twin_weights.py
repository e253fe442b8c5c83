"""Adapted from docs/reference/run-folders.md: the twins' final weights, in a result and in twins.safetensors."""

import dsgd
from safetensors.torch import load_file

result = dsgd.train(
    task={"name": "digits", "train_size": 32, "test_size": 16},
    model={"name": "cnn", "channels": [2], "norm": "batch", "pooling": "max"},
    twins=["centralized", "rotated"],
    fair_twins=True,
    starts="mean",
    running_statistics="first",
    n=4,
    batch_size=4,
    steps=3,
    dtype="float64",
    out="runs/twins",
)
print(f"{result.history[-1]['test_loss_mean_model']:.8f}")
first = next(iter(result.params))
for twins in (result.twin_params, dsgd.load("runs/twins").twin_params, load_file("runs/twins/twins.safetensors")):
    for name in (f"centralized/params/{first}", f"rotated/params/{first}", "rotated/statistics"):
        print(name, *twins[name].shape, f"{twins[name].square().sum().item():.8f}")
