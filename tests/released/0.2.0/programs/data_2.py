"""docs/data.md, with fewer steps."""

import dsgd
import torch
from dsgd.data import per_replica
from torch.utils.data import TensorDataset

torch.manual_seed(0)


def site(size):
    x = torch.randn(size, 5)
    return TensorDataset(x, x.sum(dim=1))


data = per_replica([site(size) for size in (500, 60, 9)], tests=[site(40) for _ in range(3)])
result = dsgd.train(task=data, n=3, batch_size=16, lr=0.02, steps=10)
print(result.history[-1]["replica_own_test_losses"])
