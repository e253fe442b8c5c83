"""Rules for G_A - g, the mean of grad L(w + e) - grad L(w) over e from N(0, Xi).

With r = n - 1 orthonormal directions e_i of N(0, Xi) and radii rho_i,

    G_A - g ~ sum_i (grad L(w + rho_i e_i) + grad L(w - rho_i e_i) - 2 g) / (2 rho_i^2).

For rho_i^2 = r this is the cubature of degree 3. For a random rotation and rho_i^2 ~ chi^2(r + 2) it is still exact up
to degree 3, and unbiased for every loss: the stochastic rule of Genz & Monahan 1998, here with a radius for each pair.

Few replicas take the cubature of degree 5 instead. The points of degree 3 would lie too much like the replicas
themselves: for n = 2 they are the replicas, and every fraction explained would be 1.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from dsgd.ensemble.perturbations import degree5
from dsgd.ensemble.rng import generator
from dsgd.metrics.numerics.spread import directions

if TYPE_CHECKING:
    from torch import Tensor

MOST_OF_DEGREE_5 = 4  # directions; up to here it has no negative weight, and at most 32 points
MOST_DRAWN = 32  # directions of one draw
LEAST_DRAWN = 6  # with fewer the draws are too skewed for an interval, so a draw then has several rotations

Rule = tuple["Tensor", "Tensor"]  # the coefficients (points, n) for `Spread.points`, and the weights (points,)


def cubature(n: int, seed: int, control: bool = False) -> Rule:
    """Return the cubature for n replicas, or the `control` rule that measures the cubature's error.

    The control rule has other axes. A rotation cannot show the error of the radius, which is the whole error for n = 2.
    So its squared radii are the Gauss nodes of chi^2(r + 2), which match more moments than the cubature's one radius.
    """
    import torch

    r = n - 1
    axes = directions(n, r, seed, "explained", "control" if control else "axes", 0, 0) / math.sqrt(n)
    if r > MOST_OF_DEGREE_5:
        square = r + 2 if control else r
        return torch.cat([axes, -axes]) * math.sqrt(square), axes.new_full((2 * r,), 1 / (2 * square))
    rule = degree5(r, axes)
    points, weights = rule.points[1:] @ axes, rule.weights[1:]  # the first point is w, which adds nothing to g
    if not control:
        return points, weights
    gap = math.sqrt(2 * (r + 4))
    inner, outer = (r + 4 - gap) / (r + 2), (r + 4 + gap) / (r + 2)  # relative to the rule's squared radius
    return (
        torch.cat([points * math.sqrt(inner), points * math.sqrt(outer)]),
        torch.cat([weights * (0.5 + 1 / gap) / inner, weights * (0.5 - 1 / gap) / outer]),
    )


def cubature_points(n: int, control: bool = False) -> int:
    """Return the number of points of `cubature`."""
    r = n - 1
    return 2 * r if r > MOST_OF_DEGREE_5 else (4 if control else 2) * r**2


def random_rule(n: int, seed: int, draw: int) -> Rule:
    """Return one draw of the unbiased rule."""
    import torch

    r, count = n - 1, pairs_of_a_draw(n)
    squares = torch.from_numpy(generator(seed, "explained", "radii", draw).chisquare(r + 2, count))
    rotations = [directions(n, min(r, count), seed, "explained", "axes", k, draw) for k in range(math.ceil(count / r))]
    coefficients = torch.cat(rotations) * (squares / n).sqrt()[:, None]
    return torch.cat([coefficients, -coefficients]), (r / count / (2 * squares)).repeat(2)


def pairs_of_a_draw(n: int) -> int:
    """Return the number of pairs of points in one draw for n replicas."""
    r = max(1, n - 1)
    return min(MOST_DRAWN, r * math.ceil(LEAST_DRAWN / r))
