"""Time the first step on arrays of MNIST's size, and on a list of their rows: `python -m benchmarks.whole_arrays`."""

from __future__ import annotations

import time
from typing import Any

import torch

import dsgd

TRAINED, TESTED = 60_000, 10_000


def seconds_to_first_step(train: Any, test: Any) -> float:
    """Return the CPU seconds of a run of one step without evaluation."""
    began = time.process_time()
    dsgd.train(task=(train, test), model="linear", n=4, steps=1, metrics=[])
    return time.process_time() - began


def main() -> None:
    torch.set_num_threads(1)
    pixels = torch.randint(256, (TRAINED + TESTED, 28, 28), dtype=torch.uint8)
    y = torch.arange(len(pixels)) % 10
    seconds_to_first_step((pixels[:100], y[:100]), (pixels[:100], y[:100]))  # for the imports
    for x in (pixels / 255, pixels):
        splits = (x[:TRAINED], y[:TRAINED]), (x[TRAINED:], y[TRAINED:])
        at_once = seconds_to_first_step(*splits)
        by_rows = seconds_to_first_step(*([*zip(*split, strict=True)] for split in splits))
        print(f"{x.dtype}: {at_once:.2f} s as tensors, {by_rows:.2f} s as a list of examples")


if __name__ == "__main__":
    main()
