"""Find the loss that a module returns for `labels=` or `targets=`, and whether the task's loss may stand for it."""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.checks import trial_passes
from dsgd.checks.label_forms import same_loss, working_form
from dsgd.checks.loss_graphs import count_forks, parameters_of, traced_passes
from dsgd.declarations import declared
from dsgd.ensemble.kernels import proposed
from dsgd.ensemble.kernels.arguments import naming_failures, outputs_in
from dsgd.ensemble.kernels.check import LossComparison
from dsgd.ensemble.kernels.criteria import BINARY, IGNORED, binary_cross_entropy, token_weights
from dsgd.ensemble.kernels.model_loss import LABELS, OTHER_NAMES, ModelLoss, label_parameter
from dsgd.ensemble.kernels.outputs import ModelOutputs
from dsgd.ensemble.modules.real import RealModule
from dsgd.errors import KnobError
from dsgd.gradients.gradient import GradientTraits
from dsgd.introspection.signatures import signature
from dsgd.learning_task.losses import OfModel, OfTask
from dsgd.metrics import ClassAccuracy, Drift, GaussNewton, Uncertainty

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.data import DataSet
    from dsgd.ensemble.kernels import Criterion, Network
    from dsgd.ensemble.kernels.arguments import Call
    from dsgd.ensemble.kernels.trial import Examples
    from dsgd.settings.spec import RunSpec

MOST_CLASSES = 31  # of which an example is tried, in ten passes
MISSING = "is missing although it uses its labels: return one scalar, in training and in evaluation mode"
PARTIAL = "leaves out some parameters, as a further term does: return the whole loss, or say loss='of_model' if it is"
READ_OUTPUTS = (ClassAccuracy, Drift, GaussNewton, Uncertainty)  # metrics for which a loss is not enough


def parts_reading_outputs(run: RunSpec) -> list[object]:
    """List the run's gradient methods and metrics that do not work with a model's own loss."""
    methods = [method for method in (run.gradient, *run.twins) if declared(GradientTraits, method).classifies]
    return [*methods, *(metric for metric in run.metrics if isinstance(metric, READ_OUTPUTS))]


def may_have_own_loss(run: RunSpec, module: nn.Module) -> bool:
    """Return True if the run names no loss, and the module's `forward` has a parameter for labels."""
    return isinstance(run.loss, OfTask) and label_parameter(module) is not None


def compare_losses(
    run: RunSpec, data: DataSet, module: nn.Module, real: RealModule, criterion: str | Criterion, call: Call
) -> LossComparison:
    """Take the module's loss, unless it is unfit, or the user has named one, or the task's is the same and faster.

    `criterion` and `call` are those of the run without the module's loss.
    """
    if not isinstance(run.loss, OfModel):
        may_get_labels = may_have_own_loss(run, module) or _may_decode(data, module)
        if not may_get_labels or _is_input(module, call):
            return LossComparison()
    network = replace(proposed(module, criterion, None, call, data.targets), real=real, by_token=data.by_token)
    batches = _batches(data, network)
    x, y = batches[0]

    outputs = None if isinstance(run.loss, OfModel) else _fitting_outputs(network, x, y)
    if outputs is not None and outputs.shape[-1] < data.outputs:
        return LossComparison()  # refused later; on a GPU, a label without an output would end the process
    try:
        usual = trial_passes.model_loss_of(run, data, module)
        own = working_form(data, network, usual, x, y)
    except KnobError as error:
        return LossComparison(failure=_failure(run, data, network, batches[0], error, outputs is not None))
    form = run.checks.outputs or ModelOutputs()
    lacks_logits = own == usual and own.parameter == LABELS and form.item is not None and not form.tokens
    if outputs is None or lacks_logits:
        unnamed = isinstance(run.loss, OfTask)
        return LossComparison(takes_own=unnamed, only_own=unnamed, own=own)
    return _choose(run, data, network, own, batches, outputs)


def _failure(
    run: RunSpec, data: DataSet, network: Network, batch: Examples, error: KnobError, has_outputs: bool
) -> str:
    """Say why a module gave no loss; nothing if the run may go on without it."""
    if not isinstance(run.loss, OfTask) or (has_outputs and data.targets == "soft"):
        return ""
    if cause := str(error.__cause__ or "").partition("\n")[0]:
        # A `y` that fails on labels is a second input, unless the module returns (outputs, None) without it.
        has_place_for_loss = run.checks.outputs is not None and run.checks.outputs.others_are_none
        if label_parameter(network.module) in OTHER_NAMES and not has_place_for_loss:
            return ""
        return f"fails on the labels ({cause})"
    return MISSING if has_outputs and _uses_labels(run, data, network, *batch) else ""


def _choose(
    run: RunSpec, data: DataSet, network: Network, own: ModelLoss, batches: list[Examples], outputs: Tensor
) -> LossComparison:
    """Choose for a module that returns a scalar for its labels, and `outputs` for the first batch without them."""
    module, unnamed = network.module, isinstance(run.loss, OfTask)
    x, y = batches[0]
    loss, logits = trial_passes.returned(network, own, x, y)
    has_logits = logits is not None and logits.shape == outputs.shape
    other_logits = logits is not None and has_logits and not trial_passes.are_close(module, logits, outputs)
    if other_logits and _may_decode(data, module):  # a decoder needs its labels, whatever the loss
        return LossComparison(takes_own=unnamed and not data.shifted, own=own, decodes=True)
    if not unnamed or _is_penalty(network, own, x, y) or _is_guessed_loss(data, module, loss, outputs, y):
        return LossComparison()
    if own.loss_anywhere and (comparison := _unless_whole_loss(network, own, x, y)):
        return comparison
    logits_apart = not has_logits or (other_logits and data.targets != "positions")
    return _own_unless_same(data, network, own, batches, logits_apart)


def _own_unless_same(
    data: DataSet, network: Network, own: ModelLoss, batches: list[Examples], logits_apart: bool
) -> LossComparison:
    """Choose between two losses that both work: the module's, unless it has another shift or equals the task's."""
    x, y = batches[0]
    if trial_passes.expects_other_shift(data, network, own, x, y):
        if _agrees(network, own, x, y, tolerance=math.inf):  # the shift is the only difference
            return LossComparison()
        given = "a model whose own loss has a further term, and would shift these labels twice or never"
        wanted = f"{trial_passes.fitting_shift(own)}; to train without that term, say loss='cross_entropy'"
        return LossComparison(refusal=f"got {given}; expected {wanted}")
    if all(_agrees(network, own, *batch, trial_passes.tolerance(network.module)) for batch in batches):
        return LossComparison()
    own = replace(own, predicts=data.criterion == BINARY, logits_apart=logits_apart)
    return LossComparison(takes_own=True, own=own, declares=any(_problem_types(network.module, y)))


def _is_input(module: nn.Module, call: Call) -> bool:
    """Return True if the module's parameter for labels gets one of the examples' inputs, as a condition does."""
    names = [argument.name for argument in call.arguments]
    by_position = [*signature(module.forward).parameters][: names.count("")]
    return label_parameter(module) in (*names, *by_position)


def _uses_labels(run: RunSpec, data: DataSet, network: Network, x: Tensor, y: Tensor) -> bool:
    """Return True if labels change what the module returns in training mode, as a margin or a loss does."""
    import torch

    own, call = trial_passes.model_loss_of(run, data, network.module), network.call
    with suppress(KnobError), trial_passes.nearby(network, x) as module, torch.no_grad():
        replace(own, loss_anywhere=True).returned(call, module, x, y)
        return True  # it has a loss in this mode
    try:
        with trial_passes.nearby(network, x) as module, torch.no_grad():
            outputs = own.without_labels(call, module, x)
    except KnobError:  # the module check reports it
        return False
    try:
        with trial_passes.nearby(network, x) as module, torch.no_grad():
            labelled = outputs_in(own.with_labels(call, module, x, own.given_labels(x, y)), call.item)
    except KnobError:
        return True
    return labelled.shape != outputs.shape or not trial_passes.are_close(network.module, labelled, outputs)


def _unless_whole_loss(network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> LossComparison | None:
    """Return the verdict on a scalar beside the outputs that cannot be the whole loss; None if it can."""
    with suppress(KnobError):
        scalar, outputs = traced_passes(network, own, x, y)
        if not scalar.requires_grad:  # such as an accuracy
            return LossComparison()
        if parameters_of(outputs) - parameters_of(scalar):
            return LossComparison(failure=PARTIAL)
    return None


def _may_decode(data: DataSet, module: nn.Module) -> bool:
    return label_parameter(module) == LABELS and data.targets == "positions"


def _batches(data: DataSet, network: Network) -> list[Examples]:
    """Return small mini-batches in which class weights and padding show, the most padded first."""
    like = trial_passes.like_weights(network)
    batches = [trial_passes.trial_examples(data, network, like)]
    if data.targets == "classes":
        firsts = np.unique(data.train.y, return_index=True)[1][:MOST_CLASSES].tolist()
        batches += [trial_passes.examples_at(data.train, firsts[i : i + 4], like) for i in range(0, len(firsts) - 1, 3)]
    if data.targets == "positions" and data.train.labels_in_memory and data.test.labels_in_memory:
        for split in (data.train, data.test):
            counts, firsts = np.unique((split.y != IGNORED).sum(axis=1), return_index=True)
            firsts = firsts[counts > 0].tolist()
            if len(firsts) > 1:
                batches.append(trial_passes.examples_at(split, [firsts[0], firsts[-1]], like))
    return sorted(batches, key=lambda batch: float((batch[1] != IGNORED).float().mean()))


def _fitting_outputs(network: Network, x: Tensor, y: Tensor) -> Tensor | None:
    """Return the module's outputs without labels; None if it has none of which the task's loss can be taken."""
    try:
        outputs = trial_passes.evaluated(network, x)
    except KnobError:
        return None
    per_class = network.targets in ("classes", "positions")
    return outputs if (outputs.shape[:-1] if per_class else outputs.shape) == y.shape else None


def _is_penalty(network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> bool:
    """Return True for a scalar that is the same for other labels, such as the penalty of (logits, penalty)."""
    other = (y == 0).to(y.dtype).where(y != IGNORED, y)
    return own.loss_anywhere and same_loss(network, own, x, y, other)


def _is_guessed_loss(data: DataSet, module: nn.Module, loss: Tensor, outputs: Tensor, y: Tensor) -> bool:
    """Return True if Hugging Face, without a `problem_type`, takes soft labels or numbers for multi-label classes."""
    problem_types = _problem_types(module, y)
    if not problem_types or any(problem_types) or data.criterion == BINARY:
        return False
    return math.isclose(binary_cross_entropy(outputs, y).mean(), loss, rel_tol=trial_passes.tolerance(module))


def _problem_types(module: nn.Module, y: Tensor) -> list[str | None]:
    """Return the `problem_type` of each layer of Hugging Face. It matters only for labels that are floats."""
    configs = [getattr(layer, "config", None) for layer in module.modules() if y.is_floating_point()]
    return [config.problem_type for config in configs if config is not None and hasattr(config, "problem_type")]


def _agrees(network: Network, own: ModelLoss, x: Tensor, y: Tensor, tolerance: float) -> bool:
    """Return True if the module's loss in training mode is the task's, and has no further term.

    No tolerance would notice a term that is tiny or zero so far. But every term is a fork in autograd's graph.
    """
    try:
        own_loss, outputs = traced_passes(network, own, x, y)
        with naming_failures(network.module, x):
            tasks_loss = _tasks_loss(network, outputs.detach(), x, own.predicted(y) if own.shifted else y)
    except KnobError:
        return False
    same_value = math.isclose(tasks_loss, own_loss.detach(), rel_tol=tolerance, abs_tol=1e-6)
    same_terms = count_forks(own_loss) == count_forks(outputs)
    return same_value and same_terms


def _tasks_loss(network: Network, outputs: Tensor, x: Tensor, y: Tensor) -> Tensor:
    each = network.criterion_of(network.call.layout(outputs, len(x)).to(x.dtype), y)
    if network.by_token:
        each = each * token_weights(network.tokens_in(y))
    return each.mean()
