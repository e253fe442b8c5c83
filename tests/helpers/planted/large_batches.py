"""The ring is worse than C-SGD, ATC a little better, the more so the larger the batch. With momentum both are worse.

All accuracies follow from the training loss. Tuning likes the learning rate 0.4 best, 0.04 for LAMB and 0.1 with
momentum.
"""

from tests.helpers.planted.change import put

PRESET = {"preset": "standard", "seeds": 3, "tuning_seeds": (0, 1)}
GAINS = {"ring": -0.02, "ring, ATC": 0.005, "lazy ring": -0.006, "SAM": -0.025, "LAMB": 0.05}
GAINS |= {"C-SGD, momentum": 0.02, "ring, momentum": 0.016, "ring, ATC, momentum": 0.013}
TWIN = {"loss": 0.02, "lambda_max": 8.0}  # AD-SAM's training loss above the ring's, and its sharpness


def rows(key, run, stream):
    best = 0.04 if key["method"] == "LAMB" else 0.1 if "momentum" in key["method"] else 0.4
    gain = GAINS.get(key["method"], 0.0) * (1.0 if key["batch"] == 8192 else 0.3) - abs(key["lr"] - best) / 100
    last = 0.45 - gain + stream.gauss(0, 1e-5) * (key["method"] != "complete graph, ATC")
    return [row(last + ahead) for ahead in (1.5, 0.6, 0.2, 0.0)]


def row(loss):
    return {
        "train_loss_mean_model": loss,
        "test_accuracy_mean_model": 1.25 - loss,
        "lambda_max": 10.0,
        "half_trace_h_xi": 0.01,
        "average_direction_sam_train_loss": loss + TWIN["loss"],
        "average_direction_sam_test_accuracy": 1.25 - loss - TWIN["loss"],
        "average_direction_sam_lambda_max": TWIN["lambda_max"],
    }


def but(method, **changes):
    return put({"part": "verdict", "method": method}, **changes)


WORSE = {"test_accuracy_mean_model": lambda row: row["test_accuracy_mean_model"] - 0.02}
REFUTED = {"ring: more accurate", "ring: the better, the larger the batch", "AD-SAM: more accurate"}
REFUTED |= {"ring, momentum: more accurate", "ring, ATC, momentum: more accurate"}
CHANGES = [
    (but("ring, ATC", **WORSE), REFUTED | {"ring, ATC: more accurate", "ring, ATC: generalises alike"}),
    (but("ring, momentum", test_accuracy_mean_model=0.9), REFUTED - {"ring, momentum: more accurate"}),
    (but("lazy ring", test_accuracy_mean_model=0.7), REFUTED | {"lazy ring: above the ring"}),
]
