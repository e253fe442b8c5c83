"""Optimizers: SGD with momentum, projected SGD, AdamW and LAMB turn a gradient into an update of the parameters."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Literal, Protocol

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Layout, Params, Scaled, leaf_norms, leaves_of, stack
from dsgd.ensemble.state import Memory
from dsgd.errors import bad_value, check_below_one, check_least
from dsgd.training.recipe.torch_optim import TorchOptimizer

if TYPE_CHECKING:
    from torch import Tensor

Decay = Literal["all", "weights"]


class Optimizer(Protocol):
    """An optimizer. `update` returns the change of the parameters, a direction times -lr, and the new memory.

    `OptimizerTraits` lists what an optimizer may declare besides.
    """

    def init(self, p: Params) -> Memory: ...
    def update(self, grads: Params, memory: Memory, p: Params, lr: float) -> tuple[Scaled, Memory]: ...


@dataclass(frozen=True)
class OptimizerTraits:
    """The optional attributes of an optimizer, with their defaults.

    Args:
        linear: The update is linear in gradients, memory and parameters, as that of SGD. Some algorithms need that, and
            it allows a step in one pass.
        decay: The parameters that weight decay acts on. A step in one pass needs "all".
        momentum: The factor of its momentum; None if it has no such parameter.
        divisor: A method `(memory)` of one that scales each parameter's step. It returns what the last direction was
            divided by, (rows, d), for `Snapshot.scales`.
    """

    linear: bool = False
    decay: Decay = "all"
    momentum: float | None = None
    divisor: Callable[[Memory], Tensor] | None = None


@dataclass(frozen=True)
class Sgd:
    """SGD with momentum and weight decay as in Sutskever et al. 2013: v = momentum v + g, w = w - lr v.

    `weight_decay` adds weight_decay * w to the gradient; `nesterov` steps along g + momentum v. `decay` is
    applied to all parameters, or to "weights" alone: not to biases and norms, the tensors with one axis.
    """

    momentum: float = 0.0
    nesterov: bool = False
    weight_decay: float = 0.0
    decay: Decay = "all"

    linear = True  # in gradients, memory and parameters

    def __post_init__(self) -> None:
        check_below_one(momentum=self.momentum)
        _check_decay(self)
        if self.nesterov and self.momentum == 0:
            raise bad_value("nesterov", self.nesterov, "a momentum above 0 with it")

    def init(self, p: Params) -> Memory:
        return {"momentum": new_matrix(p.rows, p.matrix).zero_()} if self.momentum else {}

    def update(self, grads: Params, memory: Memory, p: Params, lr: float) -> tuple[Scaled, Memory]:
        g = grads + Scaled(_decaying(p, self.decay), self.weight_decay) if self.weight_decay else grads
        if not self.momentum:
            return Scaled(g, -lr), memory
        v = g + Scaled(p.like(memory["momentum"]), self.momentum)
        direction = g + Scaled(v, self.momentum) if self.nesterov else v
        return Scaled(direction, -lr), {"momentum": v.matrix}


@dataclass(frozen=True)
class ProjectedSgd:
    """SGD that projects each of `leaves`, by default every tensor, onto a ball of the given `radius` after a step.

    This limits a replica's parameters after its own step. Gossip may move them out of the ball again.
    """

    radius: float = 10.0
    leaves: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if not 0 < self.radius < float("inf"):
            raise bad_value("radius", self.radius, "a number greater than 0 and finite")

    def init(self, p: Params) -> Memory:
        if unknown := [name for name in self.leaves if name not in p.layout.spans]:
            raise bad_value("leaves", unknown[0], f"some of {', '.join(p)}")
        return {}

    def update(self, grads: Params, memory: Memory, p: Params, lr: float) -> tuple[Scaled, Memory]:
        stepped = p + Scaled(grads, -lr)
        for name in self.leaves or p:
            leaf = stepped[name].flatten(1)
            leaf.mul_((self.radius / leaf.norm(dim=1, keepdim=True)).clamp_(max=1))
        return Scaled(stepped - p, 1.0), memory


@dataclass(frozen=True)
class AdamW:
    """Adam with decoupled weight decay: Loshchilov & Hutter 2019, arXiv 1711.05101, algorithm 2."""

    beta1: float = 0.9
    beta2: float = 0.999
    eps: float = 1e-8
    weight_decay: float = 0.01
    decay: Decay = "all"

    def __post_init__(self) -> None:
        check_below_one(beta1=self.beta1, beta2=self.beta2)
        check_least(self, eps=0)
        _check_decay(self)

    def init(self, p: Params) -> Memory:
        return _moments_at_zero(p)

    def update(self, grads: Params, memory: Memory, p: Params, lr: float) -> tuple[Scaled, Memory]:
        ratio, memory = _adam_ratio(grads, memory, self.beta1, self.beta2, self.eps)
        return Scaled(p.like(ratio.add(_decaying(p, self.decay).matrix, alpha=self.weight_decay)), -lr), memory

    def divisor(self, memory: Memory) -> Tensor:
        """Return what the last step's direction was divided by (rows, d)."""
        return (memory["second"] / (1 - self.beta2 ** memory["count"])).sqrt() + self.eps


@dataclass(frozen=True)
class Lamb:
    """LAMB: You et al. 2020, arXiv 1904.00962, algorithm 2: Adam's direction, scaled in each tensor to its norm."""

    beta1: float = 0.9
    beta2: float = 0.999
    eps: float = 1e-6
    weight_decay: float = 0.0
    decay: Decay = "all"

    def __post_init__(self) -> None:
        check_below_one(beta1=self.beta1, beta2=self.beta2)
        check_least(self, eps=0)
        _check_decay(self)

    def init(self, p: Params) -> Memory:
        return _moments_at_zero(p)

    def update(self, grads: Params, memory: Memory, p: Params, lr: float) -> tuple[Scaled, Memory]:
        ratio, memory = _adam_ratio(grads, memory, self.beta1, self.beta2, self.eps)
        direction = p.like(ratio.add(_decaying(p, self.decay).matrix, alpha=self.weight_decay))
        weights, steps = leaf_norms(p), leaf_norms(direction)
        trust = (weights / steps).where((weights > 0) & (steps > 0), weights.new_ones(()))
        return Scaled(p.like(direction.matrix * trust), -lr), memory


@dataclass(frozen=True)
class Grouped:
    """Parameter groups: some parameters get an optimizer or a learning rate of their own.

    - `parameters`: their names, in which * stands for any text, such as fc.*
    - `optimizer`: their optimizer
    - `lr_factor`: their learning rate as a multiple of the run's
    - `rest`: the optimizer of all others, which may be grouped again
    """

    parameters: tuple[str, ...] = ("*",)
    optimizer: Optimizer = field(default_factory=Sgd)
    lr_factor: float = 1.0
    rest: Optimizer = field(default_factory=Sgd)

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
            for key, tensor in optimizer.init(stack({name: p[name] for name in names})).items()
        }

    def update(self, grads: Params, memory: Memory, p: Params, lr: float) -> tuple[Scaled, Memory]:
        change, kept = p.like(new_matrix(p.rows, p.matrix)), dict[str, "Tensor"]()
        for prefix, optimizer, factor, names in self._groups(p.layout):
            g, w = (stack({name: of[name] for name in names}) for of in (grads, p))
            before = {key.removeprefix(prefix): tensor for key, tensor in memory.items() if key.startswith(prefix)}
            own, after = optimizer.update(g, before, w, lr * factor)
            kept |= {prefix + key: tensor for key, tensor in after.items()}
            for name in names:
                change[name].copy_(own.params[name]).mul_(own.factor)
        return Scaled(change, 1.0), kept

    def _groups(self, layout: Layout) -> list[tuple[str, Optimizer, float, list[str]]]:
        """Return the prefix of each group's memory, its optimizer, the factor of its rate, and its parameters."""
        chosen = [name for name in layout.names if any(fnmatchcase(name, pattern) for pattern in self.parameters)]
        others = [name for name in layout.names if name not in chosen]
        groups = [("group.", self.optimizer, self.lr_factor, chosen), ("rest.", self.rest, 1.0, others)]
        return groups if others else groups[:1]


def _check_decay(optimizer: Sgd | AdamW | Lamb) -> None:
    check_least(optimizer, weight_decay=0)
    if optimizer.decay not in ("all", "weights"):
        raise bad_value("decay", optimizer.decay, "one of all, weights")


def _decaying(p: Params, decay: Decay) -> Params:
    """Return the parameters with 0 in place of those that do not decay."""
    if decay == "all":
        return p
    weights = [name for name, shape in zip(p.layout.names, p.layout.shapes, strict=True) if len(shape) > 1]
    return p.like(p.matrix.where(leaves_of(p, weights), 0.0))


def _moments_at_zero(p: Params) -> Memory:
    zeros = p.matrix.new_zeros(p.matrix.shape)
    return {"first": zeros, "second": zeros.clone(), "count": p.matrix.new_zeros(p.rows, 1)}


def _adam_ratio(grads: Params, memory: Memory, beta1: float, beta2: float, eps: float) -> tuple[Tensor, Memory]:
    """Return the bias-corrected m / (sqrt(v) + eps), shape (rows, d), and the new moments."""
    g = grads.matrix
    first = memory["first"].lerp(g, 1 - beta1)
    second = (memory["second"] * beta2).addcmul(g, g, value=1 - beta2)
    count = memory["count"] + 1
    ratio = (first / (1 - beta1**count)) / ((second / (1 - beta2**count)).sqrt() + eps)
    return ratio, {"first": first, "second": second, "count": count}


OPTIMIZERS: dict[str, type[Optimizer]] = {
    "sgd": Sgd,
    "projected_sgd": ProjectedSgd,
    "adamw": AdamW,
    "lamb": Lamb,
    "grouped": Grouped,
    "torch": TorchOptimizer,
}
