"""Compare the task's loss with the loss that a module returns for `labels=`, if the run names no loss."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.declarations import declared
from dsgd.ensemble.kernels import Network, proposed
from dsgd.ensemble.kernels.arguments import parameter_names
from dsgd.ensemble.kernels.check import LossComparison
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import KnobError
from dsgd.gradients.gradient import GradientTraits
from dsgd.metrics import ClassAccuracy, Drift, GaussNewton, Uncertainty
from dsgd.training.recipe.losses import Loss, OfModel, OfTask
from dsgd.training.validation import trial_passes

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.data import DataSet
    from dsgd.ensemble.modules.real import RealModule
    from dsgd.training.run import Run

READ_OUTPUTS = (ClassAccuracy, Drift, GaussNewton, Uncertainty)  # metrics for which a loss is not enough


def parts_reading_outputs(run: Run) -> list[object]:
    """List the run's gradient methods and metrics that do not work with a model's own loss."""
    methods = [method for method in (run.gradient, *run.twins) if declared(GradientTraits, method).classifies]
    return [*methods, *(metric for metric in run.metrics if isinstance(metric, READ_OUTPUTS))]


def may_have_own_loss(run: Run, module: nn.Module) -> bool:
    """Return True if the run names no loss, and the module's `forward` takes `labels`."""
    return isinstance(run.loss, OfTask) and "labels" in parameter_names(module)


def chosen_loss(run: Run, data: DataSet, module: nn.Module, real: RealModule | None) -> Loss:
    """Return the loss that the run trains on. The first call with a `real` module decides, once per run."""
    if real and run.checks.loss is None:
        run.checks.loss = _compare(run, data, module, real) if may_have_own_loss(run, module) else LossComparison()
    return OfModel() if run.checks.loss and run.checks.loss.takes_own else run.loss


def _compare(run: Run, data: DataSet, module: nn.Module, real: RealModule) -> LossComparison | None:
    """Take the module's loss where the task's is surely wrong. Any other difference is left to the user.

    Hugging Face's own loss is not always meant: without a `problem_type` it takes soft labels and the numbers of a
    regression for multi-label classification. None means that no pass worked, as in a dry run without the GPU.
    """
    import torch

    network = proposed(module, data.criterion, None, data.call(module), data.targets)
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

    try:
        own = trial_passes.model_loss_of(data)
        # A module that broadcasts outputs against labels of another shape has no loss for these data.
        with filtered_warnings("error", "Using a target size"):
            theirs, logits = trial_passes.returned(network, own, x, y)
        if outputs is None:
            return LossComparison(takes_own=True, only_own=True)
        weights = network.weights_of(y)
        ours = float((network.criterion_of(outputs, y) * (1 if weights is None else weights)).mean())
        # Untrained models have nearly the same loss on any labels, so the logits are compared too.
        tolerance = trial_passes.tolerance(module)
        logits = outputs if logits is None else logits.float()
        reads_labels = logits.shape == outputs.shape and bool((logits - outputs).norm() > tolerance * outputs.norm())
        if not reads_labels and np.isclose(ours, float(theirs), rtol=tolerance, atol=1e-6, equal_nan=True):
            return LossComparison()
        if not reads_labels and data.targets == "positions" and _expects_other_shift(data, network, like):
            return LossComparison()
    except KnobError:  # it takes `labels` for another purpose, or not labels of this kind
        return None if outputs is None else LossComparison()

    configs = (getattr(layer, "config", None) for layer in module.modules())
    declares = y.is_floating_point() and any(getattr(config, "problem_type", None) for config in configs)
    found = f"on {len(x)} examples {type(module).__name__}'s own loss is {float(theirs):.6g}, the task's "
    found += f"{data.criterion} {ours:.6g}" + ", and its logits depend on the labels" * reads_labels
    if (declares or (reads_labels and not data.shifted)) and not parts_reading_outputs(run):
        return LossComparison(f"{found}; dsgd trains on the model's loss, as with loss='of_model'", takes_own=True)
    remedy = "say loss='of_model' for the model's, or name a torch loss to keep the task's"
    if data.targets == "positions" and not data.by_token:
        remedy += "; labels='tokens' in the reader weighs tokens as Hugging Face does"
    return LossComparison(f"{found}; dsgd trains on the task's loss: {remedy}")


def _expects_other_shift(data: DataSet, network: Network, like: Tensor) -> bool:
    """Return True if the labels are the next tokens, and the module's own loss would shift them twice or not at all."""
    x, y = trial_passes.trial_examples(data, network, like)
    as_given = replace(trial_passes.model_loss_of(data), causal=False, shifted=False)
    other = y.clone()
    other[:, 0] = (y[:, 0] == 0).long()
    # A module that shifts its labels never reads the first one.
    shifts = bool(
        trial_passes.returned(network, as_given, x, y)[0] == trial_passes.returned(network, as_given, x, other)[0]
    )
    return not shifts if data.shifted else shifts and trial_passes.share_of_inputs(data, 1) > 0.5
