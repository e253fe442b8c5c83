"""dsgd's parts write over no tensor that a user's subclass or wrapper has given them."""

from dataclasses import dataclass, field

import pytest
import torch

import dsgd
from dsgd.gradients import GRADIENTS, Estimate
from dsgd.optim.optimizers import AdamW, Grouped, Sgd
from tests.helpers.large import as_if_large


class OneZero(AdamW):
    def init(self, p):
        memory = super().init(p)
        return memory | {"second": memory["first"]}


class FromParameters(Sgd):
    def init(self, p):
        return {"momentum": p.matrix}


@dataclass
class Recording:
    """An objective that keeps its gradients."""

    inner: object
    gradients: list = field(default_factory=list)

    def loss_and_grad(self, p):
        loss, grads = self.inner.loss_and_grad(p)
        self.gradients.append(grads)
        return loss, grads

    def part(self, start, stop):
        return Recording(self.inner.part(start, stop), self.gradients)

    def __getattr__(self, name):
        return getattr(self.inner, name)


@dataclass(frozen=True)
class Blended:
    """Adds the first gradient that another method takes to its result."""

    name: str

    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        recording = Recording(objective)
        found = GRADIENTS[self.name]().estimate(recording, p, noise, memory, at)
        return Estimate(found.loss, found.grads + recording.gradients[0], memory)


PARTS = [
    *({"optimizer": one} for one in (OneZero(), FromParameters(0.9), Grouped(("*.bias",), rest=OneZero()))),
    *({"gradient": Blended(name)} for name in ("sam", "usam", "unified_sam", "ssam", "csam", "m_sam")),
]


@pytest.mark.slow
@pytest.mark.parametrize("part", PARTS, ids=lambda part: str(part)[:50])
def test_a_large_ensemble_has_the_numbers_of_a_small_one(small, part):
    run = small(steps=2, metrics=(), **part)
    expected = dsgd.train(run).params
    with as_if_large(1000):
        torch.testing.assert_close(dsgd.train(run).params, expected, rtol=0, atol=0)
