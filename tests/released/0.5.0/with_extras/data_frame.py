"""Adapted from docs/guides/nodes.md, results.md and equivalence.md. It needs pandas."""

import dsgd

task = {"name": "digits", "train_size": 32, "test_size": 16}
small = {"model": "linear", "n": 3, "batch_size": 4, "steps": 2, "dtype": "float64"}


def make(lr):
    return dsgd.Run(task=task, lr=lr, keep_best="train_loss_mean_model", measure_every=1, **small)


found = dsgd.sweep(dsgd.grid(make, lr=[0.1, 0.5]), "runs/rates")
frame = found.to_dataframe()
for _, row in frame[frame.is_best].sort_values("train_loss_mean_model").iterrows():
    print(row["step"], f"{row['train_loss_mean_model']:.8f}")

nodes = found.result(lr=0.5).nodes.to_dataframe()
print(len(nodes), *(f"{loss:.8f}" for loss in nodes["loss"]))

frame = dsgd.equivalence(dsgd.Run(task=task, **small), seeds=1, points=1, examples=16, progress=False).to_dataframe()
print({"quantity", "estimate", "lo", "hi", "seeds"} <= {*frame}, *frame["total batch"].unique())
