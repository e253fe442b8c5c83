"""Compare the task's loss with the loss that a module returns for `labels=` or `targets=`."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.declarations import declared
from dsgd.ensemble.kernels import proposed
from dsgd.ensemble.kernels.check import LossComparison
from dsgd.ensemble.kernels.criteria import IGNORED, token_weights
from dsgd.ensemble.kernels.model_loss import LABELS, TARGETS, ModelLoss, label_parameter
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import KnobError
from dsgd.gradients.gradient import GradientTraits
from dsgd.metrics import ClassAccuracy, Drift, GaussNewton, Uncertainty
from dsgd.training.recipe.losses import OfModel, OfTask
from dsgd.training.validation import trial_passes
from dsgd.training.validation.model_outputs import inspect_outputs

if TYPE_CHECKING:
    from torch import nn

    from dsgd.data import DataSet
    from dsgd.ensemble.modules.real import RealModule
    from dsgd.training.run import Run

READ_OUTPUTS = (ClassAccuracy, Drift, GaussNewton, Uncertainty)  # metrics for which a loss is not enough


def parts_reading_outputs(run: Run) -> list[object]:
    """List the run's gradient methods and metrics that do not work with a model's own loss."""
    methods = [method for method in (run.gradient, *run.twins) if declared(GradientTraits, method).classifies]
    return [*methods, *(metric for metric in run.metrics if isinstance(metric, READ_OUTPUTS))]


def may_have_own_loss(run: Run, module: nn.Module) -> bool:
    """Return True if the run names no loss, and the module's `forward` takes `labels` or `targets`."""
    return isinstance(run.loss, OfTask) and label_parameter(module) is not None


def takes_own_loss(run: Run, data: DataSet, module: nn.Module, real: RealModule | None) -> bool:
    """Return True if the module's loss replaces the task's. The first call with a `real` module decides."""
    if real and (run.checks.loss is None or run.checks.loss.failure):  # a dry run may have failed for want of the GPU
        # Under a named loss too, a decoder must get its labels.
        parameter, positions = label_parameter(module), data.targets == "positions"
        named = positions and not isinstance(run.loss, OfModel) and parameter == LABELS
        can_compare = positions or parameter == LABELS
        compares = named or (can_compare and may_have_own_loss(run, module))
        run.checks.loss = _compare(run, data, module, real) if compares else LossComparison()
    return bool(run.checks.loss and run.checks.loss.takes_own)


def _compare(run: Run, data: DataSet, module: nn.Module, real: RealModule) -> LossComparison:
    """Take the module's loss where the task's is surely wrong. Any other difference is left to the user.

    Hugging Face's own loss is not always meant: without a `problem_type` it takes soft labels and the numbers of a
    regression for multi-label classification.
    """
    import torch

    call, takes_targets = data.call(module), label_parameter(module) == TARGETS
    # Such a module keeps the task's loss wherever it can, also if its logits are one of several results.
    if takes_targets and (form := inspect_outputs(data, module, real, may_be_ids=not run.augment)):
        call = replace(call, tokens=call.tokens or form.tokens, item=form.item)
    network = proposed(module, data.criterion, None, call, data.targets)
    network, leaf = replace(network, real=real, by_token=data.by_token), module.get_parameter(network.layout.names[0])
    like = leaf.new_empty(0, dtype=torch.float64 if leaf.dtype == torch.float64 else torch.float32)
    x, y = trial_passes.trial_examples(data, network, like)
    try:
        outputs = trial_passes.evaluated(network, x)
    except KnobError:
        outputs = None
    per_class = data.targets in ("classes", "positions")
    if outputs is not None and (outputs.shape[:-1] if per_class else outputs.shape) != y.shape:
        outputs = None
    if outputs is not None and outputs.shape[-1] < data.outputs:
        return LossComparison()  # refused later; on a GPU, a label without an output would end the process
    if outputs is not None and takes_targets and (y[:, :-1] == IGNORED).any():
        return LossComparison()  # so would -100, if the module ignores another number

    try:
        own = trial_passes.model_loss_of(data, module)
        # A module that broadcasts outputs against labels of another shape has no loss for these data.
        with filtered_warnings("error", "Using a target size"):
            theirs, logits = trial_passes.returned(network, own, x, y)
    except KnobError as error:  # it takes `labels` for another purpose, or not labels of this kind
        return LossComparison(failure=str(error.__cause__ or "").partition("\n")[0] if outputs is None else "")
    unnamed, name = isinstance(run.loss, OfTask), type(module).__name__
    if outputs is None:
        return LossComparison(takes_own=unnamed, only_own=unnamed)

    # Untrained models have nearly the same loss on any labels, so the logits are compared too.
    tolerance, positions = trial_passes.tolerance(module), data.targets == "positions"
    logits = outputs if logits is None or logits.shape != outputs.shape else logits.float()
    decodes = positions and not takes_targets and bool((logits - outputs).norm() > tolerance * outputs.norm())
    if decodes and (data.shifted or not unnamed):
        return LossComparison(
            f"{name}'s logits depend on its labels, which it does not get in this run, so a decoder reads the wrong "
            "text; add decoder_input_ids to the examples, or say loss='of_model' with labels='tokens' in the reader"
        )
    remedy = "say loss='of_model' for the model's, or name a torch loss to keep the task's"
    if unnamed and not decodes and trial_passes.expects_other_shift(data, network, own, x, y):
        remedy = _shift_remedy(own)
        module_shifts = not own.shifted
        own = replace(own, causal=module_shifts, shifted=module_shifts)
        theirs, _ = trial_passes.returned(network, own, x, y)
    scored = own.predicted(y) if own.shifted else y
    each = network.criterion_of(outputs, scored)
    per_token = float((each * token_weights(network.tokens_in(scored)) if positions else each).mean())
    ours = per_token if data.by_token else float(each.mean())
    same, same_per_token = np.isclose([ours, per_token], float(theirs), rtol=tolerance, atol=1e-6, equal_nan=True)
    if not decodes and (same or not unnamed):
        return LossComparison()

    configs = (getattr(layer, "config", None) for layer in module.modules())
    declares = y.is_floating_point() and any(getattr(config, "problem_type", None) for config in configs)
    found = f"on {len(x)} examples {name}'s own loss is {float(theirs):.6g}, the task's {data.criterion} {ours:.6g}"
    found += ", and its logits depend on the labels" * decodes
    if decodes or (declares and not parts_reading_outputs(run)):
        return LossComparison(f"{found}; dsgd trains on the model's loss, as with loss='of_model'", takes_own=True)
    if same_per_token:
        remedy = "it weighs texts equally; say labels='tokens' in the reader to weigh tokens, as the model does"
    return LossComparison(f"{found}; dsgd trains on the task's loss: {remedy}")


def _shift_remedy(own: ModelLoss) -> str:
    """Say how to train on the auxiliary loss of a module that expects its labels with another shift."""
    if own.shifted:
        change = f"rename the model's parameter `{LABELS}` to `{TARGETS}`"
    elif own.parameter == TARGETS:
        change = f"rename the model's parameter `{TARGETS}` to `{LABELS}`"
    else:
        change = "give the reader the input tokens with labels='next_token'"
    return f"to include an auxiliary loss, {change}, and say loss='of_model'"
