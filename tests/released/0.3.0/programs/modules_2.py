"""Adapted from docs/modules.md."""

import dsgd
import torch
from torch import nn


class Penalised(nn.Linear):
    def forward(self, x, labels):
        logits = super().forward(x.flatten(1))
        return {"loss": nn.functional.cross_entropy(logits, labels) + 1e-3 * logits.square().mean(), "logits": logits}


torch.manual_seed(0)
result = dsgd.train(model=Penalised(64, 10), loss="of_model", n=4, steps=10, batch_size=8)
print(result.history[-1]["test_loss_mean_model"])
