"""Adapted from docs/guides/python.md and sweeps.md: a row per named node, and a tuning's scores. It needs pandas."""

import networkx as nx

import dsgd

task = {"name": "digits", "train_size": 48, "test_size": 16}
graph = nx.path_graph(["Oslo", "Tokyo", "Lima"])
run = dsgd.Run(task=task, topology=graph, model="linear", batch_size=8, steps=2, dtype="float64")
for _, row in dsgd.train(run).to_dataframe(per_node=True).iterrows():
    print(row["node"], row["name"], row["step"], f"{row['node_test_loss']:.8f} {row['test_loss_mean_model']:.8f}")

tuned = dsgd.tune(run, lr=[0.01, 0.02], validation=16, minimize="train_loss_mean_model", widen=0)
for _, row in tuned.to_dataframe().iterrows():
    print(row["lr"], f"{row['score']:.8f}", row["failed"], row["chosen"])
