"""Bring a module's outputs from the shapes that torch's losses take to the shapes of `criteria`.

Labels of any shape are stored as one row per example, so sampling, sharding and metrics need not know their axes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.criteria import Targets

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class OutputLayout:
    """The labels that outputs must match. Outputs that match in no way stay as they are, and `check_fit` refuses them.

    Args:
        targets: The kind of the labels.
        label_shape: The shape of one label, as the user gave it.
        threshold: With two classes and a binary loss, the output above which the model predicts class 1.
        classes_last: True for models of tokenised texts, whose classes are always on the last axis.
    """

    targets: Targets = "classes"
    label_shape: tuple[int, ...] = ()
    threshold: float | None = None
    classes_last: bool = False

    def __call__(self, outputs: Tensor, examples: int) -> Tensor:
        """Return outputs (B, classes), (B, numbers) or (B, positions, classes)."""
        if self.targets in ("classes", "soft") and self.threshold is None:
            return outputs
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


def _without_ones(shape: Sequence[int]) -> list[int]:
    return [size for size in shape if size != 1]
