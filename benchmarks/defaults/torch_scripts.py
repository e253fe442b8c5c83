"""The PyTorch scripts that a user would write. They train one replica after another, and write no file.

Their time is linear in the steps, so a tenth of the steps is timed.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

import dsgd

from .contest import cpu_seconds
from .numpy_scripts import ring

OPTIMIZERS = {"sgd": torch.optim.SGD, "adamw": torch.optim.AdamW}
POINTS = 10  # evaluations of the averaged model
EVALUATED_AT_ONCE = 500

Split = tuple[Tensor, ...]  # inputs and labels


@dataclass(frozen=True)
class Training:
    """The settings of a run on a ring, under dsgd's names."""

    task: Any
    model: Callable[[], nn.Module]
    n: int
    batch_size: int
    steps: int
    optimizer: str = "sgd"


def one_run(training: Training, evaluates_replicas: bool = True) -> float:
    """Return the seconds of D-SGD, which passes the test set ten times through one model, and once through each."""
    train, test = splits_of(training.task)
    first = training.model()
    replicas = [copy.deepcopy(first) for _ in range(training.n)]
    evaluations = POINTS + training.n if evaluates_replicas else POINTS
    per_evaluation = min(cpu_seconds(lambda: evaluate(first, test)) for _ in range(2))
    return _seconds_of_steps(training, replicas, train, training.batch_size) + evaluations * per_evaluation


def equivalence(training: Training, seeds: int) -> float:
    """Return the seconds of comparing D-SGD with SAM.

    Each seed trains D-SGD, its twin, a SAM baseline of two passes, and three centralized runs. The sharpness of each of
    these six models takes 20 Hessian-vector products.
    """
    train, _ = splits_of(training.task)
    model: Any = training.model()
    model.to(memory_format=torch.channels_last)
    decentralized = one_run(training, evaluates_replicas=False)
    centralized = _seconds_of_steps(training, [model], train, training.n * training.batch_size)
    sharpness = 20 * _seconds_of_hessian_product(training.model(), train)
    return seeds * (2 * decentralized + 5 * centralized + 6 * sharpness)


def splits_of(task: Any) -> list[Split]:
    """Return the training and the test set of a built-in task, or of two `TensorDataset`s."""
    if not isinstance(task, str):
        return [split.tensors for split in task]
    data = dsgd.Run(task=task).task.data.load()
    return [(torch.as_tensor(split.x[:]).float(), torch.as_tensor(split.y)) for split in (data.train, data.test)]


def take_steps(models: Sequence[nn.Module], optimizer: str, train: Split, batch_size: int, steps: int) -> None:
    inputs, labels = train
    optimizers = [OPTIMIZERS[optimizer](model.parameters(), lr=1e-3) for model in models]
    mixing_matrix = torch.tensor(ring(len(models))).float()
    for _ in range(steps):
        for model, own_optimizer in zip(models, optimizers, strict=True):
            rows = torch.randint(len(labels), (batch_size,))
            own_optimizer.zero_grad()
            cross_entropy(model(inputs[rows]), labels[rows]).backward()
            own_optimizer.step()
        if len(models) > 1:
            gossip(models, mixing_matrix)


@torch.no_grad()
def gossip(models: Sequence[nn.Module], mixing_matrix: Tensor) -> None:
    for copies in zip(*(model.parameters() for model in models), strict=True):
        mixed = mixing_matrix @ torch.stack(copies).flatten(1)
        for parameter, row in zip(copies, mixed, strict=True):
            parameter.copy_(row.view_as(parameter))


@torch.no_grad()
def evaluate(model: nn.Module, test: Split) -> tuple[float, float]:
    """Return the loss and the accuracy."""
    all_inputs, all_labels = test
    loss = correct = 0.0
    model.eval()
    for inputs, labels in zip(all_inputs.split(EVALUATED_AT_ONCE), all_labels.split(EVALUATED_AT_ONCE), strict=True):
        logits = model(inputs)
        loss += cross_entropy(logits, labels, reduction="sum").item()
        correct += (logits.argmax(1) == labels).sum().item()
    return loss / len(all_labels), correct / len(all_labels)


def _seconds_of_steps(training: Training, models: Sequence[nn.Module], train: Split, batch_size: int) -> float:
    timed_steps = max(training.steps // 10, 1)
    take_steps(models, training.optimizer, train, batch_size, 1)
    seconds = cpu_seconds(lambda: take_steps(models, training.optimizer, train, batch_size, timed_steps))
    return seconds * training.steps / timed_steps


def _seconds_of_hessian_product(model: nn.Module, train: Split) -> float:
    inputs, labels = train
    parameters = [*model.parameters()]
    gradients = torch.autograd.grad(cross_entropy(model(inputs[:256]), labels[:256]), parameters, create_graph=True)

    def five_products() -> None:
        for _ in range(5):
            direction = [torch.randn_like(parameter) for parameter in parameters]
            torch.autograd.grad(gradients, parameters, direction, retain_graph=True)

    return cpu_seconds(five_products) / 5
