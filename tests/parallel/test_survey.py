"""A checksum tells tensors apart by their numbers, however they lie in memory."""

import pytest
import torch

from dsgd.parallel.survey import WORDS, checksum


@pytest.mark.parametrize("dtype", [torch.bool, torch.bfloat16, torch.float32, torch.float64, torch.complex64])
def test_a_checksum_depends_on_places_and_not_on_strides(dtype):
    one = torch.tensor([[1, 0, 0], [0, 1, 1]]).to(dtype)
    assert checksum(one) == checksum(one.T.contiguous().T)
    assert checksum(one[1, 1:2]) == checksum(one[0, 0])
    assert len({checksum(other) for other in (one, one.flip(0), one.flip(1), one.to_sparse(), one[:0])}) == 5


def test_a_checksum_sees_signs_and_the_order_of_pieces():
    ones = torch.ones(2, dtype=torch.float64)
    assert checksum(ones) != checksum(-ones)
    long = torch.zeros(2, WORDS)
    long[0, 0] = 1
    assert checksum(long) != checksum(long.flip(0))
