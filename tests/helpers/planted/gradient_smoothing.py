"""Gossip smooths: ratios that fall with s, for ReLU below those of smooth networks."""

from dsgd.metrics.numerics.lipschitz import unavailable
from dsgd.study.runner import find_study
from tests.helpers.planted.change import put

PRESET = {"preset": "smoke", "seeds": 3, "graphs": ("ring", "exponential")}
SCALES = find_study("gradient_smoothing").presets["smoke"].scales
PARTS = ("smooth early", "smooth late", "ReLU early", "ReLU late")


def measured(prefix, scale, ratio, off, stream):
    """The values of one probe where the smoothing is as given, but for a per mille."""
    near = stream.gauss(1, 1e-3)
    found = dict.fromkeys(unavailable(), 1.0) | {
        "spread": 0.1 * scale,
        "ratio_span": ratio * near,
        "ratio_off": off * near,
        "surroundings_span": 2.0,
        "cancelling_span": ratio / 2 * near,
        "bound": 5.0,
        "bound_share": 0.2,
        "bound_failures": 0.0,
        "bound_to_beta": 0.8 * near,
        "rank": 3.0,
    }
    return {f"{prefix}_{name}": value for name, value in found.items()}


def rows(key, run, stream):
    row = {"step": 30, "lr": 0.1, "test_accuracy_mean_model": 0.9, "trace_xi": 0.04}
    if key["part"] == "quadratic":
        ratios = {"smoothing_ratio_span": 1 + stream.gauss(0, 1e-15)}
        return [row | measured("smoothing", 1.0, 1.0, 1.0, stream) | ratios]
    for s in SCALES:
        ratio = (0.9 if key["kind"] == "smooth" else 0.8) * s**-0.1
        row |= measured("smoothing" if s == 1 else f"smoothing_x{s:g}", s, ratio, 1.0, stream)
    return [row | measured("isotropic_smoothing", 1.0, 1.0, 1.0 if key["kind"] == "smooth" else 0.5, stream)]


def everywhere(name, value):
    """Another value at every scale, but of the quadratic."""

    def change(key, row):
        columns = [column for column in row if column.startswith("smoothing") and column.endswith(name)]
        return {column: value(row[column]) for column in columns} if key["part"] == "network" else {}

    return change


QUADRATIC, SMOOTH_LATE = {"part": "quadratic"}, {"kind": "smooth", "stage": "late"}
CHANGES = [
    (everywhere("ratio_span", lambda ratio: ratio + 0.4), {f"{part}: along the span" for part in PARTS}),
    (everywhere("ratio_off", lambda ratio: 1.3 * ratio), {f"{part}: off the span" for part in PARTS}),
    (everywhere("bound_failures", lambda _: 1.0), {"the bound holds"}),
    (everywhere("bound_to_beta", lambda share: 4 * share), {"the bound says more than β"}),
    (put(QUADRATIC, smoothing_ratio_span=lambda row: row["smoothing_ratio_span"] - 1e-6), {"quadratic"}),
]
GAPS = [  # metrics that are unavailable, and a claim that is then open
    (SMOOTH_LATE, "smoothing_ratio_span", "smooth late: along the span")
]
