"""Training losses: the loss of one example, computed from the model's outputs and the label."""

from __future__ import annotations

import warnings
from copy import deepcopy
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Protocol, get_args

from dsgd.data_arrays.conversion.labels import SUM_TOLERANCE
from dsgd.ensemble.kernels.criteria import (
    BINARY,
    IGNORED,
    OF_MODEL,
    AdaptedLoss,
    binary_cross_entropy,
    cross_entropy,
    is_fixed,
    losses_of,
    threshold_of,
)
from dsgd.ensemble.kernels.outputs import OutputKind
from dsgd.errors import KnobError, bad_value, check_below_one

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.data import DataSet
    from dsgd.ensemble.kernels import Criterion


class OwnLoss(Protocol):
    """A loss of your own: a frozen dataclass whose fields are its parameters.

    Its operations must work with torch's autograd and vmap. `LossTraits` lists what a loss may declare besides.
    Soft labels, also those of mixup, and numbers to regress have the shape of the outputs.
    Labels with several axes come as in torch, such as outputs (B, classes, H, W) and masks (B, H, W).
    """

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        """Return the loss of each example (..., B), for outputs (..., B, classes) and labels (..., B)."""


@dataclass(frozen=True)
class OfTask:
    """The model's own loss, or else the one that fits its outputs: (binary) cross-entropy or squared error."""


@dataclass(frozen=True)
class CrossEntropy:
    """Cross-entropy (negative log-likelihood), for a model with one output per class.

    - `outputs`: logits, probabilities or log_probabilities; with auto, trial passes decide
    """

    outputs: Literal["auto", OutputKind] = "auto"

    def __post_init__(self) -> None:
        _check_kind(self.outputs)

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        return cross_entropy(outputs, y)


@dataclass(frozen=True)
class BinaryCrossEntropy:
    """Binary cross-entropy, for one output and two classes, or for multi-label classification.

    - `outputs`: logits, probabilities or log_probabilities; with auto, trial passes decide
    """

    outputs: Literal["auto", OutputKind] = "auto"
    decision_threshold: ClassVar[float] = 0.0

    def __post_init__(self) -> None:
        _check_kind(self.outputs)

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        return binary_cross_entropy(outputs, y)


def _check_kind(outputs: str) -> None:
    if outputs not in (kinds := ("auto", *get_args(OutputKind))):
        raise bad_value("outputs", outputs, f"one of {', '.join(kinds)}")


@dataclass(frozen=True)
class OfModel:
    """The loss that your model returns when it is called with `labels=`, as the models of Hugging Face do."""

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        return losses_of(OF_MODEL, "classes", outputs, y)


@dataclass(frozen=True)
class LabelSmoothing:
    """Cross-entropy with labels that are smoothed over all classes: Szegedy et al. 2016, arXiv 1512.00567.

    - `share`: torch's `label_smoothing`
    """

    share: float = 0.1

    def __post_init__(self) -> None:
        check_below_one(share=self.share)

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        return cross_entropy(outputs, y, self.share)


@dataclass(frozen=True)
class TorchLoss:
    """A loss of `torch.nn` or `torch.nn.functional`, taken for each example. `dsgd.Run` makes it of the loss."""

    of: str
    sha256: str
    function: Any = field(repr=False, compare=False)

    def __post_init__(self) -> None:
        reduction, ignored = self.setting("reduction", "mean"), self.setting("ignore_index", IGNORED)
        if reduction != "none" and ignored >= 0:
            wanted = f"labels of {IGNORED} at the positions that do not count, and no ignore_index"
            raise KnobError("loss", f"got {self.of} with ignore_index={ignored}; expected {wanted}")
        if reduction != "none" and (reduction != "mean" or self.setting("weight", None) is not None):
            weighted = " and a weight" * (reduction == "mean")
            wanted = "reduction='none': dsgd takes the plain mean over the examples, which is another number"
            raise KnobError("loss", f"got {self.of} with reduction={reduction!r}{weighted}; expected {wanted}")

    def setting(self, name: str, default: Any) -> Any:
        """Return an argument with which the module was made, or that `functools.partial` gave to the function."""
        return getattr(self.function, name, getattr(self.function, "keywords", {}).get(name, default))

    @property
    def capturable(self) -> bool:
        """True unless the function is the user's own."""
        return is_fixed(self.function)

    @property
    def smooth(self) -> bool:
        """True for the losses that are known to have no kink."""
        return any(word in self.of.lower() for word in ("entropy", "mse", "bce", "nll"))

    @property
    def decision_threshold(self) -> float | None:
        """Return 0 for a binary loss of logits, 0.5 for one of probabilities, and else None."""
        return 0.0 if self.of in OF_LOGITS else 0.5 if self.of in OF_PROBABILITIES else None

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        return self._per_example(outputs.flatten(0, -2), y.flatten(0, outputs.dim() - 2)).reshape(outputs.shape[:-1])

    def _per_example(self, outputs: Tensor, y: Tensor) -> Tensor:
        if self.of not in OF_PROBABILITIES:
            return self._unreduced(outputs, y)
        # Torch refuses NaN, on a GPU by ending the CUDA context. The second term lets the run diverge like any other.
        return self._unreduced(outputs.nan_to_num(0.5), y) + 0 * outputs.reshape(len(outputs), -1).sum(dim=-1)

    def _unreduced(self, outputs: Tensor, y: Tensor) -> Tensor:
        if hasattr(self.function, "reduction"):
            each = deepcopy(self.function).to(outputs.device, outputs.dtype)
            each.reduction = "none"
            losses = each(outputs, y)
        else:
            losses = self.function(outputs, y, reduction="none")
        return losses.reshape(len(outputs), -1).mean(dim=-1)


Loss = OfTask | OwnLoss

OF_CLASSES = ("CrossEntropyLoss", "cross_entropy")
OF_LOGITS = (
    "BCEWithLogitsLoss",
    "binary_cross_entropy_with_logits",
    "MultiLabelSoftMarginLoss",
    "multilabel_soft_margin_loss",
)
OF_PROBABILITIES = ("BCELoss", "binary_cross_entropy")
OF_LOG_PROBABILITIES = ("NLLLoss", "nll_loss")
LOSSES: dict[str, type[Any]] = {
    "of_task": OfTask,
    "of_model": OfModel,
    "label_smoothing": LabelSmoothing,
    "cross_entropy": CrossEntropy,
    "binary_cross_entropy": BinaryCrossEntropy,
}


def criterion(loss: Loss, data: DataSet) -> str | Criterion:
    """Return the loss with which a network is trained on these data."""
    if isinstance(loss, OfTask | OfModel):
        return data.criterion if isinstance(loss, OfTask) else OF_MODEL
    if isinstance(loss, CrossEntropy):
        return "cross_entropy"
    if isinstance(loss, BinaryCrossEntropy):
        if not data.is_binary:
            return binary_cross_entropy
        return BINARY if data.targets == "numbers" else AdaptedLoss(binary_cross_entropy, 0.0, data.targets, ())
    # These are means over single pixels, of which `losses_of` leaves out the void ones. A Dice loss needs whole masks.
    per_pixel = data.targets == "positions" and isinstance(loss, TorchLoss | LabelSmoothing)
    threshold, shape = threshold_of(loss), () if per_pixel else data.label_shape
    if threshold is None and not shape:
        return loss
    function = loss._per_example if shape and isinstance(loss, TorchLoss) else loss
    return AdaptedLoss(function, threshold if data.is_binary else None, data.targets, shape)


def check_loss(loss: Loss, data: DataSet, softened: bool = False) -> None:
    """Raise ValueError if the data have no class outputs, or if the loss is not one number an example. Import torch."""
    import torch

    if isinstance(loss, OfTask):
        return
    name = loss.of if isinstance(loss, TorchLoss) else type(loss).__name__
    if data.criterion == "output":
        raise bad_value("loss", name, "none: the model's output is itself the loss")
    if isinstance(loss, OfModel):
        if softened:
            raise bad_value("loss", OF_MODEL, "another: the model would not get the labels that an augmentation blends")
        return
    of_classes = isinstance(loss, LabelSmoothing | CrossEntropy) or (isinstance(loss, TorchLoss) and name in OF_CLASSES)
    # Torch also takes a probability for each class and pixel, (classes, height, width).
    soft_masks = isinstance(loss, TorchLoss) and data.targets == "numbers" and data.label_shape
    if of_classes and data.criterion != "cross_entropy" and not (soft_masks and _sum_to_one(data)):
        raise bad_value(
            "loss",
            name,
            f"of_task: these data have the loss {data.criterion}, no cross-entropy; classes must be integers",
        )
    if (binary := threshold_of(loss) is not None) and (largest := data.train.inspected_labels.max()) > 1:
        found = f"got {name} and labels up to {largest:g}; expected at most 1: divide masks of bytes by 255"
        if data.targets != "numbers":
            raise KnobError("loss", f"{found}, or use a loss for several classes")
        warnings.warn(f"loss: {found}", stacklevel=2)
    pixels = data.train.y.shape[1:] if data.label_shape and data.targets == "positions" else ()
    outputs, labels = torch.zeros(2, 3, *pixels, data.outputs), {}
    if data.targets in ("classes", "positions"):
        other = "binary" if binary else "numbers"
        labels[f"classes (..., B), or data with labels={other!r}"] = torch.zeros(2, 3, *pixels, dtype=torch.int64)
    if softened or data.targets in ("soft", "numbers"):
        labels["labels of the same shape, as mixup, soft labels and regression have them"] = outputs.softmax(dim=-1)
    for kind, y in labels.items():
        try:
            each = losses_of(criterion(loss, data), "positions" if pixels else "classes", outputs, y)
            given = tuple(getattr(each, "shape", ()))
        except (RuntimeError, IndexError, ValueError) as error:
            wanted = f"a loss of outputs (..., B, classes) and {kind}"
            if not (isinstance(loss, TorchLoss) or y.is_floating_point() or pixels or data.is_binary):
                error.add_note(f"dsgd expects {wanted}; it must return one number per example")
                raise  # a fault in the user's own code, whose file and line say more
            if not isinstance(loss, TorchLoss):
                wanted = f"a loss per example, for labels of shape {data.label_shape}" if data.label_shape else wanted
                wanted += "; a loss of one logit declares decision_threshold = 0.0" * (data.is_binary and not binary)
            raise KnobError("loss", f"got {name}, which fails ({error}); expected {wanted}") from error
        if given != (2, 3):
            wanted = "(2, 3), a number for each example"
            raise KnobError("loss", f"got {name} with results of shape {given}; expected {wanted}")


def _sum_to_one(data: DataSet) -> bool:
    return bool((abs(data.train.y[0].reshape(data.label_shape).sum(axis=0) - 1) < SUM_TOLERANCE).all())
