"""The loss of each example, and whether a model is right about it, for every kind of label.

Outputs are (..., B, classes) and labels (..., B). Soft labels and the targets of a regression have the outputs' shape.
With a label for each of T positions, outputs are (..., B, T, classes) and labels (..., B, T).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from dsgd.declarations import declared
from dsgd.errors import InputError

if TYPE_CHECKING:
    from torch import Tensor

Criterion = Callable[["Tensor", "Tensor"], "Tensor"]
Targets = Literal["classes", "soft", "numbers", "positions"]

VECTOR = 16  # numbers that a CPU takes at once
IGNORED = -100  # the label of a position that does not count, as in torch
OF_MODEL = "of_model"  # the criterion of a module that returns its own loss (`model_loss`)
BINARY = "binary_cross_entropy"  # the criterion of numbers that are 0 or 1, each with a logit
HALF_SQUARED = "half_squared_error"
REGRESSIONS = ("mean_squared_error", HALF_SQUARED)  # the criteria of any numbers
QUADRATIC = (*REGRESSIONS, "squared_error", "signed_squared_error")


@dataclass(frozen=True)
class LossTraits:
    """The optional attributes of a loss, with their defaults.

    Args:
        smooth: False for a loss that is not C^4 in the outputs.
        capturable: True if dsgd may replay a CUDA graph instead of calling the loss. The loss must then read no Python
            number that changes during the run. By default that holds for the losses of torch and dsgd.
        decision_threshold: For a binary loss, the output above which the model predicts the label 1: 0 for logits, 0.5
            for probabilities. Labels of 0 and 1 then have an accuracy, and reach the loss in the outputs' shape.
    """

    smooth: bool = True
    capturable: bool | None = None
    decision_threshold: float | None = None


def cross_entropy(outputs: Tensor, y: Tensor, smoothing: float = 0.0) -> Tensor:
    """Return the cross-entropy with classes, or with their probabilities."""
    from torch.nn import functional

    few_classes = outputs.dim() == 3 and outputs.shape[2] < VECTOR <= outputs.shape[1]
    if few_classes and outputs.is_cpu and y.shape == outputs.shape[:2]:
        # torch's softmax is vectorised along the last axis, which the classes would not fill.
        losses = functional.cross_entropy(outputs.mT, y, reduction="none")
    else:
        labels = y.flatten(0, -2).to(outputs.dtype) if y.is_floating_point() else y.flatten()
        losses = functional.cross_entropy(outputs.flatten(0, -2), labels, reduction="none").view(outputs.shape[:-1])
    return (1 - smoothing) * losses - smoothing * outputs.log_softmax(dim=-1).mean(dim=-1) if smoothing else losses


def binary_cross_entropy(outputs: Tensor, y: Tensor) -> Tensor:
    """Return the mean binary cross-entropy of an example's logits."""
    from torch.nn import functional

    return functional.binary_cross_entropy_with_logits(outputs, y, reduction="none").mean(dim=-1)


def squared_error(outputs: Tensor, y: Tensor) -> Tensor:
    """Return |output - one-hot label + 1 / classes|^2 / 2. torch's one_hot does not work under vmap."""
    import torch

    classes = outputs.shape[-1]
    targets = (y.unsqueeze(-1) == torch.arange(classes, device=y.device)).to(outputs.dtype) - 1 / classes
    return (outputs - targets).square().sum(dim=-1) / 2


def mean_squared_error(outputs: Tensor, y: Tensor) -> Tensor:
    """Return the mean squared error of an example's outputs."""
    squares = (outputs - y).square()
    return squares.squeeze(-1) if squares.shape[-1] == 1 else squares.mean(dim=-1)  # a mean of one takes three passes


def squared_loss(criterion: object, errors: Tensor, weights: Tensor | None) -> tuple[Tensor, Tensor]:
    """Return the loss (rows,) of one of the `REGRESSIONS`, and half its derivative by the errors (rows, outputs, B).

    The loss is the mean over the examples, or with `weights` (rows, B) their weighted sum.
    """
    rows, outputs, examples = errors.shape
    factor = (0.5 if criterion == HALF_SQUARED else 1) / outputs
    weighted = errors * (factor / examples if weights is None else factor * weights.unsqueeze(1))
    return weighted.reshape(rows, 1, -1).bmm(errors.reshape(rows, -1, 1)).view(rows), weighted


def signs(y: Tensor, like: Tensor) -> Tensor:
    """Convert labels 0 and 1 to -1 and +1, in the dtype of `like`."""
    return (2 * y - 1).to(like.dtype)


CRITERIA: dict[str, Criterion] = {
    "cross_entropy": cross_entropy,
    BINARY: binary_cross_entropy,
    "squared_error": squared_error,
    "signed_squared_error": lambda outputs, y: (outputs[..., 0] - signs(y, outputs)).square(),
    "mean_squared_error": mean_squared_error,
    HALF_SQUARED: lambda outputs, y: mean_squared_error(outputs, y) / 2,
    "output": lambda outputs, y: outputs,
}


@dataclass(frozen=True)
class AdaptedLoss:
    """A loss that gets outputs and labels as torch's losses expect them: it undoes `OutputLayout`.

    Args:
        loss: The loss. With a `label_shape` it takes one axis of examples, as in torch.
        decision_threshold: That of a binary loss if the labels are 0 and 1; else None, and they have no accuracy.
        targets: The kind of the labels.
        label_shape: The shape in which the loss gets a label; empty if it gets the stored row, or single positions.
    """

    loss: Criterion
    decision_threshold: float | None
    targets: Targets
    label_shape: tuple[int, ...]

    @property
    def capturable(self) -> bool:
        return is_fixed(self.loss)

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        examples, per_class = y.shape[:-1], self.targets != "numbers"
        if per_class and self.decision_threshold is not None:
            # For a model with two logits of its own, their difference is the one logit.
            outputs, per_class = outputs[..., 1:] - (outputs[..., :1] - self.decision_threshold), False
            y = y[..., 1:] if y.is_floating_point() else y[..., None].to(outputs.dtype)
        if not self.label_shape:
            return self.loss(outputs, y)
        y = y.reshape(-1, *self.label_shape)
        if per_class:
            y = y.squeeze(1)  # the channel of a mask
        outputs = outputs.mT.reshape(len(y), -1, *y.shape[1:]) if per_class else outputs.reshape(y.shape)
        losses = self.loss(outputs, y)
        if losses.shape != y.shape[:1]:
            raise InputError(f"it returns the shape {tuple(losses.shape)} for {len(y)} examples")
        return losses.reshape(examples)


def losses_of(criterion: str | Criterion, targets: Targets, outputs: Tensor, y: Tensor) -> Tensor:
    """Return the loss of each example, (..., B)."""
    if criterion == OF_MODEL:
        return outputs[..., 0]
    loss = criterion if callable(criterion) else CRITERIA[criterion]
    if targets == "positions" and not (isinstance(loss, AdaptedLoss) and loss.label_shape):
        y = y[..., : outputs.shape[-2]]  # a pass may have left out the padding
        return _over_positions(loss(outputs, y.clamp(min=0)), y)
    return loss(outputs, y.to(outputs.dtype) if y.is_floating_point() else y)


def is_fixed(criterion: str | Criterion) -> bool:
    """True if a CUDA graph can stand for the loss: it is dsgd's or torch's, or says `capturable = True`.

    Any other may read Python's numbers, such as a weight that changes over the run.
    """
    if isinstance(criterion, str):
        return True
    if (promised := declared(LossTraits, criterion).capturable) is not None:
        return promised
    home = getattr(getattr(criterion, "func", criterion), "__module__", None) or ""
    return home.startswith(("dsgd.", "torch."))


def threshold_of(criterion: object) -> float | None:
    """Return the output above which a binary loss predicts 1; None for other losses."""
    return 0.0 if criterion == BINARY else declared(LossTraits, criterion).decision_threshold


def has_hits(criterion: str | Criterion, targets: Targets) -> bool:
    """True if a prediction is right or wrong."""
    return criterion != "output" and (targets != "numbers" or threshold_of(criterion) is not None)


def hits_of(criterion: str | Criterion, targets: Targets, outputs: Tensor, y: Tensor) -> Tensor | None:
    """Return how right the prediction of each example is, from 0 to 1, (..., B); None without classes.

    A single output f predicts y = -1 or +1 if y f > 0; f = 0 predicts neither.
    """
    if criterion == OF_MODEL:
        return outputs[..., 1]
    if not has_hits(criterion, targets):
        return None
    if targets == "numbers" and (threshold := threshold_of(criterion)) is not None:
        return ((outputs > threshold) == (y > 0.5)).to(outputs.dtype).mean(dim=-1)
    if criterion == "signed_squared_error":
        return outputs[..., 0] * signs(y, outputs) > 0
    y = y[..., : outputs.shape[-2]] if targets == "positions" else y
    right = outputs.argmax(dim=-1) == (y.argmax(dim=-1) if targets == "soft" else y)
    return _over_positions(right.to(outputs.dtype), y) if targets == "positions" else right


def token_weights(tokens: Tensor) -> Tensor:
    """Return weights (..., B) in float64 that turn the mean over examples with so many tokens into that over tokens.

    Their mean is 1, or 0 if there is no token.
    """
    counts = tokens.double()
    return counts * (counts.shape[-1] / counts.sum(dim=-1, keepdim=True).clamp(min=1))


def stacked_outputs(outputs: Sequence[Tensor], targets: Targets) -> Tensor:
    """Stack the outputs of several rows, whose passes may have left out different numbers of positions."""
    import torch

    if targets != "positions" or outputs[0].dim() < 3:
        return torch.stack([*outputs])
    if len(outputs) == 1:  # a copy would have a number for every word at every position
        return outputs[0].contiguous()[None]
    width = max(one.shape[-2] for one in outputs)
    return torch.stack([padded(one, width) for one in outputs])


def padded(outputs: Tensor, positions: int) -> Tensor:
    """Return outputs (..., T, classes) with zeros for the last `positions` - T, which a pass has left out."""
    from torch.nn.functional import pad

    return pad(outputs, (0, 0, 0, positions - outputs.shape[-2])) if outputs.shape[-2] < positions else outputs


def _over_positions(values: Tensor, y: Tensor) -> Tensor:
    """Return each example's mean over the positions that count."""
    counts = y != IGNORED
    return values.where(counts, 0.0).sum(dim=-1) / counts.sum(dim=-1).clamp(min=1)
