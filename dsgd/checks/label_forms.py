"""Find the shape, type and padding in which a module takes the labels for its own loss."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import product
from typing import TYPE_CHECKING

import numpy as np

from dsgd.checks import trial_passes
from dsgd.checks.model_outputs import on_cpu_if_possible
from dsgd.ensemble.kernels.criteria import IGNORED
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.model_loss import LABELS, ModelLoss
from dsgd.ensemble.modules.real import RealModule
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.data import DataSet
    from dsgd.ensemble.kernels import Network

OTHER_PADDING = -1  # the `ignore_index` of nanoGPT and makemore


def working_form(data: DataSet, network: Network, usual: ModelLoss, x: Tensor, y: Tensor) -> ModelLoss:
    """Return the first form of the labels for which the module returns a loss. Else raise the usual form's error."""
    import torch

    if x.is_cuda and usual.parameter != LABELS and (y[..., :-1] if usual.drops_last else y).eq(IGNORED).any():
        # A padding that the module does not ignore would end the CUDA context.
        unpadded = partial(usual.returned, network.call, y=y.cpu().clamp(min=0))
        with drawing(0, x.device), torch.no_grad():
            module, x = on_cpu_if_possible(unpadded, network.module, x)
        if not x.is_cuda:
            network, y = replace(network, module=module, real=RealModule(module)), y.cpu()

    errors, broadcasting = [], []
    for own in _forms(data, usual, x.is_cuda):
        try:
            with filtered_warnings("error", "Using a target size"):
                trial_passes.returned(network, own, x, y)
        except KnobError as error:
            errors.append(error)
            continue
        if not _broadcasts(data, network, own, x, y):
            return own
        broadcasting.append(own)
    if broadcasting:  # or the outputs hardly depend on the inputs
        return broadcasting[0]
    raise errors[0 if usual.loss_anywhere else 1]  # that of the usual labels, with the loss anywhere


def _forms(data: DataSet, usual: ModelLoss, on_gpu: bool) -> Iterator[ModelLoss]:
    """Yield the forms in which the user's own loop may hand over the labels that the readers have made uniform."""
    paddings = [usual.padding]
    if data.targets == "positions" and not on_gpu:
        paddings += [IGNORED, OTHER_PADDING]
    shapes: list[tuple[int, ...] | None] = [None]
    if data.targets != "positions" and math.prod(usual.labels) == 1:
        shapes.append(() if usual.labels else (1,))
    floats = [False, data.targets == "classes" and data.is_binary]
    choices = product(paddings, floats, shapes, [usual.loss_anywhere, True])
    for padding, as_floats, shape, anywhere in dict.fromkeys(choices):
        yield replace(usual, padding=padding, as_floats=as_floats, number_shape=shape, loss_anywhere=anywhere)


def _broadcasts(data: DataSet, network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> bool:
    """Return True if the loss does not depend on which example has which label, as for outputs (B,) - labels (B, 1)."""
    if y.numel() != len(y) or not (data.targets == "numbers" or data.is_binary):
        return False
    # An absolute error shows the difference only if the outputs lie between the two labels.
    pairs = [(1, 0)] if data.is_binary else [(1, 0), (1e2, 1e-2), (1e2, -1e2), (1e4, -1e4)]
    for first, others in pairs:
        labels = y.new_full(y.shape, others)
        labels[0] = first
        with suppress(KnobError):  # a likelihood may refuse such labels
            if not same_loss(network, own, x, labels, labels.flip(0)):
                return False
    return True


def same_loss(network: Network, own: ModelLoss, x: Tensor, y: Tensor, other: Tensor) -> bool:
    first, second = (trial_passes.loss_nearby(network, own, x, labels) for labels in (y, other))
    return bool(np.isclose(first, second, rtol=trial_passes.ORDER_OF_SUMS, atol=0, equal_nan=True))
