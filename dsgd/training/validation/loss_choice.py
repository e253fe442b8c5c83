"""Choose the loss that fits a run's labels and its model's outputs, or say why none does."""

from __future__ import annotations

import warnings
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.criteria import BINARY, REGRESSIONS, threshold_of
from dsgd.ensemble.kernels.outputs import Activation, ModelOutputs
from dsgd.errors import KnobError, bad_value
from dsgd.models import Linear
from dsgd.models.model import is_users
from dsgd.training.recipe.batch_loss import per_example
from dsgd.training.recipe.losses import (
    OF_CLASSES,
    OF_LOG_PROBABILITIES,
    OF_LOGITS,
    OF_PROBABILITIES,
    BinaryCrossEntropy,
    CrossEntropy,
    LabelSmoothing,
    Loss,
    OfModel,
    OfTask,
    TorchLoss,
    criterion,
)
from dsgd.training.recipe.pretraining import Pretrained
from dsgd.training.validation.model_outputs import inspect_outputs
from dsgd.training.validation.own_loss import takes_own_loss

if TYPE_CHECKING:
    from torch import nn

    from dsgd.data import DataSet
    from dsgd.ensemble.kernels.arguments import Call
    from dsgd.ensemble.modules.real import RealModule
    from dsgd.training.run import Run

WORDS = {
    "logits": "logits",
    "probabilities": "probabilities, as after a sigmoid or softmax",
    "log_probabilities": "log-probabilities",
}


def chosen_loss(run: Run, data: DataSet, module: nn.Module, real: RealModule | None) -> Loss:
    """Return the loss that the run trains on. The first call with a `real` module decides, once per run."""
    if isinstance(run.loss, OfModel) or data.criterion == "output":
        return run.loss
    if takes_own_loss(run, data, module, real):
        return OfModel()
    if real and run.checks.outputs is None and is_users(run.model):
        # An augmentation would turn ids into other ids.
        run.checks.outputs = inspect_outputs(data, module, real, may_be_ids=not run.augment)
    return fitting_loss(run, data)


def _outputs_of(run: Run, data: DataSet) -> ModelOutputs:
    """Return what a trial has found of a user's module. dsgd's models return logits."""
    has_one_output = type(run.model) is Linear and run.model.outputs == 1
    if not has_one_output or data.outputs == 1:
        return run.checks.outputs or ModelOutputs()
    if data.targets != "classes" or not data.is_binary:
        wanted = f"it only for two classes or one number; the task needs {data.outputs} outputs"
        raise bad_value("model.outputs", 1, wanted)
    return ModelOutputs(single=True)


def fitting_loss(run: Run, data: DataSet) -> Loss:
    """Return the run's loss for the outputs that its trial has found; before a trial, for logits."""
    outputs = _outputs_of(run, data)
    loss = run.loss
    if create := getattr(loss, "__dsgd_loss__", None):  # of --loss
        loss = create()
    if isinstance(loss, OfTask):
        if outputs.single or (data.criterion == BINARY and outputs.kind != "logits"):
            loss = BinaryCrossEntropy()
        elif data.criterion == "cross_entropy" and outputs.kind == "probabilities":
            loss = CrossEntropy()
    if isinstance(loss, CrossEntropy | BinaryCrossEntropy) and loss.outputs == "auto":
        unclear = isinstance(loss, CrossEntropy) and not outputs.normalized
        return replace(loss, outputs="logits" if unclear else outputs.kind)
    return per_example(loss, data, outputs, run.plain)


def activation_of(run: Run, data: DataSet, loss: Loss) -> Activation:
    """Return the model's last activation, if dsgd has to undo it to get logits for this loss."""
    if not isinstance(loss, CrossEntropy | BinaryCrossEntropy) or loss.outputs == "logits":
        return ""
    per_class = data.targets in ("classes", "positions") and not _outputs_of(run, data).single
    if isinstance(loss, CrossEntropy) or per_class:
        return "softmax" if loss.outputs == "probabilities" else ""  # log-probabilities are logits already
    return "sigmoid" if loss.outputs == "probabilities" else "log_sigmoid"


def call_for(run: Run, data: DataSet, module: nn.Module, loss: Loss) -> Call:
    """Return the way to call the module, so that its outputs reach the chosen loss in the form that it takes."""
    outputs = _outputs_of(run, data)
    call = data.call(module, threshold_of(criterion(loss, data)))
    layout = replace(call.layout, activation=activation_of(run, data, loss))
    return replace(call, tokens=call.tokens or outputs.tokens, item=outputs.item, layout=layout)


def check_outputs_fit(run: Run, data: DataSet, loss: Loss) -> None:
    """Warn if the chosen loss takes other outputs than the model returns. Raise KnobError if it cannot be computed."""
    outputs = _outputs_of(run, data)
    if isinstance(loss, CrossEntropy | BinaryCrossEntropy) and loss.outputs not in ("logits", outputs.kind):
        got = f"{loss.outputs} for a model that returns {WORDS[outputs.kind]}"
        raise KnobError("loss.outputs", f"got {got}; expected loss.outputs=auto")
    if outputs.item is not None and not outputs.others_are_none:
        _warn(f"model: got several outputs; dsgd trains on item {outputs.item!r} alone, whose shape fits the labels")
    if outputs.changes_in_evaluation and data.criterion not in REGRESSIONS:
        _warn(
            "model: got logits in training mode and probabilities in evaluation mode, so dsgd cannot choose one loss "
            "for both, and its evaluations are wrong; return logits in both modes"
        )
    if isinstance(run.loss, OfTask) and isinstance(loss, CrossEntropy) and not outputs.normalized:
        _warn(
            "loss: got outputs in [0, 1] that do not sum to 1 over the classes, as after a sigmoid. dsgd cannot tell "
            "which loss fits, and takes them for logits; to normalize them, say "
            """loss={"name": "cross_entropy", "outputs": "probabilities"}"""
        )
    if isinstance(run.pretraining, Pretrained) and outputs.kind == "probabilities":
        _warn("pretraining: got a model that returns probabilities, which pre-training takes for logits; return logits")
    if (taken := _outputs_taken(loss)) and outputs.kind not in taken and run.checks.outputs:
        name = "binary_cross_entropy" if outputs.single or data.targets == "numbers" else "cross_entropy"
        _warn(f"loss: got a loss of {WORDS[taken[0]]}, but the model returns {WORDS[outputs.kind]}; say loss={name!r}")


def _outputs_taken(loss: Loss) -> tuple[str, ...]:
    """Return the kinds of outputs for which a loss that the user has named is meant; none if they are unknown."""
    name = loss.of if isinstance(loss, TorchLoss) else ""
    if name in OF_CLASSES or isinstance(loss, LabelSmoothing):
        return "logits", "log_probabilities"
    if name in OF_LOG_PROBABILITIES:
        return ("log_probabilities",)
    if name in OF_PROBABILITIES:
        return ("probabilities",)
    if name in OF_LOGITS or (threshold_of(loss) == 0 and not isinstance(loss, BinaryCrossEntropy)):
        return ("logits",)
    return ()


def _warn(message: str) -> None:
    warnings.warn(message, stacklevel=1)
