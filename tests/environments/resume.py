"""Train a model that holds a dataclass: `python resume.py FOLDER [STEP]`. The process dies at STEP, if one is given."""

import hashlib
import json
import os
import sys
from dataclasses import dataclass

from torch import Tensor, nn

import dsgd


@dataclass
class Config:
    width: int = 16
    dropout: float = 0.1


class Net(nn.Module):
    config: Config

    def __init__(self, shape: tuple[int, ...], classes: int) -> None:
        super().__init__()
        self.config = Config()
        self.hidden = nn.Sequential(nn.Linear(64, self.config.width), nn.ReLU(), nn.Dropout(self.config.dropout))
        self.head = nn.Linear(self.config.width, classes)

    def forward(self, x: Tensor) -> Tensor:
        return self.head(self.hidden(x.flatten(1)))


class Observer:
    def stepped(self, step):
        steps.append(step)
        if str(step) in sys.argv[2:]:
            os._exit(9)


steps = []
run = dsgd.Run(model=Net, topology="ring", n=4, optimizer="adamw", lr=0.01, batch_size=8, steps=30)
result = dsgd.train(run, out=sys.argv[1], resume=True, checkpoint_every=10, observers=[Observer()])
parameters = b"".join(tensor.cpu().numpy().tobytes() for _, tensor in sorted(result.params.items()))
print(json.dumps({"steps": steps, "parameters": hashlib.sha256(parameters).hexdigest()}))
