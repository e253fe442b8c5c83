"""docs/data.md, with fewer steps."""

import dsgd
import torch
from dsgd.data import Dirichlet, from_torch
from torch.utils.data import TensorDataset

torch.manual_seed(0)

x, y = torch.randn(600, 5), torch.randint(0, 3, (600,))
data = from_torch(TensorDataset(x[:400], y[:400]), TensorDataset(x[400:], y[400:]))

result = dsgd.train(task=data, n=4, batch_size=8, steps=10)
print(f"{result.history[-1]['train_loss_mean_model']:.6f}")
result = dsgd.train(task=dsgd.Task(data, Dirichlet(alpha=0.1)), n=4, batch_size=8, steps=10)
print(f"{result.history[-1]['train_loss_mean_model']:.6f}")
