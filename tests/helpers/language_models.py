"""Small language models with each convention for `targets`, and a text for them."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy, pad, scaled_dot_product_attention

WORDS = ("the ", "ring ", "mixes ", "é ", "gossip\n", "nodes ")
TEXT = "".join(np.random.default_rng(0).choice(WORDS, 400))
CHARACTERS = sorted(set(TEXT))
TOKENS = torch.tensor([CHARACTERS.index(character) for character in TEXT])
CONTEXT = 8


def text_task(folder, **parameters):
    file = Path(folder, "input.txt")
    file.write_text(TEXT, encoding="utf-8")
    return {"name": "text", "file": str(file), "context": CONTEXT, **parameters}


class Body(nn.Module):
    """One attention layer between tied embeddings. Its vocabulary is wider than the text's."""

    def __init__(self, vocabulary=24, penalty=0.0):
        super().__init__()
        self.penalty = penalty
        with torch.random.fork_rng(devices=[]):
            torch.default_generator.manual_seed(0)
            self.words, self.head = nn.Embedding(vocabulary, 4), nn.Linear(4, vocabulary, bias=False)
            self.query = nn.Linear(4, 4)
        self.words.weight = self.head.weight

    def logits(self, idx):
        x = self.words(idx)[:, None]
        return self.head((x + scaled_dot_product_attention(self.query(x), x, x, is_causal=True))[:, 0])

    def loss(self, logits, targets):
        """Like many published models, it needs contiguous targets, and does not ignore -100."""
        fit = cross_entropy(logits.view(-1, logits.shape[-1]), targets.view(-1), ignore_index=-1)
        return self.penalised(fit, logits)

    def penalised(self, fit, logits):
        return fit + self.penalty * logits.square().mean() if self.penalty else fit


class LastPosition(Body):
    """Without targets it predicts only after the last position."""

    def forward(self, idx, targets=None):
        logits = self.logits(idx)
        return (logits[:, -1:], None) if targets is None else self.packed(logits, self.loss(logits, targets))

    def packed(self, logits, loss):
        return logits, loss


class LossFirst(LastPosition):
    def packed(self, logits, loss):
        return loss, logits


class LossInMapping(LastPosition):
    def packed(self, logits, loss):
        return {"logits": logits, "loss": loss}


class LossInObject(LastPosition):
    def packed(self, logits, loss):
        return SimpleNamespace(logits=logits, loss=loss)


class LossOnly(Body):
    def forward(self, idx, targets):
        return self.loss(self.logits(idx), targets)


class LogitsOnly(Body):
    """It keeps its loss in an attribute."""

    def forward(self, idx, targets=None):
        logits = self.logits(idx)
        self.last_loss = None if targets is None else self.loss(logits, targets)
        return logits[:, -1:] if targets is None else logits


class AllPositions(Body):
    """It works without targets, and flattens its logits with them."""

    def forward(self, idx, targets=None):
        logits = self.logits(idx)
        return (logits, None) if targets is None else (logits.flatten(0, 1), self.loss(logits, targets))


class Shifting(Body):
    """It takes the input tokens as `labels`, as Hugging Face's models do."""

    def forward(self, idx, labels=None):
        logits = self.logits(idx)
        if labels is None:
            return {"logits": logits}
        fit = cross_entropy(logits.mT, pad(labels[:, 1:], (0, 1), value=-100))
        return {"logits": logits, "loss": self.penalised(fit, logits)}


class NotShifting(Body):
    def forward(self, idx, labels):
        logits = self.logits(idx)
        return {"logits": logits, "loss": self.penalised(cross_entropy(logits.mT, labels), logits)}
