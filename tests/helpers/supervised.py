"""A plain PyTorch loop of D-SGD on a ring of 4 or on one node, as the judge of supervised tasks."""

from copy import deepcopy

import torch
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.data import default_collate

import dsgd
from dsgd.data import per_replica

RING = torch.tensor([[1, 1, 0, 1], [1, 1, 1, 0], [0, 1, 1, 1], [1, 0, 1, 1]]) / 3


class UNet(nn.Module):
    """Two levels with a skip connection, batch normalisation, pooling and a transposed convolution."""

    def __init__(self, channels, classes, width=4):
        super().__init__()

        def block(a, b):
            return nn.Sequential(nn.Conv2d(a, b, 3, padding=1, bias=False), nn.BatchNorm2d(b), nn.ReLU())

        self.down, self.bottom, self.merge = block(channels, width), block(width, 2 * width), block(2 * width, width)
        self.up, self.head = nn.ConvTranspose2d(2 * width, width, 2, stride=2), nn.Conv2d(width, classes, 1)

    def forward(self, x):
        skip = self.down(x)
        low = self.bottom(nn.functional.max_pool2d(skip, 2))
        return self.head(self.merge(torch.cat([skip, self.up(low)], dim=1)))


def flat(model):
    return parameters_to_vector(model.parameters()).detach().cpu()


def beside_plain_loop(model, items, loss_of, read=None, steps=3, lr=0.2, n=4, **settings):
    """Train on full batches. Return dsgd's result, and its largest gap to the loop in weights or in the test loss."""
    shards = [items[j::n] for j in range(n)]
    mixing = RING if n == 4 else torch.ones(1, 1)
    models = [deepcopy(model).train() for _ in shards]
    for _ in range(steps):
        grads = [
            torch.autograd.grad(loss_of(one, default_collate(shard)), [*one.parameters()], materialize_grads=True)
            for one, shard in zip(models, shards, strict=True)
        ]
        gradient = torch.stack([torch.cat([one.flatten() for one in each]) for each in grads])
        weights = mixing @ torch.stack([flat(one) for one in models]) - lr * gradient
        for one, row in zip(models, weights, strict=True):
            vector_to_parameters(row.clone(), one.parameters())
    task = per_replica(shards, items, **read or {})
    result = dsgd.train(task=task, model=model, topology="ring", n=n, batch_size="full", lr=lr, steps=steps, **settings)
    leaves = [result.params[name].reshape(n, -1) for name, _ in model.named_parameters()]
    gaps = torch.cat(leaves, dim=1).cpu() - weights
    loss = loss_of(result.model().cpu(), default_collate(items)).detach()
    return result, torch.maximum(gaps.abs().max(), (result.history[-1]["test_loss_mean_model"] - loss).abs()).item()
