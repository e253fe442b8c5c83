"""As the papers have it: the farther apart the replicas, the flatter and the worse optimised their mean."""

from dsgd.study.runner import find_study
from tests.helpers.planted.change import put

STUDY = find_study("regularization_tradeoff")
PRESET = {"preset": "standard", "seeds": 3}
GRAPHS = {"complete": 0.01, "exponential": 0.02, "grid": 0.03, "ring": 0.05}
DISTANCES = {"early": 0.5, "middle": 0.2, "late": 0.01, "unseen": 0.1, "seen": 0.1}
NEAREST = 0.001  # below it the mean is C-SGD's


def distance(cell):
    """Tr Xi, which is none for C-SGD."""
    kind, _, knob = cell.partition(" ")
    if cell == STUDY.C_SGD or kind in ("centralized", "stopped", "critical", "quadratic"):
        return 0.0
    if kind in GRAPHS:
        return GRAPHS[kind] * int(knob)
    of_knob = {"share": lambda s: 0.02 / s, "until": lambda t: t / 3, "adaptive": lambda p: p / 50}
    return of_knob[kind](float(knob)) if kind in of_knob else DISTANCES[cell]


def rows(key, run, stream):
    cell, last = key["cell"], run.steps
    if cell == "critical":  # Gamma^2 is 0.005
        made_of = {"lr": 0.5, "gradient_variance": 0.64, "gradient_norm_squared": 0.0, "lambda_max": 1.0}
        return [{"step": last * i // 10, **made_of} for i in range(11)]
    spread = {"trace_xi": distance(cell)}
    return [*({"step": last * i // 10, **spread} for i in range(10)), {"step": last, **spread, **ends(key, stream)}]


def ends(key, stream):
    cell = key["cell"]
    seen = NEAREST if cell == "unseen" else max(NEAREST, distance(cell))
    trained = STUDY.STOPPED.get(cell, 1.0)
    found = {
        "hessian_trace": 5 * seen**-0.05 / trained**0.5 * stream.gauss(1, 1e-4),
        "train_loss_mean_model": 0.03 * seen**0.02 / trained * stream.gauss(1, 1e-4),
        "test_loss_mean_model": 0.2,
        "test_accuracy_mean_model": 0.95 + 0.01 * (seen > NEAREST) + stream.gauss(0, 1e-4),
        "lambda_max": 1.0,
    }
    if cell.startswith("adaptive"):
        found["hessian_trace"] *= 0.96
        found["train_loss_mean_model"] *= 0.99
    if cell == "early" and key["lr"] == 1.0:
        found["test_accuracy_mean_model"] -= 0.03
    return found | ({"train_loss_mean_model": 0.5} if cell.startswith("quadratic") else {})


def times(factor, name, **settings):
    return put(settings, **{name: lambda row: factor * row[name]})


TRACE, LOSS, ACCURACY = "hessian_trace", "train_loss_mean_model", "test_accuracy_mean_model"
FLATNESS, OPTIMISED = "flatness by the distance", "loss by the distance"  # over all cells, so one is enough
CHANGES = [
    (times(1.2, TRACE, cell="ring 16"), {"flatter", "flatter, loosest", "flatter at equal loss", FLATNESS}),
    (times(0.9, LOSS, cell="ring 16"), {"worse optimised, loosest", OPTIMISED}),
    (times(1.1, LOSS, cell="until 0.003"), {"below the critical distance", OPTIMISED}),
    (times(1.1, LOSS, cell="adaptive 3"), {"fading gossip: as well optimised", OPTIMISED}),
    (times(1.2, TRACE, cell="late"), {"late: flatter", FLATNESS}),
    (times(0.9, LOSS, cell="middle"), {"middle: worse optimised", OPTIMISED}),
    (times(0.9, ACCURACY, lr=0.5, cell="middle"), {"middle: more accurate"}),
    (times(1.1, ACCURACY, lr=1.0, cell="early"), {"early: less accurate"}),
    (times(0.9, ACCURACY, lr=1.0, cell="ring 16"), {"flatter, so more accurate"}),
    (times(0.9, TRACE, cell="centralized"), {"complete graph: C-SGD"}),
    (times(0.9, TRACE, cell="unseen"), {"unseen distance"}),
    (times(1.2, TRACE, cell="seen"), {"seen distance"}),
    (times(1.01, LOSS, cell="quadratic ring 16"), {"quadratic"}),
    (times(0.1, "gradient_variance", cell="critical"), {"below Γ²"}),
    (times(9.0, "gradient_variance", cell="critical"), {"above Γ²"}),
]
