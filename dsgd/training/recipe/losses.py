"""Training losses: the loss of one example, computed from the model's outputs and the label."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

from dsgd.ensemble.kernels.criteria import cross_entropy, is_fixed
from dsgd.errors import KnobError, bad_value, check_below_one

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.data import DataSet
    from dsgd.ensemble.kernels import Criterion


class OwnLoss(Protocol):
    """A loss of your own: a frozen dataclass whose fields are its parameters.

    Its operations must work with torch's autograd and vmap. `LossTraits` lists what a loss may declare besides.
    Soft labels, also those of mixup, and numbers to regress have the shape of the outputs.
    """

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        """Return the loss of each example (..., B), for outputs (..., B, classes) and labels (..., B)."""


@dataclass(frozen=True)
class OfTask:
    """The loss that fits the task's data: cross-entropy for classes, unless the data define another."""


@dataclass(frozen=True)
class LabelSmoothing:
    """Cross-entropy with labels that spread a share over all classes: Szegedy et al. 2016, arXiv 1512.00567.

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
        def given(name: str, default: Any) -> Any:
            return getattr(self.function, name, getattr(self.function, "keywords", {}).get(name, default))

        uneven = given("weight", None) is not None or given("ignore_index", -1) >= 0
        if (reduction := given("reduction", "mean")) != "none" and (reduction != "mean" or uneven):
            wanted = "reduction='none': dsgd takes the plain mean over the examples, which is another number"
            raise KnobError("loss", f"got {self.of} with reduction={reduction!r}; expected {wanted}")

    @property
    def capturable(self) -> bool:
        """True unless the function is the user's own."""
        return is_fixed(self.function)

    @property
    def smooth(self) -> bool:
        """True for the losses that are known to have no kink."""
        return any(word in self.of.lower() for word in ("entropy", "mse", "bce", "nll"))

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        batch = outputs.flatten(0, -2), y.flatten(0, outputs.dim() - 2)
        if hasattr(self.function, "reduction"):
            each = deepcopy(self.function).to(outputs.device, outputs.dtype)
            each.reduction = "none"
            losses = each(*batch)
        else:
            losses = self.function(*batch, reduction="none")
        return losses.reshape(*outputs.shape[:-1], -1).mean(dim=-1)


Loss = OfTask | OwnLoss

OF_CLASSES = ("CrossEntropyLoss", "cross_entropy")
LOSSES: dict[str, type[Any]] = {"of_task": OfTask, "label_smoothing": LabelSmoothing}


def criterion(loss: Loss, data: DataSet) -> str | Criterion:
    """Return the loss with which a network is trained on these data."""
    return data.criterion if isinstance(loss, OfTask) else loss


def check_loss(loss: Loss, data: DataSet, softened: bool = False) -> None:
    """Raise ValueError if the data have no class outputs, or if the loss is not one number an example. Import torch."""
    import torch

    if isinstance(loss, OfTask):
        return
    name = loss.of if isinstance(loss, TorchLoss) else type(loss).__name__
    if data.criterion == "output":
        raise bad_value("loss", name, "none: the model's output is itself the loss")
    of_classes = isinstance(loss, LabelSmoothing) or (isinstance(loss, TorchLoss) and name in OF_CLASSES)
    if of_classes and data.criterion != "cross_entropy":
        raise bad_value("loss", name, f"of_task: these data have the loss {data.criterion}, no cross-entropy")
    outputs, labels = torch.zeros(2, 3, data.outputs), {}
    if data.targets in ("classes", "positions"):
        labels["classes (..., B), or data with labels='numbers'"] = torch.zeros(2, 3, dtype=torch.int64)
    if softened or data.targets in ("soft", "numbers"):
        labels["labels of the same shape, as mixup, soft labels and regression have them"] = outputs.softmax(dim=-1)
    for kind, y in labels.items():
        try:
            given = tuple(getattr(loss(outputs, y), "shape", ()))
        except (RuntimeError, IndexError, ValueError) as error:
            if not (isinstance(loss, TorchLoss) or y.is_floating_point()):
                raise  # a fault in the user's own code, whose file and line say more
            wanted = f"a loss of outputs (..., B, classes) and {kind}"
            raise KnobError("loss", f"got {name}, which fails ({error}); expected {wanted}") from error
        if given != (2, 3):
            wanted = "(2, 3), a number for each example"
            raise KnobError("loss", f"got {name} with results of shape {given}; expected {wanted}")
