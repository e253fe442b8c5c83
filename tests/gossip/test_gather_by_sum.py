"""Where a sum is the cheaper call, as with NCCL, workers agree by one sum and not by a message from each to each."""

import math

import pytest
import torch

from dsgd.training.gathering import gathered
from tests.helpers.post import Office, Threads, everywhere

BLOCKS = (0, 3), (1,), (2, 4)


@pytest.mark.parametrize(
    "values",
    [torch.tensor([0, 1, 0, 0, -1]), torch.tensor([-0.0, math.nan, math.inf, 1e-40, 0.1]), torch.arange(5) > 2],
    ids=["whole numbers", "floats", "flags"],
)
def test_a_few_numbers_are_gathered_by_one_sum_bit_for_bit(monkeypatch, values):
    monkeypatch.setattr(Threads, "sums_faster", True, raising=False)
    office = Office(len(BLOCKS))
    for found in everywhere(BLOCKS, lambda place: gathered(place, values[list(place.rows)]), office):
        assert found.numpy().tobytes() == values.numpy().tobytes()
    assert {number for number, _, _ in office.letters} == {-1}  # the first sum, and no exchange
