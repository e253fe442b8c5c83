"""Bring a module's outputs from the shapes that torch's losses take to the shapes of `criteria`.

Labels of any shape are stored as one row per example, so sampling, sharding and metrics need not know their axes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from dsgd.ensemble.kernels.criteria import Targets

if TYPE_CHECKING:
    from torch import Tensor

OutputKind = Literal["logits", "probabilities", "log_probabilities"]
Activation = Literal["", "softmax", "sigmoid", "log_sigmoid"]

TINY = 1e-18  # added to a probability before its logarithm; the second derivative, 1 / TINY^2, still fits float32


@dataclass(frozen=True)
class ModelOutputs:
    """The inputs and outputs of a user's module, as trial passes have found them.

    Args:
        tokens: The module needs its input as whole numbers.
        item: The index or key of the outputs, if the module returns several values.
        single: One output stands for two classes.
        kind: The meaning of the outputs.
        normalized: The probabilities sum to 1 over the classes.
        changes_in_evaluation: The outputs are logits in training mode, and probabilities in evaluation mode.
        others_are_none: All values beside the `item` are None.
        is_wrapped: The module returns its outputs in a tuple, a dict or another object.
        has_penalty: In training mode, that object also holds a scalar with a gradient.
    """

    tokens: bool = False
    item: int | str | None = None
    single: bool = False
    kind: OutputKind = "logits"
    normalized: bool = False
    changes_in_evaluation: bool = False
    others_are_none: bool = False
    is_wrapped: bool = False
    has_penalty: bool = False


@dataclass(frozen=True)
class OutputLayout:
    """The labels that outputs must match. Outputs that match in no way stay as they are, and `check_fit` refuses them.

    Args:
        targets: The kind of the labels.
        label_shape: The shape of one label, as the user gave it.
        threshold: With two classes and a binary loss, the output above which the model predicts class 1.
        classes_last: True for models of tokenised texts, whose classes are always on the last axis.
        activation: The model's last activation, which is undone, so that losses and metrics get logits.
    """

    targets: Targets = "classes"
    label_shape: tuple[int, ...] = ()
    threshold: float | None = None
    classes_last: bool = False
    activation: Activation = ""

    def __call__(self, outputs: Tensor, examples: int) -> Tensor:
        """Return outputs (B, classes), (B, numbers) or (B, positions, classes)."""
        if self.activation:
            outputs = _logits_before(self.activation, outputs)
        if self.targets in ("classes", "soft") and self.threshold is None:
            squeezed = examples == 1 and outputs.dim() == 1 and len(outputs) > 1
            return outputs[None] if squeezed else outputs
        wanted = _without_ones(self.label_shape)
        # Axes of length 1 do not count: a module may `squeeze()` them, even that of the examples.
        if _without_ones(outputs.shape) == _without_ones((examples, *wanted)):
            outputs = outputs.reshape(examples, -1)
            return self.with_both_classes(outputs[..., None] if self.targets == "positions" else outputs)
        if self.targets == "positions" and outputs.dim() > 2:
            first = _without_ones(outputs.shape[2:]) == wanted and not self.classes_last
            last = _without_ones(outputs.shape[1:-1]) == wanted
            # If both fit, images have torch's order, and sequences that of language models.
            if first and (len(wanted) > 1 or not last):
                outputs = outputs.flatten(2).transpose(1, 2)
            elif last:
                outputs = outputs.flatten(1, -2)
        return self.with_both_classes(outputs)

    def with_both_classes(self, outputs: Tensor) -> Tensor:
        """Turn one logit z into the logits (0, z), whose softmax is its sigmoid. All metrics of classes take these."""
        if self.threshold is None or outputs.shape[-1:] != (1,):
            return outputs
        from torch.nn.functional import pad

        return pad(outputs, (1, 0), value=self.threshold)


def _logits_before(activation: Activation, outputs: Tensor) -> Tensor:
    if outputs.element_size() < 4:
        outputs = outputs.float()
    if activation == "softmax":
        return (outputs + TINY).log()
    if activation == "sigmoid":
        return (outputs + TINY).log() - (1 - outputs + TINY).log()
    return outputs - (TINY - outputs.expm1()).log()


def _without_ones(shape: Sequence[int]) -> list[int]:
    return [size for size in shape if size != 1]
