"""Minimize a convex loss of a linear model to rounding, by Newton's method with conjugate gradients.

Source: Nocedal & Wright 2006, Numerical Optimization, algorithm 7.1. The preconditioner is the Hessian of one output's
weights. With one output or a squared error it is exact, and a Newton step is one linear solve.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor

MOST_STEPS, MOST_PRODUCTS = 200, 1000
MOST_FACTORED = 4096  # inputs; with more, the preconditioner is the Hessian's diagonal
COLLINEAR = 1e-13  # an eigenvalue of the inputs' correlations, relative to the largest, that counts as 0
# Decreases of the loss, relative to its value at 0: one that values cannot confirm, and one that ends the search
UNRESOLVED, NEGLIGIBLE = 1e-10, 1e-12
DECAY = "weight decay, as in optimizer.weight_decay=0.001"


@dataclass(frozen=True, eq=False)
class LinearLoss:
    """The function f(w) = sum_j shares_j loss_j(w x_j) + sum(decay w^2) / 2 of weights w (outputs, inputs), in float64.

    Args:
        x: The inputs (N, inputs).
        shares: The positive weight of each example (N,).
        decay: The weight decay of each input's weights (inputs,).
        losses: The function from outputs (N, outputs) to the examples' losses (N,).
        outputs: The number of outputs.
        quadratic: True if the loss is known to be a multiple of the squared error.
    """

    x: Tensor
    shares: Tensor
    decay: Tensor
    losses: Callable[[Tensor], Tensor]
    outputs: int
    quadratic: bool

    def __call__(self, w: Tensor) -> float:
        return float(self.shares @ self.losses(self.x @ w.T) + (self.decay * w.square()).sum() / 2)


class Expansion:
    """The value, gradient and Hessian of f at the weights w. `damping` is added to each loss's second derivatives."""

    def __init__(self, f: LinearLoss, w: Tensor, damping: float = 0.0) -> None:
        import torch

        self.f, self.w, self.damping = f, w, damping
        with torch.enable_grad():
            self._outputs = (f.x @ w.T).requires_grad_()
            total = f.shares @ f.losses(self._outputs)
            (self._slopes,) = torch.autograd.grad(total, self._outputs, create_graph=True)
        self.value = float(total.detach() + (f.decay * w.square()).sum() / 2)
        self.gradient = self._slopes.detach().T @ f.x + f.decay * w

    def by_outputs(self, change: Tensor) -> Tensor:
        """Multiply a change of the outputs (N, outputs) by the second derivatives of the weighted losses."""
        import torch

        product = self.damping * self.f.shares[:, None] * change
        if self._slopes.requires_grad:  # else the loss is piecewise linear
            (own,) = torch.autograd.grad(self._slopes, self._outputs, change, retain_graph=True, materialize_grads=True)
            product += own
        return product

    def times(self, change: Tensor) -> Tensor:
        """Multiply a change of the weights by the Hessian."""
        if self.f.quadratic and self.block is not None:
            return change @ self.block
        return self.by_outputs(self.f.x @ change.T).T @ self.f.x + self.f.decay * change

    @cached_property
    def curvatures(self) -> Tensor:
        """Return each example's second derivative (N,), averaged over the outputs. Refuse a negative one."""
        total = self._outputs.new_zeros(len(self._outputs))
        for output in range(self.f.outputs):
            change = self._outputs.new_zeros(self._outputs.shape)
            change[:, output] = 1
            total += self.by_outputs(change)[:, output]
        if total.min() < -UNRESOLVED * total.abs().max():
            raise KnobError("metrics", "got optimum with a loss that is not convex; expected a convex loss")
        # A preconditioner must be definite, also where a loss such as Huber's is linear.
        return (total / self.f.outputs).maximum(NEGLIGIBLE * self.f.shares)

    @cached_property
    def block(self) -> Tensor | None:
        """Return the Hessian (inputs, inputs) of one output's weights with these curvatures; None if it is large."""
        x = self.f.x
        return (x.T * self.curvatures) @ x + self.f.decay.diag() if x.shape[1] <= MOST_FACTORED else None

    def preconditioner(self) -> Callable[[Tensor], Tensor]:
        """Return an approximate product with the Hessian's inverse."""
        import torch

        if self.block is None:
            diagonal = self.curvatures @ self.f.x.square() + self.f.decay
            return lambda residual: residual / diagonal.where(diagonal > 0, 1.0)
        diagonal = self.block.diagonal()
        jitter = (COLLINEAR * len(diagonal) * diagonal).where(diagonal > 0, 1.0)  # for dependent inputs
        factor = torch.linalg.cholesky(self.block + jitter.diag())
        return lambda residual: torch.cholesky_solve(residual.T, factor).T


class FlatDirections:
    """The changes of the weights that leave f the same everywhere. Only weights without decay have any.

    They come from linearly dependent inputs, and from a softmax, which ignores a shift of all its logits.
    """

    def __init__(self, at: Expansion) -> None:
        import torch

        f = at.f
        self.undecayed = (f.decay == 0).nonzero().flatten()
        if len(self.undecayed) > MOST_FACTORED:
            got = f"optimum for {len(self.undecayed):,} inputs without decay"
            raise KnobError("metrics", f"got {got}; expected at most {MOST_FACTORED:,}, or {DECAY}")
        self.shifts, self.dependencies = False, f.x.new_zeros(len(self.undecayed), 0)
        if not len(self.undecayed):
            return
        shifted = at.by_outputs(f.x.new_ones(len(f.x), f.outputs))
        self.shifts = f.outputs > 1 and bool(shifted.abs().max() < UNRESOLVED * at.curvatures.max())

        x = f.x[:, self.undecayed] if f.decay.any() else f.x
        products = x.T @ x
        lengths = products.diagonal().sqrt()
        lengths = lengths.where(lengths > 0, 1.0)
        values, vectors = torch.linalg.eigh(products / lengths.outer(lengths))
        self.dependencies = torch.linalg.qr(vectors[:, values <= COLLINEAR * values.max()] / lengths[:, None]).Q

    def removed_from(self, change: Tensor) -> Tensor:
        """Return the part of a change of the weights that is orthogonal to all flat directions."""
        if not self.shifts and not self.dependencies.shape[1]:
            return change
        part = change[:, self.undecayed]
        part = part - part @ self.dependencies @ self.dependencies.T
        if self.shifts:
            part = part - part.mean(dim=0)
        return change.index_copy(1, self.undecayed, part)


def minimize(f: LinearLoss) -> tuple[Expansion, FlatDirections]:
    """Return the expansion at the shortest minimizer of f, and the directions in which other minimizers lie.

    Raises:
        KnobError: f has no minimum, is not convex, or is not smooth enough for Newton's method.
    """
    at = Expansion(f, f.x.new_zeros(f.outputs, f.x.shape[1]))
    flat = FlatDirections(at)
    size = abs(at.value)
    previous = math.inf
    for _ in range(MOST_STEPS):
        step = _newton_step(at, flat)
        decrease = -float((at.gradient * step).sum())
        if decrease <= NEGLIGIBLE * size and not at.damping:
            if len(flat.undecayed) and not f.quadratic:
                _check_bounded(at, step, size)
            if not 0 < decrease < previous / 2:  # only rounding errors are left
                return at, flat
        length = _step_length(at, step, decrease, NEGLIGIBLE * size)
        # Where a loss such as Huber's is linear, steps are far too long. Damp them as Levenberg and Marquardt do.
        damping = max(at.damping, NEGLIGIBLE) / length if length < 0.1 else at.damping / 4
        if decrease <= NEGLIGIBLE * size:
            damping = 0.0
        before = at
        at, previous = Expansion(f, at.w + length * step, damping), decrease
        if f.quadratic and damping == before.damping:  # the Hessian is the same everywhere
            at.block = before.block
    raise KnobError("metrics", "got optimum with a loss on which Newton's method fails; expected a smooth convex loss")


def _check_bounded(at: Expansion, step: Tensor, size: float) -> None:
    """Raise KnobError if f has stopped falling, and the weights may still grow without limit."""
    f = at.f
    # Near a minimum the steps vanish. On separable classes each still adds about 1 to some logit.
    if (f.x @ step.T).abs().max() > max(0.25, 1e-6 * float((f.x @ at.w.T).abs().max())):
        cause = "has no minimum, because a hyperplane separates a class or some of its examples"
    elif abs(at.value) < NEGLIGIBLE * size and (at.curvatures <= NEGLIGIBLE * f.shares).any():
        cause = "is 0 on a whole region, as a squared hinge is on separable classes"
    else:
        return
    raise KnobError("metrics", f"got optimum with a loss that {cause}; expected {DECAY}")


def _newton_step(at: Expansion, flat: FlatDirections) -> Tensor:
    """Solve H step = -gradient to a hundredth, by preconditioned conjugate gradients."""
    inverse = at.preconditioner()

    def preconditioned(residual: Tensor) -> Tensor:
        return flat.removed_from(inverse(flat.removed_from(residual)))

    step, residual = at.w.new_zeros(at.w.shape), -at.gradient
    direction = preconditioned(residual)
    error = initial = float((residual * direction).sum())
    for count in range(MOST_PRODUCTS):
        product = at.times(direction)
        curvature = float((direction * product).sum())
        if not curvature > 0:
            return step if count else direction
        step = step + error / curvature * direction
        residual = residual - error / curvature * product
        descent = preconditioned(residual)
        previous, error = error, float((residual * descent).sum())
        if error <= 1e-4 * initial:
            break
        direction = descent + error / previous * direction
    return step


def _step_length(at: Expansion, step: Tensor, decrease: float, rounding: float) -> float:
    """Halve the length until f falls by a tenth of what its slope promises (Armijo's rule), or the step vanishes."""
    value, length = at.value + rounding, 1.0
    while length > 1e-20 and not at.f(at.w + length * step) < value - 0.1 * length * decrease:
        length /= 2
    return length
