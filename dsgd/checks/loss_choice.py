"""Choose the loss that fits a run's labels and its model's outputs, or say why none does."""

from __future__ import annotations

import warnings
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.checks.model_outputs import inspect_outputs
from dsgd.checks.own_loss import compare_losses
from dsgd.ensemble.kernels.criteria import BINARY, IGNORED, REGRESSIONS, threshold_of
from dsgd.ensemble.kernels.outputs import Activation, ModelOutputs
from dsgd.errors import KnobError, bad_value
from dsgd.learning_task.batch_loss import BatchLoss, per_example
from dsgd.learning_task.losses import (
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
from dsgd.learning_task.pretraining import Pretrained
from dsgd.models import Linear
from dsgd.models.model import is_users

if TYPE_CHECKING:
    from torch import nn

    from dsgd.data import DataSet
    from dsgd.ensemble.kernels.arguments import Call
    from dsgd.ensemble.modules.real import RealModule
    from dsgd.settings.spec import RunSpec

WORDS = {
    "logits": "logits",
    "probabilities": "probabilities, as after a sigmoid or softmax",
    "log_probabilities": "log-probabilities",
}


def chosen_loss(run: RunSpec, data: DataSet, module: nn.Module, real: RealModule | None) -> Loss:
    """Return the loss that the run trains on. The first call with a `real` module decides, once per run."""
    checks = run.checks
    if data.criterion == "output":
        return run.loss
    takes_own = isinstance(run.loss, OfModel) or (checks.loss and checks.loss.takes_own)
    if real and checks.outputs is None and is_users(run.model) and not takes_own:
        # An augmentation would turn ids into other ids.
        checks.outputs = inspect_outputs(data, module, real, may_be_ids=not run.augment)
    loss = fitting_loss(run, data)
    if real and (checks.loss is None or checks.loss.failure):  # a dry run may have failed for want of the GPU
        checks.loss = compare_losses(run, data, module, real, criterion(loss, data), call_for(run, data, module, loss))
    return OfModel() if checks.loss and checks.loss.takes_own else loss


def _outputs_of(run: RunSpec, data: DataSet) -> ModelOutputs:
    """Return what a trial has found of a user's module. dsgd's models return logits."""
    has_one_output = type(run.model) is Linear and run.model.outputs == 1
    if not has_one_output or data.outputs == 1:
        return run.checks.outputs or ModelOutputs()
    if data.targets != "classes" or not data.is_binary:
        wanted = f"it only for two classes or one number; the task needs {data.outputs} outputs"
        raise bad_value("model.outputs", 1, wanted)
    return ModelOutputs(single=True)


def fitting_loss(run: RunSpec, data: DataSet) -> Loss:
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


def activation_of(run: RunSpec, data: DataSet, loss: Loss) -> Activation:
    """Return the model's last activation, if dsgd has to undo it to get logits for this loss."""
    if not isinstance(loss, CrossEntropy | BinaryCrossEntropy) or loss.outputs == "logits":
        return ""
    per_class = data.targets in ("classes", "positions") and not _outputs_of(run, data).single
    if isinstance(loss, CrossEntropy) or per_class:
        return "softmax" if loss.outputs == "probabilities" else ""  # log-probabilities are logits already
    return "sigmoid" if loss.outputs == "probabilities" else "log_sigmoid"


def call_for(run: RunSpec, data: DataSet, module: nn.Module, loss: Loss) -> Call:
    """Return the way to call the module, so that its outputs reach the chosen loss in the form that it takes."""
    outputs, found = _outputs_of(run, data), run.checks.loss
    if found and found.takes_own and not found.only_own:
        loss = fitting_loss(run, data)  # which tells how to read an accuracy from the outputs
    call = data.call(module, threshold_of(criterion(loss, data)))
    layout = replace(call.layout, activation=activation_of(run, data, loss))
    return replace(call, tokens=call.tokens or outputs.tokens, item=outputs.item, layout=layout)


def doubt_of_loss(run: RunSpec, data: DataSet, loss: Loss) -> KnobError | None:
    """Return the refusal of a chosen loss that would not train or evaluate what the user wrote; else None."""
    from torch import nn

    function = loss.function if isinstance(loss, BatchLoss) else loss
    if isinstance(function, nn.Module) and any(leaf.requires_grad for leaf in function.parameters()):
        wanted = "them in a model that takes `labels` and returns its loss, or frozen by loss.requires_grad_(False)"
        return KnobError("loss", f"got a loss with trainable parameters, which dsgd would not train; expected {wanted}")
    if isinstance(loss, OfModel):
        return None
    if run.checks.loss and run.checks.loss.decodes:
        given = "a model whose logits depend on its labels, and a loss that withholds them from its decoder"
        wanted = "loss='of_model' with labels='tokens' in the reader, or decoder_input_ids in the examples"
        return KnobError("loss", f"got {given}; expected {wanted}")
    if run.checks.loss and (reason := run.checks.loss.refusal):
        return KnobError("loss", reason)
    if isinstance(run.loss, OfTask) and _outputs_of(run, data).has_penalty:
        given = "a model that returns a scalar beside its outputs, such as a penalty, which dsgd would not train on"
        wanted = "a model that takes `targets` and returns its whole loss, or a named loss= to train without the scalar"
        return KnobError("loss", f"got {given}; expected {wanted}")
    if isinstance(loss, TorchLoss) and (doubt := _doubt_of_padding(loss, data)):
        return doubt
    return _doubt_of_probabilities(run, data, loss)


def _doubt_of_padding(loss: TorchLoss, data: DataSet) -> KnobError | None:
    """Return a refusal if torch's loss would leave out or weigh these labels in another way than dsgd does."""
    if data.targets not in ("classes", "positions"):
        return None
    by_position, ignored = data.targets == "positions", loss.setting("ignore_index", IGNORED)
    if ignored >= 0 and any((part.inspected_labels == ignored).any() for part in (data.train, data.test)):
        given = f"{loss.of} with ignore_index={ignored}, whose labels would count in the mean loss and the accuracy"
        wanted = f"the label {IGNORED} at these positions" if by_position else "data without these examples"
        return KnobError("loss", f"got {given}; expected {wanted}")
    if by_position and not data.by_token and loss.setting("reduction", "mean") == "mean":
        counts = (data.train.inspected_labels != IGNORED).sum(axis=1)
        if counts.min() < counts.max():
            given = f"{loss.of}, the mean over a batch's tokens, and texts of {counts.min()} to {counts.max()} tokens"
            wanted = "labels='tokens' in the reader to weigh tokens equally, or reduction='none' to weigh texts equally"
            return KnobError("loss", f"got {given}; expected {wanted}")
    return None


def _doubt_of_probabilities(run: RunSpec, data: DataSet, loss: Loss) -> KnobError | None:
    """Return a refusal if outputs in [0, 1] would be taken for logits unasked."""
    outputs = _outputs_of(run, data)
    says_logits = isinstance(run.loss, CrossEntropy | BinaryCrossEntropy) and run.loss.outputs == "logits"
    if outputs.changes_in_evaluation and data.criterion not in REGRESSIONS and not says_logits:
        given = "a model that returns logits in training mode and probabilities in evaluation mode"
        wanted = f"logits in both; loss={_entropy_name(run, data)} with loss.outputs=logits accepts wrong test losses"
        return KnobError("loss", f"got {given}; expected {wanted}")
    if isinstance(run.loss, OfTask) and isinstance(loss, CrossEntropy) and not outputs.normalized:
        return KnobError(
            "loss",
            "got outputs in [0, 1] that do not sum to 1 over the classes, as after a sigmoid, so dsgd cannot tell "
            "which loss fits; expected logits, or loss='cross_entropy' to take them for logits; to normalize them, "
            """say loss={"name": "cross_entropy", "outputs": "probabilities"}""",
        )
    takes_logits = isinstance(loss, CrossEntropy) and loss.outputs == "logits"
    if isinstance(run.pretraining, Pretrained) and outputs.kind == "probabilities" and not takes_logits:
        given = "a model that returns probabilities, which pre-training would take for logits"
        return KnobError("pretraining", f"got {given}; expected logits or log-probabilities")
    return None


def check_outputs_fit(run: RunSpec, data: DataSet, loss: Loss) -> None:
    """Warn if the chosen loss takes other outputs than the model returns. Raise KnobError if it cannot be computed."""
    outputs = _outputs_of(run, data)
    if isinstance(loss, CrossEntropy | BinaryCrossEntropy) and loss.outputs not in ("logits", outputs.kind):
        got = f"{loss.outputs} for a model that returns {WORDS[outputs.kind]}"
        raise KnobError("loss.outputs", f"got {got}; expected loss.outputs=auto")
    if outputs.item is not None and not outputs.others_are_none:
        _warn(f"model: got several outputs; dsgd trains on item {outputs.item!r} alone, whose shape fits the labels")
    if (taken := _outputs_taken(loss)) and outputs.kind not in taken and run.checks.outputs:
        name = _entropy_name(run, data)
        _warn(f"loss: got a loss of {WORDS[taken[0]]}, but the model returns {WORDS[outputs.kind]}; say loss={name!r}")


def _entropy_name(run: RunSpec, data: DataSet) -> str:
    return "binary_cross_entropy" if _outputs_of(run, data).single or data.targets == "numbers" else "cross_entropy"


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
