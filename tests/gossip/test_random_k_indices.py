"""The indices that random_k draws, by NumPy and on the device."""

import pytest
import torch

from dsgd.ensemble.params import as_rows
from dsgd.ensemble.perturbations import Noise
from dsgd.gossip.compression import RandomK


def indices(compressor, d, replicas, step=1):
    rows = tuple((0, replica) for replica in replicas)
    return compressor.select(as_rows(torch.zeros(len(rows), d)), Noise(step, rows)).columns(rows)


def test_the_default_draws_the_indices_of_release_0_3():
    assert indices(RandomK(0.03), 100, range(2)).tolist() == [[7, 59, 83], [2, 9, 75]]


@pytest.mark.parametrize("k", [1, 3, 7, 10])
def test_on_the_device_the_indices_are_distinct_and_equally_likely(k):
    drawn = indices(RandomK(k / 10, on_device=True), 10, range(4000))
    chosen = torch.zeros(4000, 10).scatter_(1, drawn, 1)
    assert (chosen.sum(1) == k).all()
    assert chosen.mean(0).tolist() == pytest.approx([k / 10] * 10, abs=0.03)


def test_on_the_device_a_draw_depends_on_sender_and_step_alone():
    compressor = RandomK(0.1, on_device=True)
    (first, second), (later,) = indices(compressor, 10**5, [0, 1]), indices(compressor, 10**5, [0], step=2)
    assert torch.equal(indices(compressor, 10**5, [1])[0], second)
    for other in (second, later):
        assert torch.isin(first, other).float().mean() == pytest.approx(0.1, abs=0.015)
