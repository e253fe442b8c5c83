"""Adapted from docs/data.md."""

import dsgd
import torch
from dsgd.data import ByColumn, Dirichlet, from_torch

torch.manual_seed(0)
rows = [{"x": torch.randn(5), "label": i % 3, "site": "abcd"[i % 4]} for i in range(300)]
data = from_torch(rows[:200], rows[200:])

result = dsgd.train(task=dsgd.Task(data, Dirichlet(alpha=0.3, by="site")), n=4, batch_size=8, steps=20)
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
result = dsgd.train(task=dsgd.Task(data, ByColumn("site")), n=4, batch_size=8, steps=20)
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
