"""Compute the gradients of SGD, D-SGD and average-direction SAM at several scales of the replicas' spread.

With deviations delta_j = w_j - w and s a scale on all of them at a fixed mean w,
    g        = grad L(w)                                  the centralized SGD gradient
    G_D(s)   = (1/n) sum_j grad L(w + s delta_j)          D-SGD's
    G_A(s)   = E grad L(w + s e), e ~ N(0, Xi)            average-direction SAM's
    G_sym(s) = (G_D(s) + G_D(-s)) / 2
theorem 1 of Zhu et al. 2023 (arXiv 2306.02913) says that G_D - G_A is of higher order in s than G_A - g. For a smooth
loss the log-log slopes in s are: |G_A - g| 2, |G_D - G_A| 3 (skewness), |G_sym - G_A| 4 (kurtosis), their ratio |G_D -
G_A| / |G_A - g| 1, 1 - cos(G_D - g, G_A - g) 2, and |mean_j L(w + s delta_j) - L(w) - s^2 tr(H Xi)/2| 3.

A slope is fitted at the smallest five consecutive scales where the quantity and its terms are at least 100 times their
rounding error. The fit may be unstable: the quantity changes its sign, or its four successive slopes differ by more
than 1/2, so that two orders could not be distinguished. Then smaller scales are added, octave by octave, until the fit
is stable or rounding is reached; in that case the slope is unavailable. Larger scales are never used instead, because
they are further from the limit. Sampled slopes (ReLU) scatter by nature and are fitted as they are.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.perturbations import Cubature, antithetic, degree3, degree5
from dsgd.ensemble.rng import generator, normal
from dsgd.metrics.numerics.equivalence.scaled_replicas import Probe as Probe
from dsgd.statistics import log_slope

if TYPE_CHECKING:
    from torch import Tensor

DEGREE5_RANK = 40  # above this rank 2r^2 + 1 gradients are too many: use degree 3, without a symmetrised residual
OCTAVES = tuple(2.0**-k for k in range(11))
SHOT_NOISE = 2.0**-4  # the largest scale of a fit to sampled values
FITTED = 5  # scales in a slope fit: four octaves
STABLE = 0.5  # how much the successive slopes in a fit may differ
SMALLEST = 2.0**-16  # the smallest scale in a search for a stable fit
CLEARANCE = 100.0  # how far above the measured rounding floor a fitted quantity must lie
# here every true difference is far below float64 rounding, so the value is the rounding error
ROUNDING_SCALE = 2.0**-26

QUANTITIES = ("correction", "residual", "symmetrised", "ratio", "one_minus_cosine", "loss_gap")
Curves = dict[str, list[float | None]]


def by_cubature(probe: Probe, s: float) -> dict[str, float | None]:
    """Return the quantities at scale s with G_A by the cubature of degree 5, or 3 above rank 40."""
    rank, loss_gap = len(probe.root), probe.loss_gap(s)  # its Hessian products need the memory of the vectors below
    rule = degree5(rank, probe.root) if rank <= DEGREE5_RANK else degree3(rank, probe.root)
    g_a = probe.weighted(rule, s) if rank else probe.g
    g_d = probe.g_d(s)
    symmetrised = float(((g_d + probe.g_d(-s)) / 2 - g_a).norm()) if rule.degree == 5 else None
    correction, residual = float((g_a - probe.g).norm()), float((g_d - g_a).norm())
    return {
        "correction": correction,
        "residual": residual,
        "symmetrised": symmetrised,
        "ratio": residual / correction if correction > 0 else None,
        "one_minus_cosine": _one_minus_cosine(g_d - probe.g, g_a - probe.g),
        "loss_gap": loss_gap,
    }


def _one_minus_cosine(a: Tensor, b: Tensor) -> float | None:
    """Return half the squared distance of the unit vectors, which is accurate where the cosine rounds to 1."""
    if not (a.norm() > 0 and b.norm() > 0):
        return None
    return float((a / a.norm() - b / b.norm()).square().sum() / 2)


def by_monte_carlo(probe: Probe, s: float) -> dict[str, float | None]:
    """Return the quantities at scale s with G_A by antithetic pairs, the same draws at every scale.

    Squared norms are inner products of two independent halves, so they are unbiased; None if one is negative.
    """
    rank, loss_gap = len(probe.root), probe.loss_gap(s)  # its Hessian products need the memory of the vectors below
    halves = []
    for half in range(2):
        draws = normal((max(1, probe.pairs // 2), rank), probe.seed, "equivalence", half)
        points = antithetic(draws.to(probe.root))
        rule = Cubature(points, points.new_full((len(points),), 1 / len(points)), 1)
        halves.append(probe.weighted(rule, s))
    g_d = probe.g_d(s)
    g_sym, g_mean = (g_d + probe.g_d(-s)) / 2, (halves[0] + halves[1]) / 2
    correction = _root((halves[0] - probe.g) @ (halves[1] - probe.g))
    residual = _root((g_d - halves[0]) @ (g_d - halves[1]))
    drift = float((g_d - probe.g).norm())
    cosine = float((g_d - probe.g) @ (g_mean - probe.g)) / (drift * correction) if correction and drift else None
    return {
        "correction": correction,
        "residual": residual,
        "symmetrised": _root((g_sym - halves[0]) @ (g_sym - halves[1])),
        "ratio": residual / correction if residual is not None and correction else None,
        "one_minus_cosine": None if cosine is None else 1 - cosine,
        "loss_gap": loss_gap,
    }


def beside_isotropic(probe: Probe, pairs: int) -> dict[str, float | None]:
    """Return |G_D - g| and |G_D - G_iso| at s = 1, G_iso the mean of grad L(w + e) over e ~ N(0, Tr Xi / d I).

    It uses antithetic pairs; the square is an inner product of two independent halves, as in `by_monte_carlo`.
    """
    import torch

    d, count = len(probe.centre), max(1, pairs // 2)
    size = math.sqrt(probe.trace_xi / d)
    halves = probe.centre.new_zeros(2, d)
    for half, total in enumerate(halves):
        stream = generator(probe.seed, "isotropic", half)
        starts = range(0, count, block := min(probe.block, math.ceil(count / probe.peers.size)))
        for start in starts:
            numbers = stream.standard_normal((min(block, count - start), d))  # in every worker, to advance the stream
            if start not in probe.peers.share(starts):
                continue
            draws = torch.from_numpy(numbers).to(total)
            for sign in (1, -1):
                total += probe.grads(probe.centre + sign * size * draws).sum(dim=0) / (2 * count)
        total.copy_(probe.peers.total(total))
    g_d = probe.g_d(1.0)
    return {
        "drift": float((g_d - probe.g).norm()),
        "isotropic_residual": _root((g_d - halves[0]) @ (g_d - halves[1])),
    }


def _root(square: Tensor) -> float | None:
    return math.sqrt(float(square)) if square >= 0 else None


def measure(probe: Probe, smooth: bool) -> dict[str, Any]:
    """Compare the gradients of a probe at several scales.

    Args:
        probe: The replicas and their loss.
        smooth: True for a loss that is C^4: the mean over N(0, Xi) is then computed by a cubature instead of sampled.

    Returns:
        The values at s = 1 and at the smallest scale above rounding, the slopes, and their curves, as `dsgd.probe`
        describes them.
    """
    scales, curves, clear = _by_octaves(probe) if smooth else _sampled(probe)
    cosines = [None if value is None else 1 - value for value in clear["one_minus_cosine"]]
    first, stable = (0, STABLE) if smooth else (sum(s > SHOT_NOISE for s in scales), math.inf)
    return {
        "correction": curves["correction"][0],
        "residual": curves["residual"][0],
        "ratio": clear["ratio"][0],
        "cosine": cosines[0],
        "symmetrised_residual": curves["symmetrised"][0],
        "limit_ratio": _last(clear["ratio"]),
        "limit_cosine": _last(cosines),
        "half_trace_h_xi": probe.half_trace_h_xi,
        "trace_xi": probe.trace_xi,
        "slopes": {name: fitted_slope(scales[first:], clear[name][first:], stable) for name in QUANTITIES},
        "estimator": _estimator(len(probe.root), smooth),
        "rank": len(probe.root),
        "scales": scales,
        "curves": curves,
    }


def gradients_of_orders(probe: Probe, smooth: bool) -> int:
    """Return the least number of gradients that `measure` takes; an unstable slope adds up to half as many."""
    n, rank = probe.spread.n, len(probe.root)
    if not smooth:
        return (len(probe.sampled) + 1) * (4 * max(1, probe.pairs // 2) + 2 * n)
    return (len(OCTAVES) + 1) * (2 * rank**2 + 1 + 2 * n if rank <= DEGREE5_RANK else 2 * rank + n)


def _by_octaves(probe: Probe) -> tuple[list[float], Curves, Curves]:
    """Return scales, curves and curves above rounding; add smaller scales while a quantity may still become stable."""
    scales = list(OCTAVES)
    rows = [by_cubature(probe, s) for s in scales]
    floors = _floors(probe, by_cubature(probe, ROUNDING_SCALE))
    while True:
        curves = _columns(rows)
        clear = _above_floor(curves, floors)
        if scales[-1] <= SMALLEST or not any(_unsettled(scales, clear[name]) for name in QUANTITIES):
            return scales, curves, clear
        scales.append(scales[-1] / 2)
        rows.append(by_cubature(probe, scales[-1]))


def _sampled(probe: Probe) -> tuple[list[float], Curves, Curves]:
    """Return scales, curves and curves above rounding by Monte Carlo."""
    curves = _columns([by_monte_carlo(probe, s) for s in probe.sampled])
    floors = _floors(probe, by_monte_carlo(probe, ROUNDING_SCALE))
    return list(probe.sampled), curves, _above_floor(curves, floors)


def _columns(rows: Sequence[Mapping[str, float | None]]) -> Curves:
    return {name: [row[name] for row in rows] for name in QUANTITIES}


def _unsettled(scales: Sequence[float], values: Sequence[float | None]) -> bool:
    """True if the smallest scale is above rounding, but no stable fit ends there."""
    return values[-1] is not None and fitted_slope(scales, values, STABLE) is None


def _last(values: Sequence[float | None]) -> float | None:
    return next((value for value in reversed(values) if value is not None), None)


def _estimator(rank: int, smooth: bool) -> str:
    if not smooth:
        return "antithetic_monte_carlo"
    return "cubature_degree_5" if rank <= DEGREE5_RANK else "cubature_degree_3"


def _floors(probe: Probe, tiny: Mapping[str, float | None]) -> dict[str, float]:
    """Return the rounding error of each quantity: its value at the scale `tiny`, where the true one is far smaller."""
    unit = 2.0**-52 * float(probe.g.norm() + 1e-300)
    floors = {name: max(unit, tiny[name] or 0.0) for name in ("correction", "residual", "symmetrised")}
    floors["loss_gap"] = max(2.0**-52 * abs(float(probe.loss(probe.centre))), abs(tiny["loss_gap"] or 0.0))
    return floors


def _above_floor(curves: Curves, floors: Mapping[str, float]) -> Curves:
    """Replace a value by None if it, or one of its terms, is too close to its rounding error."""

    def clear(name: str) -> list[bool]:
        return [v is not None and abs(v) > CLEARANCE * floors[name] for v in curves[name]]

    seen = {name: clear(name) for name in floors}
    seen["ratio"] = [a and b for a, b in zip(seen["residual"], seen["correction"], strict=True)]
    across = [  # the part of the residual orthogonal to the correction, which alone determines the cosine
        None if cos is None or corr is None else math.sqrt(max(0, 2 * cos)) * corr
        for cos, corr in zip(curves["one_minus_cosine"], curves["correction"], strict=True)
    ]
    seen["one_minus_cosine"] = [
        ok and part is not None and part > CLEARANCE * floors["residual"]
        for ok, part in zip(seen["ratio"], across, strict=True)
    ]
    return {name: [v if ok else None for v, ok in zip(curves[name], seen[name], strict=True)] for name in QUANTITIES}


def fitted_slope(scales: Sequence[float], values: Sequence[float | None], stable: float) -> float | None:
    """Return the log-log slope of |values| over the smallest FITTED consecutive scales that have one.

    It is None if there are too few, if the values change their sign, or if the successive slopes differ by more than
    `stable`.
    """
    starts = range(len(values) - FITTED, -1, -1)
    start = next((k for k in starts if None not in values[k : k + FITTED]), None)
    if start is None:
        return None
    x, y = scales[start : start + FITTED], [v for v in values[start : start + FITTED] if v is not None]
    if min(y) <= 0 <= max(y):
        return None
    sizes = [abs(v) for v in y]
    successive = [log_slope(x[k : k + 2], sizes[k : k + 2]) for k in range(FITTED - 1)]
    return log_slope(x, sizes) if max(successive) - min(successive) <= stable else None
