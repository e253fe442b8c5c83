"""Adapted from docs/guides/runs.md: rounds of local epochs, a reset optimizer, a scheduler per round, light evaluation."""

from torch.optim.lr_scheduler import ExponentialLR

import dsgd
from dsgd.training import per_round

task = {"name": "digits", "train_size": 32, "test_size": 16, "partition": "shards"}
run = dsgd.Run(task=task, model="linear", n=4, batch_size=4, dtype="float64")
result = dsgd.train(
    run,
    rounds=3,
    local_epochs=1,
    optimizer={"name": "sgd", "momentum": 0.9},
    optimizer_state="reset",
    learning_rate=per_round(lambda optimizer: ExponentialLR(optimizer, 0.5)),
    lr=0.4,
)
for row in result.history:
    print(row["step"], row["round"], f"{row['lr']:.8f} {row['test_loss_mean_model']:.8f}")

for row in dsgd.train(run, steps=3, evaluation="light").history:
    print(row["step"], f"{row['test_loss_mean_model']:.8f}", row.get("test_loss_replicas_mean") is not None)
