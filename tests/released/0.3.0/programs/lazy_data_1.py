"""Adapted from docs/lazy_data.md."""

import dsgd
import torch
from dsgd.data import from_torch
from torch.utils.data import Dataset


class Noisy(Dataset):
    def __init__(self, count, noise):
        self.targets, self.noise = [i % 3 for i in range(count)], noise

    def __len__(self):
        return len(self.targets)

    def __getitem__(self, i):
        return torch.eye(3)[i % 3] + self.noise * torch.randn(3), i % 3


data = from_torch(Noisy(300, noise=0.5), Noisy(30, noise=0), lazy=True)
result = dsgd.train(task=data, n=4, batch_size=8, steps=20)
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
