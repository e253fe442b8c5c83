"""Count the examples that a run passes through its models, and guess their time from shapes alone.

A guess may be off by a factor of three. It decides the number of a job's processes and the size of a stack, and through
that at most a result's rounding. The multiplications also decide whether a full evaluation is cheap.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.algorithms import Centralized
from dsgd.checks.fit import sampler_of
from dsgd.metrics import Accuracy, Curvature, Equivalence, Explained, Metric, StabilityEdge
from dsgd.metrics.allowance import Allowance
from dsgd.metrics.metric import listed_steps
from dsgd.settings.length import LIGHT
from dsgd.settings.twins import gradient_of, is_fair
from dsgd.stepping.clock.work import FORWARD, gradients_a_step

if TYPE_CHECKING:
    from torch import nn

    from dsgd.data import DataSet
    from dsgd.training.run import Run

# The seconds of a pass beside its arithmetic, and the multiplications per second, on one core
DENSE = 0.0005, 4e10
CONVOLUTIONAL = 0.002, 1e10
DIFFERENTIATING = (Curvature, Equivalence, Explained, StabilityEdge)
PASSES_PER_DERIVATIVE = 50  # of an evaluation by one of these metrics, for D-SGD and for each twin


@dataclass(frozen=True)
class Pace:
    """The seconds of a model's gradient on one core: a fixed part, and a part for each example."""

    per_pass: float
    per_example: float
    multiplications: int = 0  # for one example's outputs

    @classmethod
    def of(cls, module: nn.Module, data: DataSet) -> Pace:
        """Guess the pace of a module, which needs no weights."""
        convolves = any(leaf.dim() > 2 for leaf in module.parameters())
        per_pass, per_second = CONVOLUTIONAL if convolves else DENSE
        multiplications = forward_multiplications(module, data)
        return cls(per_pass, 3 * multiplications / per_second, multiplications)

    def seconds(self, run: Run, stacked: int = 1) -> float:
        """Guess the seconds of so many runs like this one, which share their passes."""
        models = 1 + len(run.twins)
        derivatives = sum(evaluations_of(metric, run) for metric in run.metrics if isinstance(metric, DIFFERENTIATING))
        passes = models * (run.steps + derivatives * PASSES_PER_DERIVATIVE)
        examples = passes * examples_a_step(run) / models + FORWARD * evaluated_examples(run, self.multiplications)
        return passes * self.per_pass + stacked * examples * self.per_example


def gradient_multiplications(module: nn.Module, shape: tuple[int, ...]) -> int:
    """Estimate the multiplications for the gradient on one input of this shape: three for each weight.

    Frozen weights count too. A filter counts for an eighth of the pixels, since images shrink on their way.
    """
    uses = max(1, math.prod(shape[1:]) // 8)
    return 3 * sum(leaf.numel() * (uses if leaf.dim() > 2 else 1) for leaf in module.parameters())


def forward_multiplications(module: nn.Module, data: DataSet) -> int:
    """Estimate the multiplications for one example's outputs. Each token uses all weights."""
    positions = data.train.shape[-1] if data.tokens else 1
    return positions * gradient_multiplications(module, data.train.shape) // 3


def evaluations_of(metric: Metric, run: Run) -> int:
    """Count the evaluations of a metric in a run."""
    if steps := listed_steps(metric):
        return sum(step <= run.steps for step in steps)
    every = run.measure_every if metric.every is None else metric.every
    return 1 + math.ceil(run.steps / every) if every else 1


def evaluated_examples(run: Run, multiplications: int) -> int:
    """Estimate the examples of all evaluations by `accuracy`, once for each model."""
    total = 0
    for metric in run.metrics:
        if not isinstance(metric, Accuracy):
            continue
        data, models = run.task.data.load(), 1 + len(run.twins)
        replicas = run.n if metric.replicas and not isinstance(run.scheme, Centralized) else 0
        sizes = [len(split) for split in (data.test, data.validation) if split is not None]
        sizes.append(min(len(data.train), metric.train_examples))
        in_full = sum(models * size + replicas * min(size, metric.replica_examples or size) for size in sizes)
        each = models * min(len(data.test), metric.sample) if metric.only_sample else in_full
        if run.evaluation == LIGHT:
            allowance = Allowance(examples_a_step(run), run.measure_every, multiplications)
            each = int(min(each, allowance.examples(metric.every, in_full)))
        total += (evaluations_of(metric, run) - 1) * each + in_full
    return total


def examples_a_step(run: Run) -> int:
    """Return the examples of a step of all replicas and twins; each counts once for each gradient on it."""
    joint = run.topology.n * run.batch_size if isinstance(run.batch_size, int) else run.n
    if not isinstance(run.batch_size, int):
        with suppress(OSError, ValueError):  # the run will fail, and say why
            joint = sum(map(sampler_of(run, run.task.data.load()).size_of, range(run.n)))
    twins = [(gradient_of(twin) or run.gradient) if is_fair(twin, run.fair_twins) else twin for twin in run.twins]
    return round(joint * sum(map(gradients_a_step, (run.gradient, *twins))))
