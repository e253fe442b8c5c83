"""Adapted from docs/reference/module-rules.md: a user's small CNN, in fused blocks and one replica at a time."""

import dsgd
import torch.nn.functional as F
from torch import nn


class Net(nn.Module):
    def __init__(self, num_classes):
        super().__init__()
        self.convolution = nn.Conv2d(1, 2, 3, padding=1, bias=False)
        self.norm = nn.BatchNorm2d(2)
        self.head = nn.Linear(32, num_classes)

    def forward(self, x):
        x = F.max_pool2d(F.relu(self.norm(self.convolution(x))), 2)
        return self.head(x.flatten(1))


task = {"name": "digits", "train_size": 32, "test_size": 16}
for fusion in ("always", "never"):
    result = dsgd.train(model=Net, task=task, fusion=fusion, n=4, batch_size=4, steps=3, dtype="float64")
    last, variance = result.history[-1], result.model(1).norm.running_var.sum().item()
    print(fusion, result.kernels == "vmapped", bool(result.execution))
    print(f"{last['test_loss_mean_model']:.8f} {last['consensus_distance']:.8f} {variance:.8f}")
