"""Modules that take `labels` as Hugging Face's do. Folders of dsgd 0.3.0 hold their digests: do not change them."""

from types import SimpleNamespace

import torch
from torch import nn
from torch.nn import functional

import dsgd
from dsgd.data import from_torch

IDS = torch.arange(40).view(8, 5).square() % 7
REVERSED = [{"input_ids": ids, "labels": ids.flip(0)} for ids in IDS]
TAGGED = [{"input_ids": ids, "labels": (ids[:3] > 1).float()} for ids in IDS]


def filled(module):
    """Give a module weights that are the same on every machine."""
    for leaf in module.parameters():
        leaf.data = (torch.arange(leaf.numel()).view_as(leaf) * 5 % 11 - 5) / 8
    return module


class Translator(nn.Module):
    """Without labels its decoder reads the source, as BART's does."""

    def __init__(self):
        super().__init__()
        self.encoder, self.decoder = nn.Embedding(7, 7), nn.Embedding(7, 7)

    def forward(self, input_ids, labels=None):
        read = functional.pad((input_ids if labels is None else labels)[:, :-1], (1, 0))
        logits = self.encoder(input_ids) + self.decoder(read)
        return {"logits": logits, "loss": None if labels is None else functional.cross_entropy(logits.mT, labels)}


class Tagger(nn.Module):
    def __init__(self, problem_type="multi_label_classification"):
        super().__init__()
        self.words, self.config = nn.Embedding(7, 3), SimpleNamespace(problem_type=problem_type)

    def forward(self, input_ids, labels=None):
        logits = self.words(input_ids).mean(dim=1)
        loss = None if labels is None else functional.binary_cross_entropy_with_logits(logits, labels)
        return {"logits": logits, "loss": loss}


def stored_run(name, steps):
    """Return a run of tests/models/losses_0_3_0, of which that release trained 2 steps."""
    if name == "translator":
        parts = {"task": from_torch(REVERSED, REVERSED), "model": filled(Translator())}
    else:
        parts = {"task": from_torch(TAGGED, TAGGED, labels="numbers"), "model": filled(Tagger())}
        parts["loss"] = nn.BCEWithLogitsLoss() if name == "named" else "of_task"
    return dsgd.Run(**parts, n=2, batch_size=4, lr=0.5, steps=steps)
