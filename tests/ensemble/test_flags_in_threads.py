"""Runs in overlapping threads keep the flags that they hold, and the last one gives them back."""

from concurrent.futures import ThreadPoolExecutor
from itertools import permutations
from threading import Event

import pytest
import torch

import dsgd
from dsgd.ensemble.held_flags import Flag
from dsgd.ensemble.kernels.arithmetic import tensor_float
from dsgd.ensemble.torch_flags import TorchFlags
from tests.helpers.waiting import DEADLINE


def overlapped(work, look):
    """Call `work(inside)` in two threads, the first of which also ends first. Return what the second then sees."""
    first_in, second_in, seen = Event(), Event(), []

    def in_first():
        first_in.set()
        assert second_in.wait(DEADLINE)

    def in_second():
        second_in.set()
        first.result(DEADLINE)
        seen.append(look())

    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(work, in_first)
        assert first_in.wait(DEADLINE)
        pool.submit(work, in_second).result(DEADLINE)
    return seen


@pytest.mark.slow
def test_a_run_stays_deterministic_when_an_earlier_one_ends(small):
    class Inside:
        def __init__(self, inside):
            self.stepped = lambda step: inside()

    def work(inside):
        dsgd.train(small(deterministic=True, steps=1, metrics=()), observers=[Inside(inside)])

    before = TorchFlags.current()
    with before.applied():
        assert set(overlapped(work, torch.are_deterministic_algorithms_enabled)) == {True}
        assert TorchFlags.current() == before


def test_a_step_stays_in_tf32_when_an_earlier_one_ends():
    def work(inside):
        with tensor_float(cuda=False):
            inside()

    before = TorchFlags.current()
    with before.applied():
        assert overlapped(work, torch.get_float32_matmul_precision) == ["high"]
        assert TorchFlags.current() == before


@pytest.mark.parametrize("order", ["".join(order) for order in permutations("abc")])
def test_the_open_blocks_decide_in_whatever_order_they_end(order):
    values = ["own "]
    flag = Flag(lambda: values[-1], values.append)
    blocks = {name: flag.held(lambda value, name=name: value + name) for name in "abc"}
    for block in blocks.values():
        block.__enter__()
    for name in order:
        blocks.pop(name).__exit__(None, None, None)
        assert values[-1] == "own " + "".join(blocks)
