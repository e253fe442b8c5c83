"""Take the loss that a module returns for `labels`, as Hugging Face's models do, or for `targets`, as nanoGPT does.

The labels travel to the module behind the inputs, in one row an example, so that the kernels need not know of them.
The outputs are (B, 2): the loss of the whole pass, once for each example, and a score of each example's logits.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeGuard

from dsgd.ensemble.kernels.arguments import Call, forward_parameters, outputs_in, trimmed
from dsgd.ensemble.kernels.criteria import BINARY, IGNORED, Targets, hits_of, losses_of, padded
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor, nn

LABELS, TARGETS = "labels", "targets"  # the parameters of `forward` that may take the labels
OTHER_NAMES = ("y", "target", "label")  # which stand for `targets` if their default is None


def label_parameter(module: nn.Module) -> str | None:
    """Return the parameter by which the module's `forward` takes labels; None if it has none."""
    parameters = forward_parameters(module)
    for name in (LABELS, TARGETS):
        if name in parameters:
            return name
    for name in OTHER_NAMES:
        if name in parameters and parameters[name].default is None:
            return name
    return None


@dataclass(frozen=True)
class ModelLoss:
    """The way to hand labels to a module, and what is known of the loss that it returns.

    Args:
        shapes: The shapes that one input has, in training and in the test.
        labels: The shape of one label.
        targets: The kind of the labels.
        causal: The labels are the input tokens, which the module shifts by itself.
        shifted: The data hold these labels shifted already, so they are shifted back.
        predicts: The module also returns logits, of which there is an accuracy.
        together: The examples of a measurement's pass, if the loss is no mean over examples or tokens; else 0.
        is_mean: The loss stays the same if every example is repeated, so a measurement may take larger passes.
        parameter: The parameter of `forward` that takes the labels.
        drops_last: The last position has no label and stays out of the pass, since not every module ignores -100.
        for_perplexity: The score of the logits is their plain cross-entropy, in place of their accuracy.
        padding: The label that the module gets at positions that do not count.
        number_shape: The shape in which the module gets a label that is one number, () or (1,); None as it is stored.
        as_floats: The module gets its two classes as floats, as a binary loss needs them.
        loss_anywhere: The loss is the only scalar of a tuple. Otherwise it must be the first item.
        logits_apart: An evaluation takes the logits from a second pass, without labels.
    """

    shapes: tuple[tuple[int, ...], ...]
    labels: tuple[int, ...]
    targets: Targets
    causal: bool = False
    shifted: bool = False
    predicts: bool = False
    together: int = 0
    is_mean: bool = False
    parameter: str = LABELS
    drops_last: bool = False
    for_perplexity: bool = False
    padding: int = IGNORED
    number_shape: tuple[int, ...] | None = None
    as_floats: bool = False
    loss_anywhere: bool = False
    logits_apart: bool = False

    def packed(self, x: Tensor, y: Tensor) -> Tensor:
        """Return inputs and labels side by side, (..., B, numbers). An x that has its labels stays as it is."""
        import torch

        batch = y.shape[: y.dim() - len(self.labels)]
        if x.shape[len(batch) :] not in self.shapes:
            return x
        return torch.cat([x.reshape(*batch, -1), y.reshape(*batch, -1).to(x.dtype)], dim=-1)

    def predicted(self, y: Tensor) -> Tensor:
        """Return the label that the logits of each position predict. A module that shifts has none for the last."""
        from torch.nn.functional import pad

        if self.padding >= 0:
            y = y.where(y != self.padding, IGNORED)
        if not self.causal:
            return y
        return pad(y[..., :-1] if self.shifted else y[..., 1:], (0, 1), value=IGNORED)

    def __call__(self, call: Call, module: Callable[..., Any], packed: Tensor) -> Tensor:
        """Return the outputs (B, 2). The predictions are only judged in a pass without gradients."""
        import torch

        x, y = self._unpacked(packed)
        loss, logits = self.returned(call, module, x, y)
        losses = loss.to(x.dtype).expand(len(x))
        criterion = BINARY if self.targets == "numbers" else "cross_entropy"
        if not self.predicts or logits is None or torch.is_grad_enabled():
            scores = None
        elif self.for_perplexity:
            scores = losses_of(criterion, self.targets, logits.to(x.dtype), self.predicted(y))
        else:
            scores = hits_of(criterion, self.targets, logits, self.predicted(y))
        return torch.stack([losses, torch.zeros_like(losses) if scores is None else scores.to(x.dtype)], dim=1)

    def returned(self, call: Call, module: Callable[..., Any], x: Tensor, y: Tensor) -> tuple[Tensor, Tensor | None]:
        """Return the module's loss () on inputs x (B, ...) with labels y (B, ...), and its logits if it has some."""
        import torch

        labels = self.given_labels(x, y)
        loss, logits = _loss_and_logits(self.with_labels(call, module, x, labels), self.loss_anywhere)
        if loss is None:
            loss = self._loss_of_logits(logits, labels)
        if self.targets == "positions":
            loss = loss * self._has_token(y)
        if self.logits_apart:
            logits = None if torch.is_grad_enabled() else self.without_labels(call, module, x)
        if logits is None:
            return loss, None
        if self.targets == "positions" and logits.shape[:-1] == (labels.numel(),):  # as flattened for the loss
            logits = logits.unflatten(0, labels.shape)
        if self.drops_last and logits.dim() == 3:
            logits = padded(logits, y.shape[1])
        return loss, call.layout(logits, len(x))

    def given_labels(self, x: Tensor, y: Tensor) -> Tensor:
        """Return the labels y of the inputs x in the form that the module takes."""
        import torch
        from torch.nn.functional import pad

        labels = y.clone()
        if self.targets == "positions":
            labels = pad(y[:, :-1], (1, 0), value=IGNORED) if self.shifted else labels
            # A mean over no token is NaN, and so are its gradients. Such a pass gets one label, and counts for nothing.
            second = torch.arange(y.shape[1], device=y.device) == 1
            labels = labels.where(self._has_token(y) | ~second, 1 if self.padding == 0 else 0)
            if self.padding != IGNORED:
                labels = labels.where(labels != IGNORED, self.padding)
        if self.number_shape is not None:
            labels = labels.reshape(len(y), *self.number_shape)
        if self.as_floats:
            labels = labels.to(x.dtype)
        return labels[:, :-1].contiguous() if self.drops_last else labels

    def _has_token(self, y: Tensor) -> Tensor:
        return (self.predicted(y) != IGNORED).any()

    def with_labels(self, call: Call, module: Callable[..., Any], x: Tensor, labels: Tensor) -> Any:
        """Return the module's value for the inputs x and their `given_labels`, as it is."""
        ordered, named = call.unpacked(x[:, :-1] if self.drops_last else x)
        shape = call.layout.label_shape
        named[self.parameter] = labels.reshape(len(x), *shape) if len(shape) > 1 else labels
        return module(*ordered, **(trimmed(named) if call.trims else named))

    def without_labels(self, call: Call, module: Callable[..., Any], x: Tensor) -> Tensor:
        """Return the module's outputs, before the call's layout, for the inputs that it gets with its labels."""
        outputs = outputs_in(call.returned(module, x[:, :-1] if self.drops_last else x), call.item)
        return padded(outputs, x.shape[1]) if self.drops_last and outputs.dim() == 3 else outputs

    def _loss_of_logits(self, logits: Tensor | None, labels: Tensor) -> Tensor:
        """Return the cross-entropy of a language model that returns only logits for its `targets`."""
        from torch.nn.functional import cross_entropy

        is_language_model = self.parameter == TARGETS and self.targets == "positions"
        if is_language_model and logits is not None and logits.shape[:-1] in (labels.shape, (labels.numel(),)):
            return cross_entropy(logits.flatten(0, -2), labels.flatten(), ignore_index=self.padding)
        given = "no loss" if logits is None else f"outputs of shape {tuple(logits.shape)}"
        wanted = "one number for the mini-batch: alone, as `loss` in a mapping or an object, or in a tuple"
        got = f"of_model, and a model that returns {given} when given {self.parameter}"
        raise KnobError("loss", f"got {got}; expected {wanted}")

    def _unpacked(self, packed: Tensor) -> tuple[Tensor, Tensor]:
        """Return inputs and labels. A pass that only moves statistics or compares modules has none, and gets zeros."""
        count, numbers = len(packed), math.prod(self.labels)
        if packed.shape[1:] in self.shapes:
            x, y = packed, packed.new_zeros(count, *self.labels)
        else:
            shape = next(shape for shape in self.shapes if math.prod(shape) + numbers == packed.shape[1])
            x, y = packed[:, :-numbers].reshape(count, *shape), packed[:, -numbers:].reshape(count, *self.labels)
        return x, y.long() if self.targets in ("classes", "positions") else y


def _loss_and_logits(returned: Any, anywhere: bool) -> tuple[Tensor | None, Tensor | None]:
    """Return the scalar loss and the logits among a module's results, each if it is there."""
    import torch

    if isinstance(returned, Mapping):
        loss, logits = returned.get("loss"), returned.get("logits")
    elif isinstance(returned, tuple | list) and not hasattr(returned, "loss"):
        items = _scalar_first(returned) if anywhere else returned
        loss, logits = (*items, None, None)[:2]
    else:
        loss, logits = getattr(returned, "loss", returned), getattr(returned, "logits", None)
    if _is_scalar(loss):
        return loss.reshape(()), logits if isinstance(logits, torch.Tensor) else None
    return None, next((item for item in (loss, logits) if isinstance(item, torch.Tensor)), None)


def _scalar_first(items: Sequence[Any]) -> list[Any]:
    scalars = [item for item in items if _is_scalar(item)]
    # One output for one example is a single number too, but has more axes.
    scalars = [item for item in scalars if item.dim() == min(one.dim() for one in scalars)]
    if len(scalars) > 1:  # `naming_failures` adds the module's name
        raise ValueError(f"it returns {len(scalars)} scalars; return one, or a dict with the whole loss as 'loss'")
    return scalars + [item for item in items if not scalars or item is not scalars[0]]


def _is_scalar(item: Any) -> TypeGuard[Tensor]:
    import torch

    return isinstance(item, torch.Tensor) and item.numel() == 1
