"""The share of the difference between D-SGD's mean gradient and SGD's that average-direction SAM explains.

Theorem 1 of Zhu et al. 2023 (arXiv 2306.02913), at the replicas' own spread; `gradient_comparison` defines g, G_D and
G_A. The theorem assumes one loss L for all replicas. If replica j has the loss L_j of its shard, L is the mean of the
L_j, and G_C = mean_j grad L(w_j) splits the difference exactly:

    G_D - g  =  (G_A - g)  +  (G_D - G_C)  +  (G_C - G_A)
                SAM's term    heterogeneity   remainder
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, ClassVar

import numpy as np

from dsgd.declarations import FIRST_VALUE
from dsgd.ensemble.rng import generator
from dsgd.errors import check_least, check_most
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.metric import Snapshot, Split, Values, check_every
from dsgd.metrics.numerics.equivalence.explained_share import Rounding, Terms, columns_of
from dsgd.metrics.numerics.equivalence.gaussian_rules import cubature, cubature_points, pairs_of_a_draw, random_rule
from dsgd.metrics.numerics.equivalence.gradient_differences import GRADIENTS_OF_ROUNDING, Differences
from dsgd.metrics.numerics.spread import Spread
from dsgd.metrics.numerics.training_loss import Tick, TrainingLoss, norm_modes, silent
from dsgd.metrics.peers import Peers

if TYPE_CHECKING:
    from torch import Tensor

MOST_EXACT = 128  # directions of the cubature; with more replicas a smooth loss is sampled too
MOST_GROUPS = 8  # of draws, each with a vector of d numbers in memory
WHOLE_SHARDS = 8  # times `examples`: shards that have no more examples in all are taken whole
LEAST_NORMALISED = 32  # examples of a shard's sample; the batch statistics of fewer would make another loss
CLEAR_IN_FLOAT32 = 100.0  # rounding errors; a shorter difference of gradients is computed again in float64
CUBATURE_TOLERANCE = 0.05  # in the fraction explained
DIVISORS = (2, 4, 16)  # of the deviations, at the step `shrink_at`


@dataclass(frozen=True)
class Explained:
    """Fraction of the difference between D-SGD's mean gradient and SGD's that average-direction SAM explains.

    g is the gradient at the mean model w, G_D the mean of the replicas' gradients, and G_A the mean gradient over
    N(w, Xi). They are the gradients of training, with batch statistics and fixed dropout masks. Names start with
    `explained_`. There are no values while all replicas are equal up to rounding.

    `drift` = |G_D - g|, `residual` = |G_D - G_A|, `correction` = |G_A - g|, `share` = 1 - residual / drift, `ratio` =
    residual / correction, and `regulariser` = E L(w + e) - L(w). A sampled share has the 95 % interval `share_lo`,
    `share_hi`. `gradients` counts those taken, `kinks` names the operations with kinks, `statistics` says how batch
    normalisation and dropout were treated, and `own_shards` is 1 if the replicas' own data were used.

    On shards, G_D - g is the sum of SAM's term G_A - g and two terms with the lengths `heterogeneity` and `remainder`.
    `cosine` is that of SAM's term with the heterogeneity term. `common_drift` and `common_share` are `drift` and
    `share` on the common loss. `rounding` and `cubature_error` are the lengths of measured errors, and `unresolved`
    says why `share` is None: "zero", "rounding" or "sampling".

    - `examples`: the number of training examples in the loss
    - `draws`: the number of independent estimates where the loss has kinks, or the replicas' own data are sampled
    - `own_shards`: where replicas have data of their own, take each replica's gradient on its own examples
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `smooth`: True or False says if the loss is C^4. By default it is, if the model says so or one pass has no kinks.
    - `shrink_at`: a measured step that also gets `shrunk_1`, `shrunk_2`, `shrunk_4` and `shrunk_16`: the fraction
      explained on the common loss, with the deviations divided by that number
    - `only_at`: measure after these steps alone, in place of `every` and the end
    """

    by_workers: ClassVar[bool] = True

    examples: int = 256
    draws: int = 4
    own_shards: bool = True
    every: int | None = 0
    smooth: bool | None = None
    shrink_at: int | None = None
    only_at: tuple[int, ...] = field(default=(), kw_only=True, metadata={FIRST_VALUE: ()})

    def __post_init__(self) -> None:
        check_every(self.every, self.only_at)
        check_least(self, examples=1, draws=3)
        check_most(self, draws=100_000)
        if self.shrink_at is not None:
            check_least(self, shrink_at=0)

    def __call__(self, snapshot: Snapshot) -> Values:
        return self.compare(snapshot)

    def compare(self, snapshot: Snapshot, tick: Tick = silent) -> Values:
        """Return the columns, and tell `tick` of the gradients as they are taken."""
        import torch

        matrix, peers = snapshot.params.matrix, snapshot.peers
        if equal_up_to_rounding(matrix, peers):
            return {}
        taken: list[float] = []

        def counted(gradients: float) -> None:
            taken.append(gradients)
            tick(gradients)

        loss, smooth, kinks = self.loss_of(snapshot)
        scales = map(partial(columns_of, peers=peers), self._terms(replace(loss, tick=counted), smooth))
        found = next(scales)
        if snapshot.step == self.shrink_at:
            for divisor, columns in zip((1, *DIVISORS), (found, *scales), strict=True):
                name = "common_share" if "common_share" in columns else "share"
                found |= {f"shrunk_{divisor}{limit}": columns[name + limit] for limit in ("", "_lo", "_hi")}
        found |= {
            "gradients": float(peers.total(matrix.new_tensor(sum(taken), dtype=torch.float64)).round()),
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
            sets = self._common_sample(snapshot, 0)
        else:
            sets = [Split(snapshot.train.x[shard], snapshot.train.y[shard]) for shard in shards]
        loss = TrainingLoss(snapshot, sets, snapshot.params.matrix.dtype)
        kinks = loss.kinks()
        smooth = (snapshot.smooth or not kinks) if self.smooth is None else self.smooth
        smooth = bool(snapshot.peers.agreed(snapshot.params.matrix.new_tensor(smooth)))  # rounding may decide a clamp
        # The differences of a smooth loss are of second order, and those at kinks mostly far above float32's rounding.
        return replace(loss, dtype=torch.float64) if smooth else loss, smooth, kinks

    def _shards(self, snapshot: Snapshot) -> Sequence[Tensor] | None:
        return snapshot.all_shards if self.own_shards else None

    def _too_many(self, sizes: Iterable[int]) -> bool:
        """True if shards of these sizes are too large to be taken whole."""
        return sum(sizes) > WHOLE_SHARDS * self.examples

    @property
    def _samples_of_shards(self) -> int:
        """Return the number of independent samples of large shards."""
        return 2 * self.draws

    def _drawn(self, snapshot: Snapshot, replica: int, draw: int) -> Split:
        """Return examples of a replica. Draws may share some: disjoint ones would not be independent."""
        assert snapshot.all_shards is not None
        shard = snapshot.all_shards[replica]
        least = LEAST_NORMALISED if any(norm_modes(snapshot.network.module)) else 2
        count = min(len(shard), max(least, self.examples // self._samples_of_shards))
        chosen = shard[
            generator(snapshot.seed, "explained", "examples", draw, replica).choice(len(shard), count, False)
        ]
        return Split(snapshot.train.x[chosen], snapshot.train.y[chosen])

    def _common_sample(self, snapshot: Snapshot, draw: int) -> list[Split]:
        """Return sets of at most about `examples` examples in all, whose mean loss estimates the common loss."""
        import torch

        assert snapshot.all_shards is not None
        shards, network, count = snapshot.all_shards, snapshot.network, self._samples_of_shards
        stream = generator(snapshot.seed, "explained", "common", draw)
        order = stream.permutation(len(shards))
        # Batch statistics and the weights of tokens belong to one shard, so a set must not mix shards.
        coupled = (
            any(norm_modes(network.module)) or network.statistics_layout.d or network.by_token or network.model_loss
        )
        if coupled or len(shards) <= count:
            return [self._drawn(snapshot, int(replica), draw) for replica in sorted(order[:count])]
        # Otherwise a few examples of every shard vary less than many examples of a few non-IID shards.
        owners, counts = np.unique(np.resize(order, self.examples), return_counts=True)
        chosen = torch.cat(
            [shards[j][stream.integers(len(shards[j]), size=k)] for j, k in zip(owners, counts, strict=True)]
        )
        return [Split(snapshot.train.x[chosen], snapshot.train.y[chosen])]

    def _terms(self, loss: TrainingLoss, smooth: bool) -> Iterator[Terms]:
        """Yield the terms at the replicas, and then on demand those of the common loss for each of `DIVISORS`."""
        import torch

        peers, seed, shards = loss.snapshot.peers, loss.snapshot.seed, self._shards(loss.snapshot)
        around = Differences(loss, Spread(loss.snapshot.params.matrix, peers))
        n, rounding = around.spread.n, around.measure_rounding()

        def on_shard(j: int) -> TrainingLoss:
            return loss.on([loss.sets[j]], j, 1 / n)  # together they pass the examples of one gradient

        use_cubature = check_cubature = smooth and n - 1 <= MOST_EXACT
        for divisor in (1, *DIVISORS):
            drift = common = around.over_replicas(divisor)
            # The measured error includes that of rounding the points, whose deviations then do not sum to 0.
            # A shrunk fraction may move by 0.02 at worst, a small part of its sampling error.
            clear = CLEAR_IN_FLOAT32 if divisor == 1 else CLEAR_IN_FLOAT32 / 2
            if loss.dtype != torch.float64 and peers.norm(common) < clear * rounding.error:
                around = Differences(loss := replace(loss, dtype=torch.float64), around.spread)
                rounding = around.measure_rounding()
                drift = common = around.over_replicas(divisor)
            if shards is not None and self._too_many(len(shard) for shard in shards):
                yield self._on_sampled_shards(around, common, rounding, divisor)
                continue
            commons = error = by_rule = None
            if shards is not None and divisor == 1:
                commons, drift = common[None], around.over_shards(on_shard, sampled=False)

            if use_cubature:
                correction, rise = around.over_rule(cubature(n, seed), divisor)
                # The relative error falls with the deviations, so one passed check holds for the smaller scales.
                if check_cubature:
                    control, _ = around.over_rule(cubature(n, seed, control=True), divisor)
                    error = peers.norm(correction - control)
                    check_cubature = any(
                        _rules_disagree(one, correction, control, rounding, peers) for one in (drift, common)
                    )
                by_rule = Terms(drift[None], correction[None], rise, rounding, commons, error)
                if not check_cubature:
                    yield by_rule
                    continue

            corrections, rise = drift.new_zeros(min(self.draws, MOST_GROUPS), len(drift)), 0.0
            for draw, (group, weight) in enumerate(_groups(self.draws)):
                correction, own_rise = around.over_rule(random_rule(n, seed, draw), divisor)
                corrections[group].add_(correction, alpha=weight)
                rise += own_rise / self.draws
            yield Terms(drift[None], corrections, rise, rounding, commons, error, by_rule)

    def _on_sampled_shards(self, around: Differences, common: Tensor, rounding: Rounding, divisor: int) -> Terms:
        """Estimate the terms from independent draws of examples and directions, given the first draw's G_C - g.

        In a draw, all points of G_C and G_A share one sample, so their terms of first order cancel exactly. G_D needs
        a sample of each shard, whose Hessian differs from the shard's. That adds noise of first order, but with the
        mean 0, so it leaves the products of two draws.
        """
        loss, spread, snapshot = around.loss, around.spread, around.loss.snapshot
        n, draws, rise = spread.n, self._samples_of_shards, 0.0

        def on_shard(draw: int, j: int) -> TrainingLoss:
            return loss.on([self._drawn(snapshot, j, draw)], draw * n + j, 1 / draws)

        # The differences are taken in float64. Kept in the run's type, they lose far less than their sampling does.
        drifts, corrections, commons = spread.matrix.new_zeros(3, min(draws, MOST_GROUPS), len(common))
        for draw, (group, weight) in enumerate(_groups(draws)):
            if draw:
                around = Differences(loss.on(self._common_sample(snapshot, draw), draw * n), spread)
                common = around.over_replicas(divisor)
            correction, own_rise = around.over_rule(random_rule(n, snapshot.seed, draw), divisor)
            commons[group].add_(common, alpha=weight)
            corrections[group].add_(correction, alpha=weight)
            rise += own_rise / draws
            if divisor == 1:
                # If the common sample has every shard's own, g is the mean of their gradients at w.
                drift = around.over_shards(partial(on_shard, draw), sampled=n > draws)
                drifts[group].add_(drift, alpha=weight)
        if divisor == 1:
            return Terms(drifts, corrections, rise, rounding, commons)
        return Terms(commons, corrections, rise, rounding)


def gradients_needed(
    n: int, smooth: bool, metric: Explained, shard_sizes: Sequence[int] | None = None, step: int | None = None
) -> int:
    """Return the number of gradients in one measurement, each on about `metric.examples` examples.

    A measurement takes more if it finds that float32 or the cubature is too inaccurate.

    Args:
        n: The number of replicas.
        smooth: True if the loss has no kinks. The metric's own `smooth` goes first.
        metric: The metric.
        shard_sizes: The number of each replica's own examples, if it has some. Shards that are taken whole have up to
            8 times `metric.examples` in all.
        step: The step of the measurement. The step `metric.shrink_at` has three more comparisons.

    >>> gradients_needed(16, True, Explained()), gradients_needed(16, False, Explained())
    (81, 141)
    """
    scales = 1 + len(DIVISORS) * (step is not None and step == metric.shrink_at)
    once, of_draw = 1 + GRADIENTS_OF_ROUNDING, 2 * pairs_of_a_draw(n)
    if metric.own_shards and shard_sizes is not None:
        if metric._too_many(shard_sizes):
            of_shards = n if n <= metric._samples_of_shards else 2 * n
            return once + of_shards + scales * (metric._samples_of_shards * (1 + n + of_draw) - 1)
        once += 1
    if (smooth if metric.smooth is None else metric.smooth) and n - 1 <= MOST_EXACT:
        return once + cubature_points(n, control=True) + scales * (n + cubature_points(n))
    return once + scales * (n + metric.draws * of_draw)


def _rules_disagree(drift: Tensor, correction: Tensor, control: Tensor, rounding: Rounding, peers: Peers) -> bool:
    """True if the control rule changes the fraction of `drift` that the cubature's `correction` explains too much."""
    length, residual, other = peers.norm(drift), drift - correction, drift - control
    # Errors of equal size in different directions lengthen both residuals alike, but drop out of their product.
    others = peers.norm(other), math.sqrt(max(0.0, float(peers.total(residual @ other))))
    change = max(abs(peers.norm(residual) - one) for one in others)
    return not rounding.hides(length) and change > CUBATURE_TOLERANCE * length


def _groups(draws: int) -> Iterator[tuple[int, float]]:
    """Yield each draw's group, and its weight in the group's mean."""
    for draw in range(draws):
        yield (group := draw % MOST_GROUPS), 1 / len(range(group, draws, MOST_GROUPS))
