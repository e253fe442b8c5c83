"""Uncertainty estimates of the mean model, the replicas, and samples around the mean: calibration and error detection.

Zhu et al. 2023 (arXiv 2306.02913) offer Xi, the covariance of the replicas, as a free estimate of the covariance of the
weights' posterior. Xi has rank at most n - 1, and in linear theory its size depends on graph, learning rate and
gradient noise, not on the inverse Hessian over the number of examples: N(0, Xi) is no calibrated posterior. Its samples
are therefore evaluated as they are, at one fitted scale, and after one fitted temperature, and compared with samples of
the same trace without Xi's directions.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise
from statistics import geometric_mean
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.kernels.arguments import Call
from dsgd.ensemble.kernels.module_copies import embeds_tokens
from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import cloud
from dsgd.ensemble.rng import generator, normal_rows
from dsgd.errors import bad_value, check_least, check_most
from dsgd.metrics.accuracy import EXAMPLES_AT_ONCE, ROWS_AT_ONCE
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.calibration import (
    BINS,
    Flags,
    Labels,
    Numbers,
    Table,
    accuracy,
    auroc,
    brier,
    ece,
    entropy,
    fitted_temperature,
    mutual_information,
    nll,
    tempered,
)

if TYPE_CHECKING:
    from torch import Tensor

Members = Callable[[], Iterator[Params]]
Offsets = Callable[[int, int], "Tensor"]  # from `start` and `stop` to the draws of these numbers, (stop - start, d)

TEST = "test"


@dataclass(frozen=True)
class Prediction:
    """Probabilities (N, classes) of an ensemble, and its members' mutual information (N,), None for one member."""

    p: Table
    information: Numbers | None


def predicted(network: Network, members: Members, x: Tensor) -> Prediction:
    """Average the members' probabilities at inputs x (N, ...), in float64. Only a few are in memory at a time."""
    import torch

    count, sums = 0, torch.zeros(())
    with torch.no_grad():
        for block in members():
            sums = sums.to(x.device) + torch.cat([_sums(network, block, part) for part in x.split(EXAMPLES_AT_ONCE)])
            count += block.rows
    p, entropy = ((sums / count)[:, part].cpu().numpy() for part in (slice(1, None), 0))
    return Prediction(p, mutual_information(p, entropy) if count > 1 else None)


def _sums(network: Network, block: Params, x: Tensor) -> Tensor:
    """Sum entropies and probabilities, (B, 1 + classes), over the block's rows."""
    import torch

    logs = Batch(network, x, x.new_zeros(len(x)), shared=True).logits(block).double().log_softmax(dim=2)
    probabilities = logs.exp()
    entropies = -(probabilities * logs).sum(dim=(0, 2))
    return torch.cat([entropies[:, None], probabilities.sum(dim=0)], dim=1)


def given(p: Params) -> Members:
    """Return the rows of `p` as members."""
    return lambda: (p.like(rows) for rows in p.matrix.split(ROWS_AT_ONCE))


def around(mean: Params, offsets: Offsets, count: int, scale: float = 1.0) -> Members:
    """Return `count` models at the mean (one row) plus `scale` times the offsets, which cover its first d numbers."""

    def blocks() -> Iterator[Params]:
        for start in range(0, count, ROWS_AT_ONCE):
            found = offsets(start, min(start + ROWS_AT_ONCE, count))
            rows = mean.matrix.repeat(len(found), 1)
            rows[:, : found.shape[1]].add_(found, alpha=scale)
            yield mean.like(rows)

    return blocks


def offsets(p: Params, seed: int, count: int) -> dict[str, Offsets]:
    """Return functions for `count` draws of offsets from three distributions.

    `xi` is N(0, Xi), `isotropic` N(0, Tr Xi / d I), and `leafwise` has Xi's trace in each tensor. The draws do not
    depend on the order of the replicas, the rows of `p`: coefficients are assigned by distance from the mean.
    Xi is the covariance of the replicas (Zhu et al. 2023, arXiv 2306.02913).
    """
    import torch

    found = cloud(p.matrix)
    place = found.deviations.norm(dim=1).argsort().argsort().cpu()
    z = found.coefficients(count, seed, "uncertainty", "xi")[:, place]

    def from_xi(start: int, stop: int) -> Tensor:
        return found.offsets(z[start:stop])

    def spread_as(deviation: Tensor, purpose: str) -> Offsets:
        def normal(start: int, stop: int) -> Tensor:
            like = p.matrix.new_empty(stop - start, p.layout.d)
            rows = [(seed, draw) for draw in range(start, stop)]
            return normal_rows(like, rows, "uncertainty", purpose) * deviation

        return normal

    variances = found.deviations.norm(dim=0).double().square() / p.rows
    leaf_means = torch.cat([part.mean().expand(len(part)) for part in variances.split(p.layout.sizes)])
    return {
        "xi": from_xi,
        "isotropic": spread_as(variances.mean().sqrt().to(p.matrix), "isotropic"),
        "leafwise": spread_as(leaf_means.sqrt().to(p.matrix), "leafwise"),
    }


# the predictions for the test split and for each shifted form of it, example by example
Answers = Mapping[str, Prediction]


@dataclass(frozen=True)
class Uncertainty:
    """Accuracy, NLL, Brier score, calibration and uncertainty of averaged model, replicas and samples from N(0, Xi).

    The predictors are `mean_model`; `replicas`, the average of their probabilities; the twins by their names; and
    averages over draws around the mean model. These are `xi` from N(0, Xi), `isotropic` from N(0, Tr Xi / d I), and
    `leafwise`, isotropic within each tensor with Xi's trace there. Each also exists with its draws scaled by the best
    of `scales`, as `xi_scaled`, with scores only. Draws keep the mean model's running statistics.

    `accuracy_P`, `nll_P`, `brier_P` and `ece_P` are scores of a predictor P on the test split. The latter three are
    also given after temperature scaling, as `nll_calibrated_P`, with `temperature_P` and `scale_P`. A temperature or
    scale minimises the NLL on one half of the test split and is evaluated on the other, both ways; the value given is
    their geometric mean.

    `error_auroc_DOUBT_P` is the probability that a wrongly classified example has more DOUBT than a correct one. DOUBT
    is the `entropy` of the prediction, or `information`, the part due to disagreement of the members, with mean
    `information_P`. `ood_auroc_SHIFT_DOUBT_P` is that probability for a shifted example and a normal one: `rotated`
    images, by 90 degrees, or `noisy` ones. An AUROC is None if one of the two groups is empty. Tokens have no shifted
    forms, and a loss without classes has no values at all.

    - `samples`: the number of draws around the mean model; 0 leaves them out
    - `scales`: the factors that are tried on the draws
    - `noise`: the noise of shifted inputs, in standard deviations of the inputs
    - `bins`: the number of bins of the calibration error
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `replicas`: False to leave out the predictor `replicas`, which takes a pass for each replica
    - `shifts`: False to leave out the shifted inputs, which take two thirds of the time
    """

    samples: int = 64
    scales: tuple[float, ...] = (1 / 16, 1 / 4, 1.0, 4.0, 16.0, 64.0)
    noise: float = 1.0
    bins: int = BINS
    every: int | None = 0
    replicas: bool = field(default=True, kw_only=True)
    shifts: bool = field(default=True, kw_only=True)

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, samples=0, bins=1)
        check_most(self, samples=10_000, bins=10_000)
        if not all(low < high for low, high in pairwise((0.0, *self.scales, math.inf))):
            raise bad_value("scales", list(self.scales), "finite numbers above 0 that rise")
        if not 0 < self.noise < math.inf:
            raise bad_value("noise", self.noise, "a number above 0 and finite")

    def __call__(self, snapshot: Snapshot) -> Values:
        judged = snapshot.judged()
        if not judged.network.classifies:
            return {}
        exam = self._exam(snapshot, judged.network)
        values: Values = {}
        for name, row in {"mean_model": judged.mean, **judged.twins}.items():
            values |= exam.marks(name, exam.answers(given(row)))
        if self.replicas:
            apart = not equal_up_to_rounding(judged.replicas.matrix)
            values |= exam.marks("replicas", exam.answers(given(judged.replicas), apart))
        return values | (self._of_draws(exam, snapshot.params, judged.mean, snapshot.seed) if self.samples else {})

    def try_out(self, snapshot: Snapshot) -> Values:
        """Judge one draw at one scale."""
        return replace(self, samples=min(self.samples, 1), scales=self.scales[:1])(snapshot)

    def _of_draws(self, exam: Exam, p: Params, mean: Params, seed: int) -> Values:
        """Return the scores of the samples, at their own scale and at the best."""
        values: Values = {}
        apart = not equal_up_to_rounding(p.matrix)
        for name, drawn in offsets(p, seed, self.samples).items():
            at = partial(around, mean, drawn, self.samples)
            values |= exam.marks(name, exam.answers(at(), apart))
            if self.scales:
                scale, table = exam.scaled(at, self.scales)
                values |= exam.scores(f"{name}_scaled", table) | {f"scale_{name}_scaled": scale if apart else None}
        return values

    def _exam(self, snapshot: Snapshot, network: Network) -> Exam:
        x, y, seed = snapshot.test.x[:], snapshot.test.y.cpu().numpy(), snapshot.seed
        order = generator(seed, "uncertainty", "halves").permutation(len(y))
        turned = {"rotated": x.rot90(1, (-2, -1))} if _square(x) else {}
        numbers = network.call == Call(layout=network.call.layout) and not embeds_tokens(network.module)
        shifted = {**turned, "noisy": self._noisy(x, seed)} if numbers and self.shifts else {}
        return Exam(network, {TEST: x, **shifted}, y, order < len(y) // 2, self.bins)

    def _noisy(self, x: Tensor, seed: int) -> Tensor:
        noise = generator(seed, "uncertainty", "noise").standard_normal(tuple(x.shape))
        return x + x.new_tensor(noise) * (self.noise * x.std())


@dataclass(frozen=True)
class Exam:
    """Inputs (N, ...) of the test split and its shifted forms, the labels (N,), and a mask of the first half."""

    network: Network
    inputs: Mapping[str, Tensor]
    y: Labels
    first: Flags
    bins: int

    def answers(self, members: Members, apart: bool = True) -> Answers:
        """Return the members' joint predictions.

        If they are not `apart`, their disagreement is rounding and is ignored.
        """
        found = {form: predicted(self.network, members, x) for form, x in self.inputs.items()}
        if apart:
            return found
        return {form: replace(one, information=np.zeros(len(one.p))) for form, one in found.items()}

    def scaled(self, at: Callable[[float], Members], scales: tuple[float, ...]) -> tuple[float, Table]:
        """Return the mean of the scales that are best on either half, with probabilities.

        Those of each half use the other's scale.
        """
        tables = {scale: predicted(self.network, at(scale), self.inputs[TEST]).p for scale in scales}

        def best(half: Flags) -> float:
            return min(scales, key=lambda scale: nll(tables[scale][half], self.y[half]))

        of_first, of_second = best(self.first), best(~self.first)
        return geometric_mean((of_first, of_second)), self._either(tables[of_second], tables[of_first])

    def marks(self, name: str, answers: Answers) -> Values:
        """Return all values of one predictor."""
        test = answers[TEST]
        mean = {} if test.information is None else {f"information_{name}": float(test.information.mean())}
        return {**self.scores(name, test.p), **mean, **self._found(name, answers)}

    def scores(self, name: str, p: Table) -> Values:
        """Return the scores of the probabilities, before and after calibration."""
        temperatures = [fitted_temperature(p[half], self.y[half]) for half in (self.first, ~self.first)]
        calibrated = self._either(tempered(p, temperatures[1]), tempered(p, temperatures[0]))
        values: Values = {f"accuracy_{name}": accuracy(p, self.y), f"temperature_{name}": geometric_mean(temperatures)}
        for how, table in ((name, p), (f"calibrated_{name}", calibrated)):
            values |= {f"nll_{how}": nll(table, self.y), f"brier_{how}": brier(table, self.y)}
            values[f"ece_{how}"] = ece(table, self.y, self.bins)
        return values

    def _either(self, first: Table, second: Table) -> Table:
        """Join rows of `first` for the first half with rows of `second` for the other half."""
        chosen: Table = np.where(self.first[:, None], first, second)
        return chosen

    def _found(self, name: str, answers: Answers) -> Values:
        """Return how well each measure of doubt detects errors and shifted examples."""
        wrong = answers[TEST].p.argmax(axis=1) != self.y
        doubts = {of: _doubts(prediction) for of, prediction in answers.items()}
        values: Values = {}
        for doubt, inside in doubts.pop(TEST).items():
            values[f"error_auroc_{doubt}_{name}"] = auroc(inside, wrong)
            for shift, outside in doubts.items():
                shifted = np.arange(2 * len(inside)) >= len(inside)
                values[f"ood_auroc_{shift}_{doubt}_{name}"] = auroc(np.concatenate([inside, outside[doubt]]), shifted)
        return values


def _doubts(prediction: Prediction) -> dict[str, Numbers]:
    information = {} if prediction.information is None else {"information": prediction.information}
    return {"entropy": entropy(prediction.p), **information}


def _square(x: Tensor) -> bool:
    """True if the inputs are images that can be rotated by 90 degrees."""
    return x.dim() == 4 and x.shape[-1] == x.shape[-2]
