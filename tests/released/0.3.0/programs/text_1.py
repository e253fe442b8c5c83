"""Adapted from docs/text.md."""

import dsgd
import torch
from dsgd.data import from_torch

torch.manual_seed(0)
texts = [torch.randint(20, (4 + i % 9,)) for i in range(100)]
data = from_torch(texts[:80], texts[80:], labels="next_token")
result = dsgd.train(task=data, model="gpt", n=2, batch_size=4, steps=2)
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
