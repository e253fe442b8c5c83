"""Adapted from docs/guides/protocols.md: a run by rounds gets its centralized baseline in one call."""

import dsgd

task = {"name": "digits", "train_size": 32, "test_size": 16, "partition": "shards"}
run = dsgd.Run(task=task, model="linear", n=4, batch_size=4, optimizer={"momentum": 0.9}, lr=0.02, rounds=2, dtype="float64")
for settings in ({"local_steps": 3}, {"local_epochs": 1, "optimizer_state": "reset"}):
    for row in dsgd.train(run, algorithm="centralized", **settings).history:
        print(row["step"], row["round"], f"{row['test_loss_mean_model']:.8f}", row["bytes_sent"])
