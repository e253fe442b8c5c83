"""Adapted from docs/guides/results.md: add the sharpness to finished runs, and compare them by paired differences."""

import csv
from pathlib import Path

import dsgd

task = {"name": "digits", "train_size": 32, "test_size": 16, "partition": "shards"}
run = dsgd.Run(task=task, model="linear", n=4, batch_size=4, lr=0.5, steps=4, dtype="float64")
results = dsgd.sweep(run, topology=["ring", "complete"], seed=range(2), out="runs/sharpness")
results = results.with_metrics("curvature", examples=32, probes=0)
results.tabulate("train_loss", rows="topology", against="complete").save("table.csv")
for row in csv.reader(Path("table.csv").read_text("utf-8").splitlines()):
    print(*row, sep=" | ")

# The folders keep the added values.
for topology in ("ring", "complete"):
    print(topology, f"{dsgd.load_runs('runs/sharpness').final('lambda_max', topology=topology).mean:.6f}")
