"""Optimizers: SGD with momentum, projected SGD, AdamW and LAMB turn a gradient into an update of the parameters."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Literal, Protocol

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.blocks import is_one_block, over_blocks, over_rows
from dsgd.ensemble.params import Layout, Params, Scaled, norms_by_leaf, scale_leaves, shared_mask, stack
from dsgd.ensemble.state import Memory
from dsgd.errors import bad_value, check_below_one, check_least
from dsgd.optim.groups import layout_of, update_by_copies, update_by_spans
from dsgd.optim.moments import Replace, Replacing
from dsgd.optim.spare import NOTHING, Spare, room
from dsgd.optim.torch_optim import TorchOptimizer

if TYPE_CHECKING:
    from torch import Tensor

Decay = Literal["all", "weights"]


class Decaying(Protocol):
    """An optimizer with weight decay."""

    @property
    def weight_decay(self) -> float: ...
    @property
    def decay(self) -> Decay: ...


def decay_mask(p: Params, optimizer: Decaying) -> tuple[Tensor, ...]:
    """Return the mask (1, d) of the parameters that decay, or nothing if there is no difference between them."""
    if optimizer.decay == "all" or not optimizer.weight_decay:
        return ()
    return (shared_mask(p.layout, p.layout.weight_names, p.matrix.device)[None],)


def decaying(w: Tensor, decays: Tensor | None = None) -> Tensor:
    """Return the parameters with 0 in place of those that do not decay."""
    return w if decays is None else w.where(decays, 0.0)


class Adam(Decaying, Protocol):
    """The parameters that AdamW and LAMB share."""

    @property
    def beta1(self) -> float: ...
    @property
    def beta2(self) -> float: ...
    @property
    def eps(self) -> float: ...


def moments_at_zero(p: Params) -> Memory:
    zeros = p.matrix.new_zeros(p.matrix.shape)
    return {"first": zeros, "second": zeros.clone(), "count": p.matrix.new_zeros(p.rows, 1)}


def adam_direction(adam: Adam, grads: Params, memory: Memory, p: Params, spare: Spare) -> tuple[Params, Memory]:
    """Return the bias-corrected m / (sqrt(v) + eps) + weight_decay w, and the new moments."""
    import torch

    def block(g: Tensor, w: Tensor, m: Tensor, v: Tensor, *others: Tensor) -> None:
        new_m, new_v, out, bias_m, bias_v, *decays = others
        torch.lerp(m, g, 1 - adam.beta1, out=new_m)
        torch.mul(v, adam.beta2, out=new_v).addcmul_(g, g, value=1 - adam.beta2)
        torch.div(new_v, bias_v, out=out).sqrt_().add_(adam.eps).mul_(bias_m)  # `out` may be g, which is read no more
        torch.div(new_m, out, out=out)
        if adam.weight_decay:
            out.add_(decaying(w, *decays), alpha=adam.weight_decay)

    old, count = (memory["first"], memory["second"]), memory["count"] + 1
    first, second, out = room(old[0], spare.memory), room(old[1], spare.memory), room(grads.matrix, spare.grads)
    biases = 1 - adam.beta1**count, 1 - adam.beta2**count
    over_blocks(block, grads.matrix, p.matrix, *old, first, second, out, *biases, *decay_mask(p, adam))
    return p.like(out), {"first": first, "second": second, "count": count}


def adam_direction_with(adam: Adam, grads: Params, memory: Memory, p: Params, put: Replace) -> tuple[Params, Memory]:
    """Do the same in two passes over memory, between which `put` may replace the new moments."""
    g, count = grads.matrix, memory["count"] + 1
    first = {"first": memory["first"].lerp(g, 1 - adam.beta1)}
    second = {"second": (memory["second"] * adam.beta2).addcmul_(g, g, value=1 - adam.beta2)}
    memory = {**first, **second, **put(first, second), "count": count}
    del first, second  # those that were replaced make room for the direction
    divisor = (memory["second"] / (1 - adam.beta2**count)).sqrt_().add_(adam.eps).mul_(1 - adam.beta1**count)
    direction = memory["first"] / divisor
    if adam.weight_decay:
        direction.add_(decaying(p.matrix, *decay_mask(p, adam)), alpha=adam.weight_decay)
    return p.like(direction), memory


def trusted(direction: Params, p: Params) -> Params:
    """Scale each tensor of the direction, in place, to the norm of its parameters: LAMB's trust ratio."""

    def rows(own: Tensor, w: Tensor) -> None:
        weights, steps = norms_by_leaf(p.like(w)), norms_by_leaf(p.like(own))
        scale_leaves(p.like(own), (weights / steps).where((weights > 0) & (steps > 0), 1.0))

    over_rows(rows, direction.matrix, p.matrix)
    return direction


class Optimizer(Protocol):
    """An optimizer. `update` returns the change of the parameters, a direction times -lr, and the new memory.

    It changes none of its arguments. `OptimizerTraits` lists what an optimizer may declare besides.
    """

    def init(self, p: Params) -> Memory: ...
    def update(self, grads: Params, memory: Memory, p: Params, lr: float) -> tuple[Params, Memory]: ...


@dataclass(frozen=True)
class OptimizerTraits:
    """The optional attributes of an optimizer, with their defaults.

    Args:
        linear: The update is linear in gradients, memory and parameters, as that of SGD. Some algorithms need that.
        decay: The parameters that weight decay acts on.
        momentum: The factor of its momentum; None if it has no such parameter.
        divisor: If the optimizer scales each parameter's step, as AdamW does, `divisor(memory)` returns what the last
            direction was divided by, (rows, d), for `Snapshot.scales`.
        update_with: A method like `update`, whose fifth argument is a function `replace(first, second)`. The optimizer
            calls this function with two dicts of its new moments, and then uses the values that it returns. The setting
            `optimizer_state` needs this method. A subclass with another `update` does not inherit it.
        lr_by_row: It also works if `lr` is a vector with one number per replica. Runs that differ in their
            learning rates may then train together. A subclass of one of dsgd's optimizers does not inherit it.
        default_lr: The learning rate of a run that gives none.

    Internal:
        in_place: Its `update` has a fifth argument, `spare`. It may overwrite the gradients if `spare.grads` is True,
            and the tensors of `memory` if `spare.memory` is True. Each tensor that `init` returns must have its own
            storage. A subclass with another `init` or `update` does not inherit `in_place`.
    """

    linear: bool = False
    decay: Decay = "all"
    momentum: float | None = None
    divisor: Callable[[Memory], Tensor] | None = None
    in_place: bool = False
    update_with: Callable[[Params, Memory, Params, float, Replace], tuple[Scaled, Memory]] | None = None
    lr_by_row: bool = False
    default_lr: float = 0.1


@dataclass(frozen=True)
class Sgd:
    """SGD with momentum and weight decay as in Sutskever et al. 2013: v = momentum v + g, w = w - lr v.

    - `momentum`: the factor of the heavy-ball momentum v
    - `nesterov`: use Nesterov momentum, which steps along g + momentum v; it needs a `momentum` above 0
    - `weight_decay`: the factor of w that is added to the gradient
    - `decay`: apply weight decay to "all" parameters, or to "weights" alone: not to biases and norms, the tensors with
      one axis
    """

    momentum: float = 0.0
    nesterov: bool = False
    weight_decay: float = 0.0
    decay: Decay = "all"

    linear = True  # in gradients, memory and parameters
    in_place = lr_by_row = True

    def __post_init__(self) -> None:
        check_below_one(momentum=self.momentum)
        _check_decay(self)
        if self.nesterov and self.momentum == 0:
            raise bad_value("nesterov", self.nesterov, "a momentum above 0 with it")

    def init(self, p: Params) -> Memory:
        return {"momentum": new_matrix(p.rows, p.matrix).zero_()} if self.momentum else {}

    def update(
        self, grads: Params, memory: Memory, p: Params, lr: float, spare: Spare = NOTHING
    ) -> tuple[Scaled, Memory]:
        if not self.momentum and not self.weight_decay:
            return Scaled(grads, -lr), memory
        import torch

        # The direction of heavy-ball momentum is the momentum itself.
        out = room(grads.matrix, spare.grads) if self.nesterov or self.weight_decay else grads.matrix
        old = memory["momentum"] if self.momentum else out
        new = room(old, spare.memory) if self.momentum else out

        def block(g: Tensor, w: Tensor, v: Tensor, new: Tensor, out: Tensor, *decays: Tensor) -> None:
            if self.weight_decay:
                g = torch.add(g, decaying(w, *decays), alpha=self.weight_decay, out=out)
            if self.momentum:
                torch.add(g, v, alpha=self.momentum, out=new)
            if self.nesterov:
                torch.add(g, new, alpha=self.momentum, out=out)

        over_blocks(block, grads.matrix, p.matrix, old, new, out, *decay_mask(p, self))
        direction = new if self.momentum and not self.nesterov else out
        return Scaled(p.like(direction), -lr), {"momentum": new} if self.momentum else memory

    def update_with(self, grads: Params, memory: Memory, p: Params, lr: float, put: Replace) -> tuple[Scaled, Memory]:
        if not self.momentum:
            return self.update(grads, memory, p, lr)
        g = grads.matrix.add(decaying(p.matrix, *decay_mask(p, self)), alpha=self.weight_decay)
        own = {"momentum": g.add(memory["momentum"], alpha=self.momentum)}
        v = put(own, {}).get("momentum", own["momentum"])
        return Scaled(p.like(g.add_(v, alpha=self.momentum) if self.nesterov else v), -lr), {"momentum": v}


@dataclass(frozen=True)
class ProjectedSgd:
    """SGD that projects each of `leaves`, by default every tensor, onto a ball of the given `radius` after a step.

    This limits a replica's parameters after its own step. Gossip may move them out of the ball again.

    - `radius`: the largest norm of each projected tensor
    - `leaves`: the names of the tensors to project; by default all
    """

    radius: float = 10.0
    leaves: tuple[str, ...] = ()

    in_place = True

    def __post_init__(self) -> None:
        if not 0 < self.radius < float("inf"):
            raise bad_value("radius", self.radius, "a number greater than 0 and finite")

    def init(self, p: Params) -> Memory:
        if unknown := [name for name in self.leaves if name not in p.layout.spans]:
            raise bad_value("leaves", unknown[0], f"some of {', '.join(p)}")
        return {}

    def update(
        self, grads: Params, memory: Memory, p: Params, lr: float, spare: Spare = NOTHING
    ) -> tuple[Scaled, Memory]:
        import torch

        def rows(g: Tensor, w: Tensor, out: Tensor) -> None:
            stepped = p.like(torch.add(w, g, alpha=-lr, out=out))
            for name in p:
                if name in (self.leaves or p.layout.spans):
                    leaf = stepped[name].view(len(out), -1)
                    leaf.mul_((self.radius / leaf.norm(dim=1, keepdim=True)).clamp_(max=1))
            out.sub_(w)

        change = room(grads.matrix, spare.grads)
        over_rows(rows, grads.matrix, p.matrix, change)
        return Scaled(p.like(change), 1.0), memory


@dataclass(frozen=True)
class AdamW:
    """Adam with decoupled weight decay: Loshchilov & Hutter 2019, arXiv 1711.05101, algorithm 2.

    - `beta1`: the decay of the gradients' moving average, the first moment
    - `beta2`: the decay of the squared gradients' moving average, the second moment
    - `eps`: the number that is added to the root of the second moment before dividing by it
    - `weight_decay`: the factor of w that is added to the direction, not to the gradient
    - `decay`: apply weight decay to "all" parameters, or to "weights" alone: not to tensors with one axis
    """

    beta1: float = 0.9
    beta2: float = 0.999
    eps: float = 1e-8
    weight_decay: float = 0.01
    decay: Decay = "all"

    in_place = lr_by_row = True
    default_lr = 0.001

    def __post_init__(self) -> None:
        check_below_one(beta1=self.beta1, beta2=self.beta2)
        check_least(self, eps=0)
        _check_decay(self)

    def init(self, p: Params) -> Memory:
        return moments_at_zero(p)

    def update(
        self, grads: Params, memory: Memory, p: Params, lr: float, spare: Spare = NOTHING
    ) -> tuple[Scaled, Memory]:
        direction, memory = adam_direction(self, grads, memory, p, spare)
        return Scaled(direction, -lr), memory

    def update_with(self, grads: Params, memory: Memory, p: Params, lr: float, put: Replace) -> tuple[Scaled, Memory]:
        direction, memory = adam_direction_with(self, grads, memory, p, put)
        return Scaled(direction, -lr), memory

    def divisor(self, memory: Memory) -> Tensor:
        """Return what the last step's direction was divided by (rows, d)."""
        return (memory["second"] / (1 - self.beta2 ** memory["count"])).sqrt() + self.eps


@dataclass(frozen=True)
class Lamb:
    """LAMB: You et al. 2020, arXiv 1904.00962: Adam's direction, scaled in each tensor to its norm.

    - `beta1`: the decay of the gradients' moving average, the first moment
    - `beta2`: the decay of the squared gradients' moving average, the second moment
    - `eps`: the number that is added to the root of the second moment before dividing by it
    - `weight_decay`: the factor of w that is added to the direction, not to the gradient
    - `decay`: apply weight decay to "all" parameters, or to "weights" alone: not to tensors with one axis
    """

    beta1: float = 0.9
    beta2: float = 0.999
    eps: float = 1e-6
    weight_decay: float = 0.0
    decay: Decay = "all"

    in_place = lr_by_row = True
    default_lr = 0.001

    def __post_init__(self) -> None:
        check_below_one(beta1=self.beta1, beta2=self.beta2)
        check_least(self, eps=0)
        _check_decay(self)

    def init(self, p: Params) -> Memory:
        return moments_at_zero(p)

    def update(
        self, grads: Params, memory: Memory, p: Params, lr: float, spare: Spare = NOTHING
    ) -> tuple[Scaled, Memory]:
        direction, memory = adam_direction(self, grads, memory, p, spare)
        return Scaled(trusted(direction, p), -lr), memory

    def update_with(self, grads: Params, memory: Memory, p: Params, lr: float, put: Replace) -> tuple[Scaled, Memory]:
        direction, memory = adam_direction_with(self, grads, memory, p, put)
        return Scaled(trusted(direction, p), -lr), memory


@dataclass(frozen=True)
class Grouped:
    """Parameter groups: some parameters get a separate optimizer or learning rate.

    - `parameters`: their names, in which * stands for any text, such as fc.*
    - `optimizer`: their optimizer
    - `lr_factor`: their learning rate as a multiple of the run's
    - `rest`: the optimizer of all others, which may be grouped again
    """

    parameters: tuple[str, ...] = ("*",)
    optimizer: Optimizer = field(default_factory=Sgd)
    lr_factor: float = 1.0
    rest: Optimizer = field(default_factory=Sgd)

    in_place = True

    def __post_init__(self) -> None:
        check_least(self, lr_factor=0)
        if isinstance(self.parameters, str) or not self.parameters:
            raise bad_value("parameters", self.parameters, "a list of names, such as [fc.*]")

    def init(self, p: Params) -> Memory:
        for pattern in self.parameters:
            if not any(fnmatchcase(name, pattern) for name in p):
                raise bad_value("parameters", pattern, f"a pattern for some of {', '.join(p)}")
        return {
            prefix + key: tensor
            for prefix, optimizer, _, names in self._groups(p.layout)
            for key, tensor in optimizer.init(_start_of(optimizer, names, p)).items()
        }

    def update(
        self, grads: Params, memory: Memory, p: Params, lr: float, spare: Spare = NOTHING
    ) -> tuple[Scaled, Memory]:
        return self._by_group(grads, memory, p, lr, spare)

    def update_with(self, grads: Params, memory: Memory, p: Params, lr: float, put: Replace) -> tuple[Scaled, Memory]:
        return self._by_group(grads, memory, p, lr, NOTHING, put)

    def contains(self, name: str) -> bool:
        """Return True if the parameter of this name is in the group, and not among the rest."""
        return any(fnmatchcase(name, pattern) for pattern in self.parameters)

    def _by_group(
        self, grads: Params, memory: Memory, p: Params, lr: float, spare: Spare, put: Replace | None = None
    ) -> tuple[Scaled, Memory]:
        change, kept = p.like(room(grads.matrix, spare.grads)), dict[str, "Tensor"]()
        for prefix, own, factor, names in self._innermost(p.layout):
            optimizer = Replacing(own, put, prefix) if put else own
            before = {key.removeprefix(prefix): tensor for key, tensor in memory.items() if key.startswith(prefix)}
            by_spans = type(optimizer) in BY_TENSOR and not is_one_block(p.matrix)
            step = update_by_spans if by_spans else update_by_copies
            after = step(optimizer, names, grads, before, p, lr * factor, spare, change)
            kept |= {prefix + key: tensor for key, tensor in after.items()}
        return Scaled(change, 1.0), kept

    def _innermost(self, layout: Layout) -> Iterator[tuple[str, Optimizer, float, list[str]]]:
        """Yield the groups, with those that are grouped again replaced by theirs."""
        for prefix, optimizer, factor, names in self._groups(layout):
            if type(optimizer) is Grouped:
                for inner, own, more, some in optimizer._innermost(layout_of(names, layout)):
                    yield prefix + inner, own, factor * more, some
            else:
                yield prefix, optimizer, factor, names

    def _groups(self, layout: Layout) -> list[tuple[str, Optimizer, float, list[str]]]:
        """Return the prefix of each group's memory, its optimizer, the factor of its rate, and its parameters."""
        chosen = [name for name in layout.names if self.contains(name)]
        others = [name for name in layout.names if name not in chosen]
        groups = [("group.", self.optimizer, self.lr_factor, chosen), ("rest.", self.rest, 1.0, others)]
        return groups if others else groups[:1]


BY_TENSOR = (Sgd, ProjectedSgd, AdamW, Lamb)  # each tensor's update needs no other tensor


def _start_of(optimizer: Optimizer, names: list[str], p: Params) -> Params:
    """Return a group's parameters for `init`. If only their shape is read, other columns stand in without a copy."""
    if not _starts_by_shape(optimizer):
        return stack({name: p[name] for name in names})
    layout = layout_of(names, p.layout)
    return Params(p.matrix[:, : layout.d], layout)


def _starts_by_shape(optimizer: Optimizer) -> bool:
    if type(optimizer) is Grouped:
        return _starts_by_shape(optimizer.optimizer) and _starts_by_shape(optimizer.rest)
    return type(optimizer) in (*BY_TENSOR, TorchOptimizer)


def _check_decay(optimizer: Sgd | AdamW | Lamb) -> None:
    check_least(optimizer, weight_decay=0)
    if optimizer.decay not in ("all", "weights"):
        raise bad_value("decay", optimizer.decay, "one of all, weights")


OPTIMIZERS: dict[str, type[Optimizer]] = {
    "sgd": Sgd,
    "projected_sgd": ProjectedSgd,
    "adamw": AdamW,
    "lamb": Lamb,
    "grouped": Grouped,
    "torch": TorchOptimizer,
}
