"""Annotations, which Python evaluates on demand, disturb no run."""

import functools
from dataclasses import dataclass
from typing import NamedTuple, get_type_hints

import pytest

import dsgd
from dsgd.introspection.digests import digest

MODEL = """
from typing import TYPE_CHECKING
from torch import nn

if TYPE_CHECKING:
    from torch import Size, Tensor

class Net(nn.Linear):
    def __init__(self, shape: Size, classes: int) -> None:
        super().__init__(64, classes)

    def forward(self, x: Tensor) -> Tensor:
        return super().forward(x.flatten(1))
"""


def test_reading_annotations_does_not_change_a_digest():
    class Shape(NamedTuple):
        width: int

    @dataclass
    class Config:
        shape: Shape

        @staticmethod
        def double(width: int) -> int:
            return 2 * width

        @classmethod
        @functools.cache
        def of(cls, width: int) -> object:
            return cls(Shape(width))

    before = digest(Config(Shape(1)))
    for annotated in (Shape, Config, vars(Config)["double"], vars(Config)["of"]):
        assert get_type_hints(annotated)
    assert before == digest(Config(Shape(1))) != digest(Config(Shape(2)))


@pytest.mark.slow
def test_a_model_may_be_annotated_with_names_that_only_a_type_checker_imports():
    script = {"__name__": "__main__"}
    exec(MODEL, script)
    for model in (script["Net"], script["Net"]((1, 8, 8), 10)):
        assert dsgd.train(model=model, n=2, steps=2).history[-1]["step"] == 2
