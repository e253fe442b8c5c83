"""docs/python.md, with fewer steps."""

import torch

import dsgd

torch.manual_seed(0)

data = torch.randn(100, 8, dtype=torch.float64)
stacked = {"w": 0.1 * torch.randn(16, 8, dtype=torch.float64)}  # 16 replicas

found = dsgd.probe(lambda p: torch.tanh(data @ p["w"]).square().mean(), stacked)
print(found["ratio"], found["cosine"], found["slopes"])
