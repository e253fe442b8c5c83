"""Adapted from docs/modules.md."""

import dsgd
import torch
from torch import nn

torch.manual_seed(0)
model = nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.Dropout(0.1), nn.ReLU(), nn.Linear(32, 10))
result = dsgd.train(model=model, n=4, steps=10, batch_size=8)
print(bool(result.check["sentence"]), result.history[-1]["bytes_sent"])
