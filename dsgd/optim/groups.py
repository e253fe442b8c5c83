"""Let an optimizer update some of the tensors of each replica, for parameter groups."""

from __future__ import annotations

from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.blocks import over_blocks
from dsgd.ensemble.params import Layout, Params, stack
from dsgd.ensemble.state import Memory
from dsgd.optim.spare import Spare, takes_spare
from dsgd.optim.updates import checked_update

if TYPE_CHECKING:
    from torch import Tensor


def update_by_copies(
    optimizer: Any, names: list[str], grads: Params, memory: Memory, p: Params, lr: float, spare: Spare, change: Params
) -> Memory:
    """Write a group's update into `change`, from copies of its gradients and parameters; return its next memory."""
    import torch

    g, w = (stack({name: of[name] for name in names}) for of in (grads, p))
    may = (Spare(grads=True, memory=spare.memory),) if takes_spare(optimizer) else ()
    own, after = checked_update(optimizer, optimizer.update(g, memory, w, lr, *may), w)
    for name in names:
        torch.mul(own.params[name], own.factor, out=change[name])
    return after


def update_by_spans(
    optimizer: Any, names: list[str], grads: Params, memory: Memory, p: Params, lr: float, spare: Spare, change: Params
) -> Memory:
    """Do the same without copies, for each span of the group's tensors that lie side by side.

    The optimizer must treat each tensor alone. Its memory is vectors (rows, numbers of the group), and a `count`
    (rows, 1) that it does not overwrite.
    """
    vectors = {key: one if spare.memory else one.clone() for key, one in memory.items() if key != "count"}
    after, done, chosen = memory, 0, set(names)
    for inside, span in groupby(p, chosen.__contains__):
        if not inside:
            continue
        layout = layout_of([*span], p.layout)
        g, w, out = (of.matrix.narrow(1, p.layout.spans[layout.names[0]][0], layout.d) for of in (grads, p, change))
        if not spare.grads:
            out.copy_(g)
        own = {**memory, **{key: one.narrow(1, done, layout.d) for key, one in vectors.items()}}
        update, after = optimizer.update(Params(out, layout), own, Params(w, layout), lr, Spare(True, True))
        over_blocks(partial(_multiply, update.factor), update.params.matrix, out)
        done += layout.d
    return {**after, **vectors}


def _multiply(factor: float, block: Tensor, out: Tensor) -> None:
    import torch

    torch.mul(block, factor, out=out)


def layout_of(names: list[str], layout: Layout) -> Layout:
    """Return the layout of these tensors alone."""
    return Layout(tuple(names), tuple(layout.spans[name][2] for name in names))
