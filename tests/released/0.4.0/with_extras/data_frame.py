"""Adapted from docs/guides/results.md. It needs pandas."""

import dsgd

settings = {"lr": [0.1, 0.5], "model": "linear", "n": 2, "steps": 2, "measure_every": 1, "dtype": "float64"}
frame = dsgd.sweep(settings, "runs/rates").to_dataframe()
print(len(frame), frame["run"].nunique(), int(frame["diverged"].sum()))
for _, row in frame.sort_values(["step", "train_loss_mean_model"]).iterrows():
    print(row["step"], f"{row['train_loss_mean_model']:.8f}")
