"""What the mean of the ranks' models needs beyond trained parameters: other tensors, and layers that cache weights."""

from __future__ import annotations

import warnings
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from torch import Tensor, nn

from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.parallel.buffers import saved_buffers
from dsgd.parallel.ranks import Ranks
from dsgd.parallel.survey import is_mixable, some_of, survey


def others_that_differ(
    model: nn.Module, ranks: Ranks, covered: Collection[str], personal: Collection[str], doing: str
) -> list[Tensor]:
    """Return the saved tensors that differ between ranks and have a mean. Warn of those that have none.

    Args:
        model: This rank's model.
        ranks: The ranks, which all make this call.
        covered: The names of the tensors that are averaged in any case.
        personal: The names of parameters that this rank trains alone. They stay as they are, on all ranks.
        doing: The text by which the ranks meet.
    """
    counters = {name for name in running_statistics(model) if name.endswith("num_batches_tracked")}
    skipped, named = {*covered, *counters}, dict(model.named_parameters()) | saved_buffers(model)
    tensors = {name: one for name, one in named.items() if one is not None and name not in skipped}
    found = {name: one for name, one in survey(ranks, tensors, doing, personal).items() if not one.equal}
    without = [name for name, one in found.items() if not (one.alike and is_mixable(tensors[name]))]
    if without:
        warnings.warn(
            f"model: got {some_of(without)} different on the ranks; expected dense floating-point tensors of one "
            "shape, which have a mean. Each rank keeps its own; register a cache with persistent=False",
            RuntimeWarning,
            stacklevel=2,
        )
    return [tensors[name] for name, one in found.items() if name not in without and not one.marked]


@contextmanager
def weights_exposed(model: nn.Module) -> Iterator[None]:
    """Let the block change weights in training mode, and give each layer its mode back afterwards.

    A layer's `eval()` may compute something from its weights: loralib adds the adapter to the frozen weight, and
    `train()` subtracts it. Both must see the same adapter. Layers without a `train` of their own are left alone.
    """
    modes = [(layer, layer.training) for layer in model.modules()]
    try:
        for layer, _ in modes:
            if not layer.training and type(layer).train is not nn.Module.train:
                layer.train()
        yield
    finally:
        for layer, training in modes:  # parents come first, and their call sets their children too
            if layer.training != training:
                (layer.train if training else layer.eval)()
