"""Differences between the gradients of one loss around the averaged model and at it, and their rounding error."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from dsgd.metrics.numerics.explained_share import Rounding
from dsgd.metrics.numerics.gaussian_rules import Rule
from dsgd.metrics.numerics.spread import Spread
from dsgd.metrics.numerics.training_loss import TrainingLoss

if TYPE_CHECKING:
    from torch import Tensor

GRADIENTS_OF_ROUNDING = 4
IRRATIONAL = (math.sqrt(5) - 1) / 2  # a multiple by it rounds independently, unlike one by 2 or by -1
STEP_IN_ROUNDINGS = 32
STEP_IN_FLOAT32 = 4  # used for non-smooth losses only, where a longer step switches far more ReLUs than rounding does
LONGEST_STEP = 1 / 8  # of a deviation, so that the true second difference stays near 1 % of G_D - g or below


@dataclass(frozen=True)
class Differences:
    """Means of grad L(point) - g, where g is the gradient at the averaged model w. All are float64, of shape (d,)."""

    loss: TrainingLoss
    spread: Spread

    @cached_property
    def at_centre(self) -> tuple[Tensor, Tensor]:
        """Return L(w) and g."""
        (value,), (g,) = self.loss.at(self.spread.centre[None])
        return value, g

    def over_replicas(self, divisor: int = 1) -> Tensor:
        """Return the mean over the points w + delta_j / divisor."""
        matrix, centre, (_, g) = self.spread.matrix, self.spread.centre, self.at_centre
        total = g.new_zeros(len(g))
        for rows in matrix.split(self.loss.block):
            # Rounded to float32, shrunk deviations would not sum to 0, which adds a term of first order.
            points = rows if divisor == 1 else centre.lerp(rows.double(), 1 / divisor)
            total += self.loss.at(points)[1].sub_(g).sum(dim=0)
        return total / len(matrix)

    def over_gaussian(self, rule: Rule, divisor: int = 1) -> tuple[Tensor, float]:
        """Return the rule's mean over N(w, Xi / divisor^2), and the same mean of L(point) - L(w)."""
        (coefficients, weights), (value, g), block = rule, self.at_centre, self.loss.block
        total, rise = g.new_zeros(len(g)), 0.0
        for some, factors in zip(coefficients.split(block), weights.to(g).split(block), strict=True):
            losses, gradients = self.loss.at(self.spread.points(some / divisor))
            total.addmv_(gradients.sub_(g).T, factors)
            rise += float(factors @ (losses - value))
        return total, rise

    def measure_rounding(self) -> Rounding:
        """Measure the rounding error of one gradient. The dtype does not tell it, since a module may cast."""
        import torch

        loss, centre, (_, g) = self.loss, self.spread.centre, self.at_centre
        deviation = max((row - centre for row in self.spread.matrix), key=lambda one: float(one.norm()))

        def change(step: float) -> Tensor:
            return loss.at(centre.add(deviation, alpha=step)[None])[1][0] - g

        # A multiple of the loss has the same forward pass, so no ReLU switches. Its backward pass runs through the same
        # casts, but rounds differently.
        backward = float((loss.at(centre[None], IRRATIONAL)[1][0] / IRRATIONAL - g).norm()) / math.sqrt(2)

        # The forward pass rounds differently only at another point. Step just far enough for that, so that curvature
        # and kinks add next to nothing: what a second difference then leaves is rounding.
        first_order = float(change(1.0).norm())
        eps = torch.finfo(torch.float32 if loss.network.narrows else loss.dtype).eps
        of_points = eps * float(centre.norm() / deviation.norm())
        roundings = STEP_IN_ROUNDINGS if loss.dtype == torch.float64 else STEP_IN_FLOAT32
        step = min(LONGEST_STEP, roundings * max(of_points, backward / first_order if first_order else 0.0))
        second = IRRATIONAL * change(step) + change(-IRRATIONAL * step)
        both = float(second.norm()) / math.hypot(IRRATIONAL, 1, 1 + IRRATIONAL)
        # With few parameters both samples can be 0 by chance.
        least = (eps * float(g.norm()) + of_points * first_order) / 8
        return Rounding(max(backward, both, least), first_order)
