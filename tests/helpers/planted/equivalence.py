"""The theorem's powers, and of the controls what their nature makes of them."""

from random import Random

from dsgd.metrics.numerics.equivalence.gradient_comparison import fitted_slope
from dsgd.metrics.numerics.equivalence.scaled_replicas import SHOT_NOISE_OCTAVES
from dsgd.study.runner import find_study
from tests.helpers.planted.change import put

STANDARD = find_study("equivalence").presets["standard"]
PRESET = {"preset": "smoke", "seeds": 10, "lrs": STANDARD.lrs, "draws": STANDARD.draws}
FROM_SAM = "average_direction_sam_distance"
SCALES = [2.0**-k for k in range(11)]
# of lr, by which a path parts from average-direction SAM's
POWERS = {"additive noise": 3.4, "mini-batches": 1.5, "ReLU, additive noise": 0.9}
THEORY = {"correction": 2, "residual": 3, "symmetrised": 4, "ratio": 1, "one_minus_cosine": 2, "loss_gap": 3}
KINKED = dict.fromkeys(THEORY, 0.6) | {"ratio": 0.0}
SMOOTH, RELU, DRAW = {"part": "smooth"}, {"part": "relu"}, {"part": "draw"}
NOISE, BATCHES = ({"part": "path", "gradients": gradients} for gradients in ("additive noise", "mini-batches"))


def measured(prefix, orders, scales, stream):
    """The instrument's row where each quantity is a power of the scale, but for a per mille."""
    curves = {q: [s ** (p + stream.gauss(0, 1e-3)) for s in scales] for q, p in orders.items()}
    row = {f"{prefix}_slope_{q}": fitted_slope(scales[-5:], curve[-5:], 0.5) for q, curve in curves.items()}
    row |= {f"{prefix}_curve_{q}": curve for q, curve in curves.items()}
    natural = {"ratio": 0.1, "cosine": 0.99, "half_trace_h_xi": 0.1, "scales": scales}
    limit = {"limit_ratio": 1e-4 * stream.uniform(1, 2), "limit_cosine": 1 - 1e-8 * stream.uniform(1, 2)}
    return row | {f"{prefix}_{name}": value for name, value in (natural | limit).items()}


def rows(key, run, stream):
    part = key["part"]
    row = {"step": 40, "lr": run.learning_rate.lr, "test_accuracy_mean_model": 0.9, "trace_xi": 0.04}
    near = stream.gauss(1, 1e-3)
    if part == "smooth":
        beside = {"equivalence_drift": 2.0, "equivalence_residual": 0.2, "equivalence_isotropic_residual": 2 * near}
        return [row | measured("equivalence", THEORY, SCALES, stream) | beside]
    if part == "relu":
        return [row | measured("equivalence", KINKED, list(SHOT_NOISE_OCTAVES), stream)]
    if part == "own_data":
        return [row | measured("own_shards", THEORY | {"residual": 1}, SCALES, stream)]
    if part == "path":
        lr = key["lr"]
        sam = 0.1 * lr ** POWERS[key["gradients"]] * near
        return [row | {"centralized_distance": lr**2 * near, FROM_SAM: sam, "trace_xi": lr**2 * near}]
    common = [stream.gauss(0, 1) for _ in range(20)]  # of both twins' offsets: it averages out
    return [row | {"average_direction_sam_offset": common, "centralized_offset": [x + 2.0 for x in common]}]


def slope(quantity, order):
    name = f"equivalence_slope_{quantity}"
    return put(SMOOTH, **{name: lambda row: order + row[name] / 1e3}), {f"smooth: {quantity} slope"}


def no_kinks(key, row):
    return measured("equivalence", THEORY, SCALES, Random(str(key))) if key.fits(RELU) else {}


CHANGES = [
    slope("residual", 2.0),
    slope("correction", 1.0),
    slope("loss_gap", 4.0),
    (put(SMOOTH, equivalence_ratio=lambda r: 20 * r["equivalence_ratio"]), {"s = 1, lr 0.1", "s = 1, lr 0.3"}),
    (put(SMOOTH, equivalence_isotropic_residual=0.1), {"isotropic noise of the trace of Ξ"}),
    (
        put(DRAW, average_direction_sam_offset=lambda r: [x + 1.0 for x in r["average_direction_sam_offset"]]),
        {"mini-batches: mean over draws"},
    ),
    (
        put(BATCHES, **{FROM_SAM: lambda r: r["centralized_distance"] ** 1.6}),
        {"mini-batches: one path from AD-SAM"},
    ),
    (no_kinks, {"ReLU: residual slope", "ReLU: ratio slope"}),
]
GAPS = [  # metrics that are unavailable, and a claim that is then open
    (NOISE, "average_direction_sam_distance", "additive noise: from AD-SAM"),
    (NOISE, "centralized_distance", "additive noise: share left unexplained"),
    (BATCHES, "average_direction_sam_distance", "mini-batches: one path from AD-SAM"),
    (DRAW, "centralized_offset", "mini-batches: mean over draws"),
    (RELU, "equivalence_slope_ratio", "ReLU: ratio slope"),
    (SMOOTH, "equivalence_limit_ratio", "smooth: limit of the ratio"),
    (SMOOTH, "equivalence_ratio", "s = 1, lr 0.1"),
    (SMOOTH, "equivalence_isotropic_residual", "isotropic noise of the trace of Ξ"),
]
