"""Differences between the gradients of one loss around the averaged model and at it, and their rounding error."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.metrics.numerics.equivalence.explained_share import Rounding
from dsgd.metrics.numerics.equivalence.gaussian_rules import Rule
from dsgd.metrics.numerics.spread import Spread
from dsgd.metrics.numerics.training_loss import TrainingLoss
from dsgd.metrics.peers import collective_property

if TYPE_CHECKING:
    from torch import Tensor

GRADIENTS_OF_ROUNDING = 4
IRRATIONAL = (math.sqrt(5) - 1) / 2  # a multiple by it rounds independently, unlike one by 2 or by -1
STEP_IN_ROUNDINGS = 32
STEP_IN_FLOAT32 = 4  # used for non-smooth losses only, where a longer step switches far more ReLUs than rounding does
LONGEST_STEP = 1 / 8  # of a deviation, so that the true second difference stays near 1 % of G_D - g or below


@dataclass(frozen=True)
class Differences:
    """Means of grad L(point) - g, where g is the gradient at the averaged model w.

    Workers divide the points, since dividing the examples would change the batch statistics. Each keeps its column
    slice (width,) of a mean, in float64.
    """

    loss: TrainingLoss
    spread: Spread

    @collective_property
    def at_centre(self) -> tuple[Tensor, Tensor]:
        """Return L(w) and g (d,). Every worker computes them rather than wait for one, but only the first counts."""
        loss = self.loss.on(self.loss.sets, self.loss.first, share=self.spread.peers.rank == 0)
        (value,), (g,) = loss.at(self.spread.centre[None])
        return value, g

    def over_replicas(self, divisor: int = 1) -> Tensor:
        """Return the mean over the points w + delta_j / divisor."""
        centre, (_, g) = self.spread.centre, self.at_centre
        total = g.new_zeros(len(g))
        for _, rows in self.spread.own_rows(self.loss.block):
            points = rows if divisor == 1 else centre.lerp(rows.double(), 1 / divisor)
            total += self.loss.at(points)[1].sub_(g).sum(dim=0)
        return self._reduce(total) / self.spread.n

    def over_shards(self, loss_of: Callable[[int], TrainingLoss], sampled: bool) -> Tensor:
        """Return the mean over the replicas j, each with `loss_of(j)`. Unless `sampled`, their mean loss is L."""
        centre, (_, g) = self.spread.centre, self.at_centre
        total = g.new_zeros(len(g))
        for index, row in self.spread.own_rows(1):
            own = loss_of(index.start)
            total += own.at(row)[1][0].sub_(own.at(centre[None])[1][0] if sampled else g)
        return self._reduce(total) / self.spread.n

    def over_rule(self, rule: Rule, divisor: int = 1) -> tuple[Tensor, float]:
        """Return the weighted sum over a rule's points, and that of L(point) - L(w). `divisor` shrinks deviations."""
        (coefficients, weights), (value, g), loss = rule, self.at_centre, self.loss
        total, rise, weights = g.new_zeros(len(g)), g.new_zeros(()), weights.to(g)
        for some, points in self.spread.points(coefficients / divisor, loss.block, loss.dtype):
            losses, gradients = loss.at(points)
            total.addmv_(gradients.sub_(g).T, weights[some])
            rise += weights[some] @ (losses - value)
            del points, gradients  # they make room for the next ones
        return self._reduce(total), float(self.spread.peers.total(rise))

    def measure_rounding(self) -> Rounding:
        """Measure the rounding error of one gradient. The dtype does not tell it, since a module may cast."""
        import torch

        loss, peers, centre, (_, g) = self.loss, self.spread.peers, self.spread.centre, self.at_centre
        lengths = self.spread.lengths().cpu()

        def change(steps: list[float], weights: list[float]) -> float:
            """Return the length of a weighted sum of differences, at these multiples of the longest deviation."""
            coefficients = lengths.new_zeros(len(steps), len(lengths))
            coefficients[:, lengths.argmax()] = lengths.new_tensor(steps)
            return peers.norm(self.over_rule((coefficients, lengths.new_tensor(weights)))[0])

        # A multiple of the loss has the same forward pass, so no ReLU switches. Its backward pass runs through the same
        # casts, but rounds differently. One worker measures, so that all decide on the same numbers.
        norms = g.new_zeros(3)
        if peers.share(range(1)):
            error = loss.at(centre[None], IRRATIONAL)[1][0].div_(IRRATIONAL).sub_(g).norm() / math.sqrt(2)
            norms = torch.stack([error, centre.norm(), g.norm()])
        backward, centre_norm, g_norm = peers.total(norms).tolist()

        # The forward pass rounds differently only at another point. Step just far enough for that, so that curvature
        # and kinks add next to nothing: what a second difference then leaves is rounding.
        first_order = change([1.0], [1.0])
        eps = torch.finfo(torch.float32 if loss.network.narrows else loss.dtype).eps
        of_points = eps * float(centre_norm / lengths.max())
        roundings = STEP_IN_ROUNDINGS if loss.dtype == torch.float64 else STEP_IN_FLOAT32
        step = min(LONGEST_STEP, roundings * max(of_points, backward / first_order if first_order else 0.0))
        both = change([step, -IRRATIONAL * step], [IRRATIONAL, 1.0]) / math.hypot(IRRATIONAL, 1, 1 + IRRATIONAL)
        # With few parameters both samples can be 0 by chance.
        least = (eps * g_norm + of_points * first_order) / 8
        return Rounding(max(backward, both, least), first_order)

    def _reduce(self, vector: Tensor) -> Tensor:
        """Return this worker's column slice of the sum of all workers' vectors (d,)."""
        return self.spread.peers.column_slice(self.spread.peers.total(vector))
