"""Check a user's module on batches of one example, which DP-SGD takes and the module check does not."""

from __future__ import annotations

import math
import warnings

from dsgd.data import DataSet
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.modules.tensors import row_of, trained
from dsgd.ensemble.objective import Network
from dsgd.errors import KnobError

SAME_LOSS = 1e-3  # relative and absolute
REASON = "dp_sgd passes each example through the model alone"


def check_single_examples(network: Network, data: DataSet, dtype: str) -> None:
    """Raise KnobError if a training pass fails on one example. Warn if its loss is not the one in a larger batch."""
    import torch

    leaves = trained(network.module)
    like = torch.empty(0, dtype=getattr(torch, dtype), device=next(iter(leaves.values())).device)
    row = row_of(leaves, network.layout, like)
    x = torch.from_numpy(data.train.x[:2]).to(like)
    y = torch.from_numpy(data.train.y[:2]).to(like.device)
    name = type(network.module).__name__

    def loss_of(examples: list[int]) -> float:
        inputs = network.inputs(x[examples], y[examples])
        return float(Plain(network).once(row, inputs, y[examples])[0])

    try:
        alone = (loss_of([0]) + loss_of([-1])) / 2
    except Exception as error:
        if is_fatal(error):
            raise
        cause = error.__cause__ or error
        got = f"{name}, whose pass or loss fails on a batch of one example ({type(cause).__name__}: {cause})"
        raise KnobError("model", f"got {got}; expected a model that keeps the batch axis, since {REASON}") from error

    # Dropout masks depend on the batch, and a custom loss may weigh its examples.
    if network.random or network.model_loss or callable(network.criterion):
        return
    try:
        together = loss_of([0, -1])
    except KnobError, RuntimeError:  # a module may be written for single examples
        return
    if math.isfinite(together) and not math.isclose(alone, together, rel_tol=SAME_LOSS, abs_tol=SAME_LOSS):
        got = f"{name}, whose loss is {alone:.4g} on batches of one example and {together:.4g} on a batch of both"
        warnings.warn(f"model: got {got}; expected a model that treats examples separately: {REASON}", stacklevel=1)
