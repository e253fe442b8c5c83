"""A mode that `eval()` notes as a member of an enum, as Hugging Face's models do, does not force the plain way."""

from enum import Enum

import pytest
import torch
from torch import nn

from dsgd.ensemble.kernels import network

Mode = Enum("Mode", "TRAINING INFERENCE USED")


class Noting(nn.Sequential):
    def __init__(self, notes_use):
        super().__init__(nn.Linear(4, 3), nn.Dropout())
        self.mode, self.notes_use = Mode.TRAINING, notes_use

    def train(self, mode=True):
        self.mode = Mode.TRAINING if mode else Mode.INFERENCE
        return super().train(mode)

    def forward(self, x):
        if self.notes_use and not self.training:
            self.mode = Mode.USED
        return super().forward(x) * self.mode.value


@pytest.mark.parametrize(("notes_use", "way"), [(False, "vmapped"), (True, "plain")])
def test_only_a_mode_that_a_pass_changes_forces_the_plain_way(notes_use, way):
    assert network(Noting(notes_use), "cross_entropy", torch.ones(2, 4)).way == way
