"""Small modules that end in logits, probabilities or log-probabilities, each with its loss in plain PyTorch."""

import torch
from torch import nn
from torch.nn import functional

import dsgd

X = torch.randn(24, 4, generator=torch.Generator().manual_seed(0))
LABELS = {"classes": X[:, :3].argmax(1), "binary": (X[:, :1] > 0).float(), "several": (X[:, :3] > 0).float()}
BCE = functional.binary_cross_entropy

CASES = {  # the labels, the number of outputs, the last operation, and the loss
    "logits": ("classes", 3, torch.clone, functional.cross_entropy),
    "softmax": ("classes", 3, lambda z: z.softmax(1), lambda p, y: functional.nll_loss(p.log(), y)),
    "log-softmax": ("classes", 3, lambda z: z.log_softmax(1), functional.nll_loss),
    "one logit": ("binary", 1, torch.clone, functional.binary_cross_entropy_with_logits),
    "one probability": ("binary", 1, torch.sigmoid, BCE),
    "sigmoid by hand": ("binary", 1, lambda z: 1 / (1 + (-z.squeeze()).exp()), lambda p, y: BCE(p, y[:, 0])),
    "one log-probability": ("binary", 1, functional.logsigmoid, lambda log, y: BCE(log.exp(), y)),
    "several logits": ("several", 3, torch.clone, functional.binary_cross_entropy_with_logits),
    "several probabilities": ("several", 3, torch.sigmoid, BCE),
    "several log-probabilities": ("several", 3, functional.logsigmoid, lambda log, y: BCE(log.exp(), y)),
}


class Ends(nn.Module):
    def __init__(self, outputs, last=torch.clone):
        super().__init__()
        self.body = nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, outputs))
        self.last = last

    def forward(self, x):
        return self.last(self.body(x))


class Ids(nn.Embedding):
    def __init__(self):
        super().__init__(7, 3)

    def forward(self, ids):
        return super().forward(ids).mean(1)


class Focal(nn.Module):
    def __init__(self, gamma=2.0):
        super().__init__()
        self.gamma = gamma
        self.register_buffer("alpha", torch.tensor([1.0, 2.0, 0.5]))

    def forward(self, logits, y):
        each = functional.cross_entropy(logits, y, reduction="none")
        return (self.alpha[y] * (1 - (-each).exp()) ** self.gamma * each).mean()


def run_of(model, y, x=X, **settings):
    return dsgd.Run(task=((x, y), (x, y)), model=model, **{"n": 3, "steps": 3, "lr": 0.3, "batch_size": 4} | settings)
