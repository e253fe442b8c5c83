"""Adapted from docs/guides/sweeps.md: tune and sweep take a run and settings, and dsgd.named names their values."""

import networkx as nx

import dsgd

task = {"name": "digits", "train_size": 48, "test_size": 16}
run = dsgd.Run(task=task, model="linear", n=4, batch_size=8, steps=2, dtype="float64")
graphs = dsgd.named(cycle="ring", hub=nx.star_graph(3))
tuned = dsgd.tune(run, topology=graphs, lr=[0.01, 0.02], validation=16, minimize="train_loss_mean_model", widen=0)
dsgd.sweep(tuned, seed=[1], steps=3, out="runs/shapes")

results = dsgd.load_runs("runs/shapes")
for name in ("cycle", "hub"):
    print(name, tuned.rate(topology=name), f"{results.select(topology=name).final('consensus_distance').mean:.8f}")
