"""Mix the moments of a script's optimizer as the simulator does: once they hold the gradient, and before they are used.

A torch optimizer does both in one call. So it steps once to yield its moments, is set back, and steps with the mixed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import deepcopy
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from dsgd.ensemble.params import Params
from dsgd.ensemble.state import Memory
from dsgd.errors import KnobError, bad_value
from dsgd.optim.torch_moments import has_buffer, moments_in, place_of, step_with
from dsgd.parallel.optimizers import needs_closure
from dsgd.parallel.replica import Replica, as_row, write
from dsgd.settings.optimizer_state import MIXINGS


def check_optimizer(optimizer: Optimizer | None, setting: str) -> None:
    """Refuse an optimizer that cannot take a step twice, or whose writes to its moments cannot be seen."""
    if optimizer is None or needs_closure(optimizer):
        raise bad_value("optimizer_state", setting, "local without an optimizer, or with one that needs a closure")
    if any(group.get("fused") for group in optimizer.param_groups):
        wanted = 'fused=False; for Hugging Face\'s Trainer, optim="adamw_torch"'
        raise KnobError("optimizer", f"got a fused one, whose moments cannot be mixed; expected {wanted}")


def step_with_mixed_moments(replica: Replica, setting: str, send: Callable[[Params], Params]) -> None:
    """Take the optimizer's step with the moments that `send` returns for the rank's own."""
    optimizer, leaves, mixing = replica.optimizer, replica.parameters, MIXINGS[setting]
    for leaf in leaves:
        if leaf.grad is None:  # the optimizer would skip it, and the neighbours need its moments
            leaf.grad = torch.zeros_like(leaf)
    set_back = _snapshot(optimizer, leaves)
    stores = [optimizer.state[leaf] for leaf in leaves]

    def step(moments: Memory) -> tuple[Memory, Memory]:
        set_back()
        with replica.own_method():
            step_with(optimizer, stores, moments)
        for name, wanted in moments.items():
            place, key = place_of(name)
            if not stores[place][key].allclose(wanted, rtol=0, atol=0, equal_nan=True):
                raise KnobError(
                    "optimizer", f"got one that takes no other {key}; expected one that updates it in place"
                )
        return _moments(stores)

    def mixed(moments: Memory) -> Memory:
        copies = [one.clone() for one in moments.values()]
        if copies:
            write(send(as_row(copies)), copies)
        return dict(zip(moments, copies, strict=True))

    first, second = step({})
    if not second and not (first and mixing.first):
        raise bad_value("optimizer_state", setting, f"local, since {type(optimizer).__name__} has no such moments")
    if second and mixing.first and has_buffer(first):
        # RMSprop's momentum takes in the gradient after the division, so its new value needs the mixed divisor.
        held = mixed(second)
        step({**held, **mixed(step(held)[0])})
    else:
        step(mixed({**(first if mixing.first else {}), **second}))


def _moments(stores: Sequence[dict[str, Any]]) -> tuple[Memory, Memory]:
    """Return the first and the second moments, under the names that the simulator gives them."""
    entries = [(k, key, one) for k, store in enumerate(stores) for key, one in sorted(store.items())]
    rows = {f"{k} tensor {key}": one[None] for k, key, one in entries if isinstance(one, Tensor)}
    first, second = ({name: row[0] for name, row in some.items()} for some in moments_in(rows, len(stores)))
    return first, second


def _snapshot(optimizer: Optimizer, leaves: Sequence[Tensor]) -> Callable[[], None]:
    """Return a function that restores all that a step may write to: weights, gradients, states and groups."""
    tensors = [one.detach() for leaf in leaves for one in (leaf, leaf.grad) if one is not None]
    values = [one.clone() for one in tensors]
    stores = [*(optimizer.state[leaf] for leaf in leaves), *optimizer.param_groups]
    entries = deepcopy([{key: one for key, one in store.items() if key != "params"} for store in stores])

    def set_back() -> None:
        for tensor, value in zip(tensors, values, strict=True):
            tensor.copy_(value)
        for store, before in zip(stores, deepcopy(entries), strict=True):
            for key in store.keys() - before.keys() - {"params"}:
                del store[key]
            store.update(before)

    return set_back
