"""A slow head prevents the collapse. From scratch D-SGD is less accurate, but has a lower test loss and ECE.

In the protocol the accuracies are the published ones, and the prediction holds.
"""

from tests.helpers.planted.change import more, put

PRESET = {"preset": "standard", "seeds": 3, "parts": ("cause", "generalization", "protocol")}
TUNED = {"C-SGD, lr 0.1": 0.77, "C-SGD": 0.24, "ring": 0.3, "C-SGD, slow head": 0.75, "ring, slow head": 0.54}
PROTOCOL = {"C-SGD": 0.88, "ring": 0.92, "grid": 0.925, "exponential": 0.937, "spectral_sam": 0.915}
ACCURACY = "test_accuracy_mean_model"


def rows(key, run, stream):
    method, noise = key["method"], stream.gauss(0, 1e-5)
    if key["part"] == "generalization":
        losses = (2.0, 0.1, 0.01, 0.001) if method == "C-SGD" else (2.0, 0.5, 0.1, 0.01)
        return [from_scratch(step, loss, method != "C-SGD", noise) for step, loss in enumerate(losses)]
    accuracy = TUNED.get(method, 0.74)
    if key["part"] == "protocol":
        accuracy = PROTOCOL.get(method, 0.935) if key["batch_size"] == 32 else 0.94
    spike = 40.0 if method in ("C-SGD", "ring") else 2.5
    return [
        {"step": 0, "running_loss": None, "head_lambda_max": 40.0},
        {"step": 1, "running_loss": spike + noise},
        {"step": 2, "running_loss": 0.5, ACCURACY: accuracy + noise, "rotated_test_accuracy": accuracy + 2 * noise},
    ]


def from_scratch(step, loss, gossips, noise):
    """At equal training loss, gossip lowers the test loss by 0.1; C-SGD's longer training adds as much again."""
    test_loss = 0.8 + 0.1 * (loss < 0.01) - 0.1 * gossips + noise
    row = {"step": step}
    for name, value in {
        "train_loss": loss,
        "test_loss": test_loss,
        "test_accuracy": 0.84 - gossips / 100 + noise,
    }.items():
        row |= dict.fromkeys((f"{name}_mean_model", f"rotated_{name}", f"spectral_sam_{name}"), value)
    for name, value in {"ece": test_loss / 10, "nll_calibrated": 0.5 + noise}.items():
        row |= {f"{name}_{whose}": value for whose in ("mean_model", "rotated", "spectral_sam")}
    return row


def of(part, method):
    return {"part": part, "method": method}


RING = of("generalization", "ring")
REFUTED = {"ring: more accurate", "exponential: more accurate"}
ESTIMATES = {
    "C-SGD collapses": (53, 0.3),
    "ring: lower test loss": (-0.2, 0.005),
    "ring: lower test loss at equal training loss": (-0.1, 0.005),
    "ring: lower ECE at equal training loss": (-1.0, 0.05),
    "protocol: the slow head restores C-SGD": (5.5, 0.2),
    "protocol: spectral_sam reproduces the ring": (0.875, 0.05),
}
CHANGES = [
    (more(of("cause", "C-SGD"), **{ACCURACY: 0.45}), REFUTED | {"C-SGD collapses"}),
    (more(of("cause", "C-SGD, slow head"), **{ACCURACY: -0.1}), REFUTED | {"the slow head restores it"}),
    (put(of("cause", "C-SGD, flat head"), running_loss=9.0), REFUTED | {"a flat head has no spike"}),
    (more(RING, **{ACCURACY: 0.03}), {"exponential: more accurate"}),
    (more(RING, ece_mean_model=0.015), REFUTED | {"ring: lower ECE at equal training loss"}),
    (more(RING, rotated_test_loss=0.2), REFUTED | {"ring: rotated reproduces it"}),
    (
        more(of("protocol", "C-SGD, slow head"), **{ACCURACY: -0.04}),
        REFUTED | {"protocol: the slow head restores C-SGD"},
    ),
]
