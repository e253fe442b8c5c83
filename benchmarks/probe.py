"""The time and memory of `Result.probe` for 8 replicas of a user's ResNet-18 on 128 examples of 32 x 32 pixels.

python -m benchmarks.probe            # the module has kinks, so the comparison is sampled
python -m benchmarks.probe smooth     # the same module taken for smooth: the cubature, in float64

Memory is the kernel's record of the most that was resident, on Linux.
"""

from __future__ import annotations

import ctypes
import sys
import time
from typing import TYPE_CHECKING

import torch
from torch import nn

import dsgd
from dsgd.ensemble.allocator import forget_freed

from .memory import _forget_peak, _resident
from .workloads import Noise

if TYPE_CHECKING:
    from torch import Tensor

REPLICAS, EXAMPLES, STEPS = 8, 128, 4


class Block(nn.Module):
    """Two convolutions with a shortcut."""

    def __init__(self, inputs: int, outputs: int, stride: int) -> None:
        super().__init__()
        self.conv1, self.bn1 = nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs)
        self.conv2, self.bn2 = nn.Conv2d(outputs, outputs, 3, 1, 1, bias=False), nn.BatchNorm2d(outputs)
        self.relu = nn.ReLU(inplace=True)
        shortcut = [nn.Conv2d(inputs, outputs, 1, stride, bias=False), nn.BatchNorm2d(outputs)] if stride > 1 else []
        self.downsample = nn.Sequential(*shortcut)

    def forward(self, x: Tensor) -> Tensor:
        found: Tensor = self.relu(self.bn2(self.conv2(self.relu(self.bn1(self.conv1(x))))) + self.downsample(x))
        return found


class ResNet18(nn.Module):
    """The layers of torchvision's `resnet18`: 11,181,642 parameters for 10 classes."""

    def __init__(self, shape: tuple[int, ...], classes: int) -> None:
        super().__init__()
        first = nn.Conv2d(shape[0], 64, 7, 2, 3, bias=False)
        self.stem = nn.Sequential(first, nn.BatchNorm2d(64), nn.ReLU(inplace=True), nn.MaxPool2d(3, 2, 1))
        stages = (64, 64, 1), (64, 128, 2), (128, 256, 2), (256, 512, 2)
        self.layers = nn.Sequential(*(nn.Sequential(Block(a, b, stride), Block(b, b, 1)) for a, b, stride in stages))
        self.pool, self.fc = nn.AdaptiveAvgPool2d(1), nn.Linear(512, classes)

    def forward(self, x: Tensor) -> Tensor:
        found: Tensor = self.fc(self.pool(self.layers(self.stem(x))).flatten(1))
        return found


def main(smooth: bool | None) -> None:
    """Train a few steps, probe the result, and print what each took."""
    task = dsgd.Task(Noise((3, 32, 32)))
    run = dsgd.Run(task=task, model=ResNet18, n=REPLICAS, batch_size=16, lr=0.01, steps=STEPS, metrics=["consensus"])
    result = dsgd.train(run, device="cpu")
    of_run = _resident("VmHWM")
    # Memory that the training has freed would hide that of the probe.
    forget_freed()
    ctypes.CDLL(None).malloc_trim(0)
    before = _forget_peak()
    began, computing = time.perf_counter(), time.process_time()
    found = result.probe(examples=EXAMPLES, smooth=smooth)
    seconds, cpu_seconds = time.perf_counter() - began, time.process_time() - computing
    for name, value in found.items():
        print(f"{name:12} {value:.4g}" if isinstance(value, float) else f"{name:12} {value}")
    print(f"probe: {seconds:.0f} s on {torch.get_num_threads()} threads, {cpu_seconds:.0f} CPU s")
    print(f"GB: run's peak {of_run / 1e9:.2f}, result {before / 1e9:.2f}, probe's peak {_resident('VmHWM') / 1e9:.2f}")


if __name__ == "__main__":
    main(True if sys.argv[1:] == ["smooth"] else None)
