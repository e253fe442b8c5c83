"""Adapted from docs/guides/language-models.md: a text file, a budget of tokens, and a model that takes targets."""

from pathlib import Path

import torch
from torch import nn

import dsgd


class Bigram(nn.Module):
    """Like nanoGPT, it returns only the last position's logits unless it gets targets."""

    def __init__(self):
        super().__init__()
        self.embedding, self.head = nn.Embedding(16, 4), nn.Linear(4, 16)

    def forward(self, idx, targets=None):
        logits = self.head(self.embedding(idx))
        if targets is None:
            return logits[:, [-1], :], None
        return logits, nn.functional.cross_entropy(logits.view(-1, logits.size(-1)), targets.view(-1))


Path("input.txt").write_text("the cat sat on the mat. a rat ate the oats. " * 10, encoding="utf-8")
result = dsgd.train(
    task={"name": "text", "file": "input.txt", "context": 8},
    model=lambda: Bigram(),
    n=2,
    batch_size=4,
    tokens=640,
    optimizer="adamw",
    lr=0.05,
    learning_rate={"name": "wsd", "warmup": 2, "cooldown": 0.5},
    metrics=["token_loss"],
    measure_every=4,
    dtype="float64",
)
for row in result.history:
    print(row["step"], row["tokens"], f"{row['lr']:.8f} {row['test_loss_mean_model']:.8f}")

model, preprocessing = result.model().cpu(), result.preprocessing
tokens = preprocessing.inputs("the ")
logits, _ = model(tokens)
print(len(preprocessing.classes), *tokens[0].tolist(), "".join(preprocessing.labels(tokens[0])).strip())
print(f"{torch.logsumexp(logits[0, -1], dim=0):.8f}")
