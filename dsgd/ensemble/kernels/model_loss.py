"""Take the loss that a module returns when it is given `labels`, as the models of Hugging Face do.

The labels travel to the module behind the inputs, in one row an example, so that the kernels need not know of them.
The outputs are (B, 2): the loss of the whole pass, once for each example, and how right each prediction is.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.kernels.arguments import Call, trimmed
from dsgd.ensemble.kernels.criteria import BINARY, IGNORED, Targets, hits_of
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor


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
    """

    shapes: tuple[tuple[int, ...], ...]
    labels: tuple[int, ...]
    targets: Targets
    causal: bool = False
    shifted: bool = False
    predicts: bool = False
    together: int = 0

    def packed(self, x: Tensor, y: Tensor) -> Tensor:
        """Return inputs and labels side by side, (..., B, numbers). An x that has its labels stays as it is."""
        import torch

        batch = y.shape[: y.dim() - len(self.labels)]
        if x.shape[len(batch) :] not in self.shapes:
            return x
        return torch.cat([x.reshape(*batch, -1), y.reshape(*batch, -1).to(x.dtype)], dim=-1)

    def predicted(self, y: Tensor) -> Tensor:
        """Return the label that the logits of each position predict."""
        from torch.nn.functional import pad

        return pad(y[..., 1:], (0, 1), value=IGNORED) if self.causal and not self.shifted else y

    def __call__(self, call: Call, module: Callable[..., Any], packed: Tensor) -> Tensor:
        """Return the outputs (B, 2). The predictions are only judged in a pass without gradients."""
        import torch

        x, y = self._unpacked(packed)
        loss, logits = self.returned(call, module, x, y)
        hits = None
        if self.predicts and logits is not None and not torch.is_grad_enabled():
            hits = hits_of(
                BINARY if self.targets == "numbers" else "cross_entropy", self.targets, logits, self.predicted(y)
            )
        losses = loss.to(x.dtype).expand(len(x))
        return torch.stack([losses, torch.zeros_like(losses) if hits is None else hits.to(x.dtype)], dim=1)

    def returned(self, call: Call, module: Callable[..., Any], x: Tensor, y: Tensor) -> tuple[Tensor, Tensor | None]:
        """Return the module's loss () on inputs x (B, ...) with labels y (B, ...), and its logits if it has some."""
        import torch
        from torch.nn.functional import pad

        ordered, named = call.unpacked(x)
        labels, counts = y.clone(), None
        if self.targets == "positions":
            labels = pad(y[:, :-1], (1, 0), value=IGNORED) if self.shifted else labels
            # A mean over no token is NaN, and so are its gradients. Such a pass gets one label, and counts for nothing.
            counts, second = (self.predicted(y) != IGNORED).any(), torch.arange(y.shape[1], device=y.device) == 1
            labels = labels.where(counts | ~second, 0)
        shape = call.layout.label_shape
        named["labels"] = labels.reshape(len(y), *shape) if len(shape) > 1 else labels
        loss, logits = _loss_in(module(*ordered, **(trimmed(named) if call.trims else named)))
        return loss if counts is None else loss * counts, None if logits is None else call.layout(logits, len(x))

    def _unpacked(self, packed: Tensor) -> tuple[Tensor, Tensor]:
        """Return inputs and labels. A pass that only moves statistics or compares modules has none, and gets zeros."""
        count, numbers = len(packed), math.prod(self.labels)
        if packed.shape[1:] in self.shapes:
            x, y = packed, packed.new_zeros(count, *self.labels)
        else:
            shape = next(shape for shape in self.shapes if math.prod(shape) + numbers == packed.shape[1])
            x, y = packed[:, :-numbers].reshape(count, *shape), packed[:, -numbers:].reshape(count, *self.labels)
        return x, y.long() if self.targets in ("classes", "positions") else y


def _loss_in(found: Any) -> tuple[Tensor, Tensor | None]:
    """Return the loss and any logits out of what a module returned."""
    import torch

    if isinstance(found, Mapping):
        loss, logits = found.get("loss"), found.get("logits")
    elif isinstance(found, tuple | list) and not hasattr(found, "loss"):
        loss, logits = (*found, None, None)[:2]
    else:
        loss, logits = getattr(found, "loss", found), getattr(found, "logits", None)
    if not isinstance(loss, torch.Tensor) or loss.numel() != 1:
        given = f"outputs of shape {tuple(loss.shape)}" if isinstance(loss, torch.Tensor) else "no loss"
        wanted = "one number for the mini-batch: alone, as `loss` in a mapping or an object, or first in a tuple"
        raise KnobError("loss", f"got of_model, and a model that returns {given} when given labels; expected {wanted}")
    return loss.reshape(()), logits if isinstance(logits, torch.Tensor) else None
