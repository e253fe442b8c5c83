"""Linear theory: Tr Xi = lr^2 tr Cov / B times n^0.4, and C-SGD sharper than the others at a larger learning rate."""

from tests.helpers.planted.change import put, times

PRESET = {"preset": "standard", "seeds": 3}
RING_OF_8 = 1.3858  # S(P)


def rows(key, run, stream):
    return [row(run, stream) | {"step": 0, "trace_xi": 100.0, "half_trace_h_xi": 100.0}, row(run, stream, late=True)]


def row(run, stream, late=False):
    lr = run.when(0).lr
    spread = lr**2 * (run.gradient_noise**2 or 6.0 / run.batch_size) * RING_OF_8 * 0.9 * (run.n / 8) ** 0.4
    if run.algorithm == "adapt_then_combine" and "complete" in repr(run.topology):
        spread = 1e-15
    sharp = 2 * lr**-0.2 * stream.gauss(1, 0.01)
    return {
        "step": run.steps,
        "trace_xi": spread * stream.gauss(1, 0.01),
        "half_trace_h_xi": spread * stream.gauss(1, 0.01) / 2,
        "gradient_variance": 6.0,
        "centralized_gradient_variance": 8.0,
        "lambda_max": sharp,
        "average_direction_sam_lambda_max": sharp,
        "centralized_lambda_max": 2.0,
        "hessian_trace": 20.0,
        "test_accuracy_mean_model": 0.9,
    } | ({"equivalence_slope_loss_gap": stream.gauss(3, 0.01)} if late else {})


REFUTED = {"mode A: regulariser does not fall"}
CHANGES = [
    (times({}, "trace_xi", 2), REFUTED | {"Tr Xi below linear theory"}),
    (
        put({}, half_trace_h_xi=lambda row: row["trace_xi"] ** -1),
        {"mode B: regulariser does not fall", "mode C: regulariser does not fall"},
    ),
]
ESTIMATES = {  # the powers that are planted
    "mode A: Tr Xi": (-1, 0.02),
    "mode B: Tr Xi grows": (0.4, 0.02),
    "mode C: Tr Xi grows": (1, 0.02),
    "constant noise": (0, 0.02),
    "mode C: Tr Xi at equal noise": (1, 0.02),
    "mode C: flatter than C-SGD": (-0.2, 0.02),
    "mode C: as flat as AD-SAM": (0, 0.02),
    "Tr Xi below linear theory": (0.9, 0.03),
}
GAPS = [  # metrics that are unavailable, and a claim that is then open
    ({}, "lambda_max", "mode C: flatter than C-SGD"),
    ({}, "equivalence_slope_loss_gap", "loss gap"),
]
