"""The small runs that the checks train, and how far two of them end from each other."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.torch_flags import ROUNDING
from dsgd.gossip import Local
from dsgd.recording.train_run import train
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation

if TYPE_CHECKING:
    from torch import Tensor

    Leaves = Mapping[str, Tensor]

# Limits of `error_of`. On a CPU, float32 and float64 differ by up to 4e-4; other rounding can also put a ReLU on its
# other side, which changes a gradient by far more.
FLOAT32, BFLOAT16 = 2e-2, 2e-1
STEPS = 20
DIGITS = {"name": "digits", "train_size": 96}
MODELS: dict[str, dict[str, Any]] = {
    "perceptron": {},
    "ResNet": {"model": {"name": "resnet8", "norm": "batch"}},
    "transformer": {"model": "transformer", "task": {"name": "text", "train_size": 96, "test_size": 8, "context": 8}},
}


def small_run(**settings: Any) -> Run:
    """Return a run in float32 whose steps are so short that they do not amplify rounding."""
    usual: dict[str, Any] = {"task": DIGITS, "n": 3, "batch_size": 8, "steps": STEPS, "lr": 1e-3, "metrics": ()}
    return Run(**usual | settings)


def on_gpu(run: Run) -> Leaves:
    """Return the replicas of a run that is trained on the GPU."""
    return train(run, device="cuda").params


def by_plain_torch(run: Run) -> Leaves:
    """Return the replicas of a run that is trained on the CPU, by the module itself and in full precision."""
    return train(replace(run, plain=True, compile=False, precision="full"), device="cpu").params


def error_of(run: Run, found: Leaves, expected: Leaves) -> float:
    """Return the distance between two ends of a run, over the distance that its parameters moved from the start."""
    import torch

    start = Simulation(replace(run, compile=False), Local(run.n), torch.device("cpu")).start().ensemble.params

    def distance(other: Leaves) -> float:
        return float(torch.cat([(other[name].cpu() - expected[name].cpu()).flatten() for name in start]).norm())

    return distance(found) / distance(start)


def same_bits(one: Leaves, other: Leaves) -> bool:
    import torch

    return all(torch.equal(leaf.cpu(), other[name].cpu()) for name, leaf in one.items())


@contextmanager
def unrounded_convolutions() -> Iterator[None]:
    """Keep cuDNN from rounding to TF32, as it does by default: that would hide a wrong result among its errors."""
    with ROUNDING.held(lambda now: now.with_cudnn(tf32=False)):
        yield
