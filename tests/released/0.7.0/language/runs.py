"""Runs whose loss, labels or tokens 0.7.0 took otherwise. It wrote the files here by `python runs.py`."""

import json
from contextlib import suppress
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import TensorDataset

import dsgd

SMALL = {"n": 2, "batch_size": 2, "dtype": "float64", "steps": 4, "measure_every": 4, "lr": 0.1}
GPT = {"name": "gpt", "width": 2, "depth": 1, "heads": 1}
TOKENS = torch.tensor([(k * k + k // 3) % 5 for k in range(100)]).reshape(20, 5)
INSIDE = torch.arange(4) <= torch.arange(20)[:, None] % 4


class Bigram(nn.Embedding):
    def __init__(self):
        super().__init__(5, 5)


class Agreeing(Bigram):
    def forward(self, idx, targets=None):
        logits = super().forward(idx)
        return logits, None if targets is None else cross_entropy(logits.flatten(0, 1), targets.flatten())


class LastPosition(Agreeing):
    def forward(self, idx, targets=None):
        logits, loss = super().forward(idx, targets)
        return (logits[:, -1:], None) if targets is None else (logits, loss)


class Auxiliary(Agreeing):
    def forward(self, idx, targets=None):
        logits, loss = super().forward(idx, targets)
        if self.training and targets is not None:
            loss = loss + 0.1 * logits.logsumexp(-1).square().mean()
        return logits, loss


class Penalised(nn.Linear):
    def __init__(self):
        super().__init__(4, 5)

    def forward(self, x, labels=None):
        logits = super().forward(x)
        if labels is None:
            return {"logits": logits}
        return {"logits": logits, "loss": cross_entropy(logits, labels) + 0.5 * self.weight.square().sum()}


class SoftmaxInEvaluation(nn.Linear):
    def __init__(self):
        super().__init__(4, 5)

    def forward(self, x):
        return super().forward(x) if self.training else super().forward(x).softmax(-1)


class ByName(Bigram):
    def forward(self, input_ids):
        return super().forward(input_ids)


def text(file, **parameters):
    return {"name": "text", "file": file, "context": 2, **parameters}


def splits(x, y):
    return TensorDataset(x[:16], y[:16]), TensorDataset(x[16:], y[16:])


def texts():
    rows = [{"input_ids": row, "labels": row} for row in TOKENS.tolist()]
    return rows[:16], rows[16:]


def next_tokens():
    return dsgd.data.from_torch(TOKENS[:16], TOKENS[16:], labels="next_token")


SETTINGS = {
    "source": lambda: {"task": text("input.txt"), "model": GPT},
    "agreeing": lambda: {"task": text("input.txt"), "model": Agreeing},
    "last_position": lambda: {"task": text("input.txt"), "model": LastPosition},
    "named_loss": lambda: {"task": text("input.txt"), "model": Auxiliary, "loss": "cross_entropy"},
    "next_token": lambda: {"task": next_tokens(), "model": Bigram},
    "auxiliary": lambda: {"task": text("input.txt"), "model": Auxiliary},
    "penalty": lambda: {"task": splits(TOKENS[:, :4] / 4, TOKENS[:, 4]), "model": Penalised},
    "padded": lambda: {"task": splits(TOKENS[:, :-1], TOKENS[:, 1:].where(INSIDE, -100)), "model": Agreeing},
    "probabilities": lambda: {"task": splits(TOKENS[:, :4] / 4, TOKENS[:, 4]), "model": SoftmaxInEvaluation},
    "copying": lambda: {"task": splits(TOKENS, TOKENS), "model": GPT},
    "autoencoder": lambda: {"task": splits(TOKENS, TOKENS), "model": Bigram},
    "shifted": lambda: {"task": texts(), "model": ByName},
    "smoothing": lambda: {"task": text("input.txt"), "model": GPT, "loss": "label_smoothing"},
    "narrow": lambda: {"task": text("narrow.bin"), "model": GPT},
    "wide": lambda: {"task": text("wide.bin"), "model": GPT},
    "cut_shard": lambda: {"task": text("cut_shard.bin"), "model": GPT},
    "rare_token": lambda: {"task": text("rare_token.bin", train_size=4, test_size=2), "model": GPT},
    "long": lambda: {"task": text("long.txt", context=1, test_size=4), "model": GPT},
    "same_file": lambda: {"task": text("input.txt", test_file="input.txt"), "model": GPT},
    "refitted": lambda: {"task": text("other.txt"), "model": GPT, "pretraining": {"name": "saved", "path": "source"}},
}
SWEPT = ("source", "agreeing", "last_position", "named_loss", "auxiliary", "smoothing")


class Runs(dict):
    def __missing__(self, name):
        return dsgd.Run(**SMALL | SETTINGS[name]())


def runs():
    return Runs()


def facts(result):
    """Return what a result shows of its model and its characters."""
    return {
        "weights": round(sum(leaf.abs().sum().item() for leaf in result.model().parameters()), 9),
        "classes": [str(name) for name in result.preprocessing.classes],
    }


def named():
    return dsgd.sweep({name: runs()[name] for name in SWEPT}, "named")


def tune():
    return dsgd.tune(runs()["next_token"], lr=[0.1, 2], widen=0, out="tuned")


def equivalence():
    return dsgd.equivalence(runs()["next_token"], seeds=2, points=2, out="equivalence")


class Interrupt:
    def stepped(self, step):
        if step == 3:
            raise KeyboardInterrupt


def write_inputs():
    Path("input.txt").write_text("abacab" * 20)
    Path("other.txt").write_text("bcbdbc" * 20)
    Path("long.txt").write_text("abacab" * 19_000)
    tokens = TOKENS.flatten().numpy()
    tokens.astype("<u2").tofile("narrow.bin")
    (2**16 + 5 * tokens).astype("<u4").tofile("wide.bin")
    np.r_[tokens[:8], 7, tokens[9:]].astype("<u2").tofile("rare_token.bin")
    header = np.array([20240520, 1, 500, *[0] * 253], "<i4")
    Path("cut_shard.bin").write_bytes(header.tobytes() + tokens.astype("<u2").tobytes())


def write_runs():
    """Write a finished and an interrupted folder of each run, the facts of its result, and three jobs."""
    shown = {}
    for name in SETTINGS:
        shown[name] = facts(dsgd.train(runs()[name], out=name))
        with suppress(KeyboardInterrupt):
            dsgd.train(runs()[name], out=f"interrupted_{name}", checkpoint_every=2, observers=[Interrupt()])
    Path("facts.json").write_text("{\n" + ",\n".join(f'"{name}": {json.dumps(one)}' for name, one in shown.items()) + "\n}\n")
    named()
    print(tune())
    print(equivalence())


if __name__ == "__main__":
    from runs import write_inputs, write_runs  # so that the models have the module name under which tests import them

    write_inputs()
    write_runs()
