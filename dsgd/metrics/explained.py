"""The share of the difference between D-SGD's mean gradient and SGD's that average-direction SAM explains.

Theorem 1 of Zhu et al. 2023 (arXiv 2306.02913), at the replicas' own spread; `gradient_comparison` defines g, G_D and
G_A. With r = n - 1 orthonormal directions e_i of N(0, Xi) and radii rho_i,

    G_A - g ~ sum_i (grad L(w + rho_i e_i) + grad L(w - rho_i e_i) - 2 g) / (2 rho_i^2).

For rho_i^2 = r this is the cubature of degree 3. For a random rotation and rho_i^2 ~ chi^2(r + 2) it is still exact up
to degree 3, and unbiased for every loss: the stochastic rule of Genz & Monahan 1998, here with a radius for each pair.

Few replicas take the cubature of degree 5 instead. The points of degree 3 would lie too much like the replicas
themselves: for n = 2 they are the replicas, and every share would be 1.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from dsgd.ensemble.perturbations import degree5
from dsgd.ensemble.rng import Key, generator
from dsgd.errors import check_least, check_most
from dsgd.metrics.consensus import equal_up_to_rounding, trace_xi
from dsgd.metrics.metric import Snapshot, Split, Values, check_every
from dsgd.metrics.numerics.explained_share import Terms, columns_of
from dsgd.metrics.numerics.spread import Spread, directions
from dsgd.metrics.numerics.training_loss import Tick, TrainingLoss, silent

if TYPE_CHECKING:
    from torch import Tensor

MOST_EXACT = 128  # directions of the cubature; with more replicas a smooth loss is sampled too
MOST_OF_DEGREE_5 = 4  # directions; up to here it has no negative weight, and at most 32 points
MOST_DRAWN = 32  # directions of one draw
LEAST_DRAWN = 6  # with fewer the draws are too skewed for an interval, so a draw then has several rotations
MOST_GROUPS = 8  # of draws, each with a vector of d numbers in memory
WHOLE_SHARDS = 8  # times `examples`: shards that have no more examples in all are taken whole
CLEARANCE = 100.0  # how far above its rounding error a difference of gradients must lie


@dataclass(frozen=True)
class Explained:
    """Share of the difference between D-SGD's mean gradient and SGD's that average-direction SAM explains.

    g is the gradient at the mean model w, G_D the mean of the replicas' gradients, and G_A the mean gradient over
    N(w, Xi). They are the gradients of training, with batch statistics and fixed dropout masks. Names start with
    `explained_`. There are no values while all replicas are equal up to rounding.

    `drift` = |G_D - g|, `residual` = |G_D - G_A|, `correction` = |G_A - g|, `share` = 1 - residual / drift, `ratio` =
    residual / correction, and `regulariser` = E L(w + e) - L(w). A sampled share has the 95 % interval `share_lo`,
    `share_hi`. `gradients` counts those taken, `kinks` names the operations with kinks, `statistics` says how batch
    normalisation and dropout were treated, and `own_shards` is 1 if the replicas' own data were used.

    - `examples`: the number of training examples in the loss
    - `draws`: the number of independent estimates where the loss has kinks, or the replicas' own data are sampled
    - `own_shards`: where replicas have data of their own, take each replica's gradient on its own examples
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `smooth`: True or False says if the loss is C^4. By default it is, if the model says so or one pass has no kinks.
    """

    examples: int = 256
    draws: int = 4
    own_shards: bool = True
    every: int | None = 0
    smooth: bool | None = None

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1, draws=3)
        check_most(self, draws=100_000)

    def __call__(self, snapshot: Snapshot) -> Values:
        return self.compare(snapshot)

    def compare(self, snapshot: Snapshot, tick: Tick = silent) -> Values:
        """Return the columns, and tell `tick` of the gradients as they are taken."""
        import torch

        if equal_up_to_rounding(snapshot.params.matrix):
            return {}
        taken: list[float] = []

        def counted(gradients: float) -> None:
            taken.append(gradients)
            tick(gradients)

        loss, smooth, kinks = self.loss_of(snapshot)
        terms = self._terms(loss := replace(loss, tick=counted), smooth)
        if loss.dtype != torch.float64 and not terms.drift_is_clear:
            terms = self._terms(loss := replace(loss, dtype=torch.float64), smooth)
        found = columns_of(terms) | {
            "gradients": float(round(sum(taken))),
            "kinks": ", ".join(kinks),
            "statistics": loss.statistics(),
            "own_shards": float(self._shards(snapshot) is not None),
        }
        return {f"explained_{name}": value for name, value in found.items()}

    def try_out(self, snapshot: Snapshot) -> Values:
        """Trace one pass, and take a gradient in float64."""
        import torch

        loss, _, _ = self.loss_of(snapshot)
        replace(loss, dtype=torch.float64).at(snapshot.params.matrix[:1])
        return {}

    def loss_of(self, snapshot: Snapshot) -> tuple[TrainingLoss, bool, list[str]]:
        """Return the loss that is differentiated, whether it counts as smooth, and its operations with kinks.

        If the replicas' own data are sampled, its sets are the first draw's.
        """
        import torch

        shards = self._shards(snapshot)
        if shards is None:
            sets = [snapshot.train.head(self.examples)]
        elif self._too_many(len(shard) for shard in shards):
            sets = [self._drawn(snapshot, replica, 0) for replica in range(len(shards))]
        else:
            sets = [Split(snapshot.train.x[shard], snapshot.train.y[shard]) for shard in shards]
        loss = TrainingLoss(snapshot, sets, snapshot.params.matrix.dtype)
        kinks = loss.kinks()
        smooth = (snapshot.smooth or not kinks) if self.smooth is None else self.smooth
        # The differences of a smooth loss are of second order, and those at kinks mostly far above float32's rounding.
        return replace(loss, dtype=torch.float64) if smooth else loss, smooth, kinks

    def _shards(self, snapshot: Snapshot) -> Sequence[Tensor] | None:
        return snapshot.shards if self.own_shards else None

    def _too_many(self, sizes: Iterable[int]) -> bool:
        """True if shards of these sizes are too large to be taken whole."""
        return sum(sizes) > WHOLE_SHARDS * self.examples

    @property
    def _samples_of_shards(self) -> int:
        """Return their number. More and smaller samples cost the same, and give a narrower interval."""
        return 2 * self.draws

    def _drawn(self, snapshot: Snapshot, replica: int, draw: int) -> Split:
        """Return examples of a replica. Draws may share some: disjoint ones would not be independent."""
        assert snapshot.shards is not None
        shard = snapshot.shards[replica]
        count = min(len(shard), max(2, self.examples // self._samples_of_shards))
        chosen = shard[
            generator(snapshot.seed, "explained", "examples", draw, replica).choice(len(shard), count, False)
        ]
        return Split(snapshot.train.x[chosen], snapshot.train.y[chosen])

    def _terms(self, loss: TrainingLoss, smooth: bool) -> Terms:
        shards = self._shards(loss.snapshot)
        if shards is not None and self._too_many(len(shard) for shard in shards):
            return self._on_sampled_shards(loss)
        return self._on_fixed_examples(loss, smooth)

    def _on_fixed_examples(self, loss: TrainingLoss, smooth: bool) -> Terms:
        """Compute G_D - g, and G_A - g by the cubature or by independent draws."""
        matrix, seed = loss.snapshot.params.matrix, loss.snapshot.seed
        n, spread = len(matrix), Spread(matrix)
        (at_mean,), (g,) = loss.at(spread.centre[None])

        if self._shards(loss.snapshot) is None:
            of_replicas = (loss.at(rows)[1] for rows in matrix.split(loss.block))
        else:
            of_replicas = (loss.on(own, j, 1).at(matrix[j : j + 1])[1] for j, own in enumerate(loss.sets))
        drift, size = -g, 0.0
        for gradients in of_replicas:
            drift.add_(gradients.sum(dim=0), alpha=1 / n)
            size += float(gradients.norm()) ** 2 / n
        terms = Terms(drift[None], g.new_zeros(1, len(g)), 0.0, _rounding(loss, size))
        if loss.dtype.itemsize < 8 and not terms.drift_is_clear:
            return terms

        exact = smooth and n - 1 <= MOST_EXACT
        draws, count = (1, n - 1) if exact else (self.draws, pairs_of_a_draw(n))
        corrections, rise = g.new_zeros(min(draws, MOST_GROUPS), len(g)), 0.0
        for draw, (group, weight) in enumerate(_groups(draws)):
            coefficients, weights = _rule(n, count, exact, seed, draw)
            for some, shares in zip(coefficients.split(loss.block), weights.to(g).split(loss.block), strict=True):
                losses, gradients = loss.at(spread.points(some))
                corrections[group].addmv_(gradients.sub_(g).T, shares, alpha=weight)
                rise += float(shares @ (losses - at_mean)) / draws
        return replace(terms, corrections=corrections, regulariser=rise)

    def _on_sampled_shards(self, loss: TrainingLoss) -> Terms:
        """Estimate both differences from independent draws of examples and of directions.

        A sample's Hessian differs from the shard's, which adds a term of first order to G_D - g. Its mean is 0, so it
        leaves the products of two draws. In a draw each replica's examples serve one pair of points of the rule.
        """
        import torch

        snapshot = loss.snapshot
        n, spread = snapshot.params.rows, Spread(snapshot.params.matrix)
        draws, count, rise, size = self._samples_of_shards, pairs_of_a_draw(n), 0.0, 0.0
        # The differences are taken in float64. Kept in float32, they lose far less than their sampling does.
        groups = spread.centre.new_zeros(2, min(draws, MOST_GROUPS), len(spread.centre), dtype=torch.float32)
        for draw, (group, weight) in enumerate(_groups(draws)):
            differences = spread.centre.new_zeros(2, len(spread.centre))
            for replica in range(n):
                if not (pair := replica % count):
                    coefficients, weights = _rule(n, count, False, snapshot.seed, draw, replica)
                own = loss.on(self._drawn(snapshot, replica, draw), draw * n + replica, 1 / draws)
                # The points w, w_j and w +- rho e, and their weights in G_D - g and in G_A - g
                places, share = coefficients.new_zeros(4, n), float(weights[pair]) * count
                places[1, replica], places[2:] = 1.0, coefficients[pair::count]
                factors = differences.new_tensor([[-1, 1, 0, 0], [-2 * share, 0, share, share]]) / n
                for some, parts in zip(places.split(own.block), factors.split(own.block, 1), strict=True):
                    losses, gradients = own.at(spread.points(some))
                    differences.addmm_(parts, gradients)
                    rise += float(parts[1] @ losses) / draws
                    size += float(parts[0].clamp(min=0) @ gradients.norm(dim=1).square()) / draws
            groups[:, group].add_(differences, alpha=weight)
        return Terms(groups[0], groups[1], rise, _rounding(loss, size))


def gradients_needed(n: int, smooth: bool, metric: Explained, shard_sizes: Sequence[int] | None = None) -> int:
    """Return the number of gradients in one measurement, each on about `metric.examples` examples.

    Args:
        n: The number of replicas.
        smooth: True if the loss has no kinks. The metric's own `smooth` goes first.
        metric: The metric.
        shard_sizes: The number of each replica's own examples, if it has some. Shards that are taken whole have up to
            8 times `metric.examples` in all.

    >>> gradients_needed(16, True, Explained()), gradients_needed(16, False, Explained())
    (47, 137)
    """
    if metric.own_shards and shard_sizes is not None and metric._too_many(shard_sizes):
        return 4 * n
    exact = (smooth if metric.smooth is None else metric.smooth) and n - 1 <= MOST_EXACT
    pairs = (n - 1) ** 2 if n - 1 <= MOST_OF_DEGREE_5 else n - 1
    return 1 + n + 2 * (pairs if exact else metric.draws * pairs_of_a_draw(n))


def pairs_of_a_draw(n: int) -> int:
    """Return the number of pairs of points in one draw for n replicas."""
    r = max(1, n - 1)
    return min(MOST_DRAWN, r * math.ceil(LEAST_DRAWN / r))


def _rule(n: int, count: int, exact: bool, seed: int, *draw: Key) -> tuple[Tensor, Tensor]:
    """Return the coefficients (points, n) of a cubature or of `count` drawn pairs, and the points' weights."""
    import torch

    r = n - 1
    if exact and r <= MOST_OF_DEGREE_5:
        axes = directions(n, r, seed, "explained", "axes", 0, *draw)
        rule = degree5(r, axes)
        return rule.points[1:] @ axes / math.sqrt(n), rule.weights[1:]  # the first point is w, which adds nothing to g
    drawn = generator(seed, "explained", "radii", *draw).chisquare(r + 2, count)
    squares = torch.full((count,), r, dtype=torch.float64) if exact else torch.from_numpy(drawn)
    rotations = [directions(n, min(r, count), seed, "explained", "axes", k, *draw) for k in range(math.ceil(count / r))]
    coefficients = torch.cat(rotations) * (squares / n).sqrt()[:, None]
    return torch.cat([coefficients, -coefficients]), (r / count / (2 * squares)).repeat(2)


def _groups(draws: int) -> Iterator[tuple[int, float]]:
    """Yield each draw's group, and its weight in the group's mean."""
    for draw in range(draws):
        yield (group := draw % MOST_GROUPS), 1 / len(range(group, draws, MOST_GROUPS))


def _rounding(loss: TrainingLoss, mean_square: float) -> float:
    """Return a length below which a difference of gradients may be rounding, for the replicas' mean |gradient|^2.

    The arithmetic loses about one digit. The points are rounded too: by eps |w|, where they differ by the spread.
    """
    import torch

    matrix = loss.snapshot.params.matrix
    lost = 10 + float(matrix[0].norm()) / math.sqrt(trace_xi(matrix))
    return CLEARANCE * torch.finfo(loss.dtype).eps * lost * math.sqrt(mean_square)
