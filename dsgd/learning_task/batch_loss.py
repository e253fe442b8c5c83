"""Take a loss that is written for a plain PyTorch loop, the mean over a mini-batch, for each example."""

from __future__ import annotations

import math
from bdb import BdbQuit
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.kernels.criteria import is_fixed, threshold_of
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import KnobError
from dsgd.introspection.debugging import debugging_call, has_breakpoint

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.data import DataSet
    from dsgd.ensemble.kernels.outputs import ModelOutputs

MOST_CLASSES = 100  # in the trial, which has all of them in unequal numbers, so that class weights show
SQUEEZES = ((False, False), (False, True), (True, True))
THRESHOLDS = {"logits": 0.0, "probabilities": 0.5, "log_probabilities": math.log(0.5)}


@dataclass(frozen=True)
class BatchLoss:
    """A loss of one mini-batch (B, ...), called on batches of one example.

    Args:
        function: The user's loss.
        axes: The number of axes of one example's outputs.
        decision_threshold: As in `LossTraits`.
        vectorized: False if vmap refuses the function, as it does a branch on numbers, or would hide what it prints.
        squeezes: For a single output, whether the function takes the outputs and the labels as (B,), not as (B, 1).
    """

    function: Callable[[Tensor, Tensor], Tensor]
    axes: int
    decision_threshold: float | None
    vectorized: bool = True
    squeezes: tuple[bool, bool] = (False, False)

    @property
    def capturable(self) -> bool:
        return is_fixed(self.function)

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        import torch

        leading = outputs.shape[: -self.axes]
        batches = [one.flatten(0, len(leading) - 1).unsqueeze(1) for one in (outputs, y)]
        if outputs.shape[-1] == 1:  # a `squeeze()` in the function would remove a batch axis of length 1
            batches = [torch.cat([one, one], dim=1) for one in batches]
        function = partial(self.of_batch, _for_outputs(self.function, outputs))
        losses = torch.vmap(function)(*batches) if self.vectorized else torch.stack([*map(function, *batches)])
        return losses.reshape(*leading, -1).mean(dim=-1)

    def of_batch(self, function: Callable[..., Tensor], outputs: Tensor, y: Tensor) -> Tensor:
        """Call the function on one mini-batch, in the shapes that it takes."""
        pairs = zip((outputs, y), self.squeezes, strict=True)
        return function(*(one.squeeze(-1) if squeezes else one for one, squeezes in pairs))


def per_example(loss: Any, data: DataSet, model: ModelOutputs, plain: bool = False) -> Any:
    """Return a custom loss as one that gives a number per example, for any leading axes. Others stay as they are.

    Raises:
        KnobError: The loss of a mini-batch is not the mean of the losses of its examples.
    """
    import torch

    if str(getattr(loss, "__module__", "")).startswith("dsgd."):
        return loss
    threshold = threshold_of(loss)
    if threshold is None and data.is_binary and (model.single or data.targets == "numbers"):
        threshold = THRESHOLDS[model.kind]
    with drawing(0, torch.device("cpu")), filtered_warnings("ignore"):
        outputs, y = _trial_batch(data, model, binary=threshold is not None)
        whole = _attempt(_for_outputs(loss, outputs), outputs, y)
        needs_threshold = model.single and threshold_of(loss) is None
        if whole is not None and whole.shape == y.shape[:1] and not needs_threshold:
            stacked = _attempt(loss, outputs.unflatten(0, (2, -1)), y.unflatten(0, (2, -1)))
            if data.label_shape or (stacked is not None and _close(stacked.flatten(), whole)):
                return loss

        # Without vmap a print fires once per example, so the user has to ask for that by `plain`.
        watched = debugging_call(loss) if plain else has_breakpoint(loss)
        for squeezes in SQUEEZES if outputs.shape[1:] == (1,) else SQUEEZES[:1]:
            if adapted := _verified(BatchLoss(loss, outputs.dim() - 1, threshold, not watched, squeezes), outputs, y):
                # A squared error draws a linear output to the label itself, so that output is no logit.
                at_labels = _attempt(adapted, y, y) if threshold == 0 else None
                regresses = at_labels is not None and not at_labels.any()
                return replace(adapted, decision_threshold=0.5) if regresses else adapted
    if whole is None or whole.dim():
        return loss  # `check_loss` judges it
    raise KnobError(
        "loss",
        f"got {getattr(loss, '__name__', type(loss).__name__)}, which is not the mean of its values on single "
        "examples; expected a mean over the mini-batch, or a number for each example, as with reduction='none'",
    )


def _verified(loss: BatchLoss, outputs: Tensor, y: Tensor) -> BatchLoss | None:
    """Return the loss, vectorized if possible, if its values on single examples give that on the mini-batch."""
    with filtered_warnings("error", "There is a performance drop"):
        if loss.vectorized and _attempt(loss, outputs, y) is None:
            loss = replace(loss, vectorized=False)
    each = _attempt(loss, outputs, y)
    whole = _attempt(partial(loss.of_batch, _for_outputs(loss.function, outputs)), outputs, y)
    if each is None or whole is None:
        return None
    if whole.shape[:1] == each.shape:
        return loss if _close(each, whole.reshape(len(each), -1).mean(dim=1)) else None
    return loss if _close(each.mean(), whole.mean()) else None


def _trial_batch(data: DataSet, model: ModelOutputs, binary: bool) -> tuple[Tensor, Tensor]:
    """Return random outputs of the model's kind, and labels, in the shapes of torch's losses."""
    import torch

    shape = data.label_shape
    examples = 6 if shape else 2 * min(max(data.classes, 3), MOST_CLASSES)
    if data.targets == "numbers" or binary:
        width = data.outputs if data.targets == "numbers" else 1
        outputs = torch.randn(examples, *(shape or (width,)))
        y = (torch.arange(outputs.numel()) % 5 < 2).reshape(outputs.shape).float()
        probabilities = outputs.sigmoid()
    else:
        y = torch.arange(examples * math.prod(shape)).reshape(examples, *shape) % data.classes
        y[examples // 2 :] = 0
        y = y.squeeze(1) if shape else y  # the channel of a mask
        outputs = torch.randn(examples, data.outputs, *y.shape[1:])
        probabilities = outputs.softmax(dim=1)
        if data.targets == "soft":
            y = probabilities.flip(0)
    by_kind = {"logits": outputs, "probabilities": probabilities, "log_probabilities": probabilities.log()}
    return by_kind[model.kind], y


def _for_outputs(function: Any, outputs: Tensor) -> Any:
    """Return a loss module with its buffers, such as class weights, on the outputs' device and in their type."""
    from torch import nn

    buffers = function.buffers() if isinstance(function, nn.Module) else ()
    if all((one.device, one.dtype) == (outputs.device, outputs.dtype) for one in buffers):
        return function
    return deepcopy(function).to(outputs.device, outputs.dtype)


def _attempt(loss: Any, outputs: Tensor, y: Tensor) -> Tensor | None:
    try:
        value: Tensor = loss(outputs.clone(), y.clone()).detach()
    except BdbQuit:
        raise
    except Exception:
        return None
    return value


def _close(first: Tensor, second: Tensor) -> bool:
    return first.shape == second.shape and first.allclose(second, rtol=1e-4, atol=1e-6, equal_nan=True)
