"""What the paper says, and of the ring what the pilot found."""

from tests.helpers.planted.change import put

PRESET = {"preset": "standard", "seeds": 3, "seed": 0}
PAPER, DECAY = "as in the paper", "GD with weight decay"
ENDS = {  # trace, accuracy, training loss
    (PAPER, "no bias", "1-SAM"): (27, 0.999, 5e-4),
    (PAPER, "no bias", DECAY): (66, 0.999, 7e-3),
    (PAPER, "bias", "1-SAM"): (22.8, 0.7, 5e-4),
    (PAPER, "bias", DECAY): (75, 0.98, 7e-3),
    (PAPER, "sim-LN", "1-SAM"): (2.03, 0.98, 1e-4),
    (PAPER, "sim-BN", "1-SAM"): (8.8, 1.0, 1e-3),
    ("one model", "bias", "1-SAM"): (24, 0.9, 5e-4),
    ("one model", "bias", "SGD"): (110, 0.63, 1e-6),
    ("one model", "no bias", "1-SAM"): (30, 0.95, 5e-4),
    ("ring", "bias", "1-SAM"): (25, 0.82, 5e-4),
    ("ring", "bias", "SGD"): (140, 0.61, 1e-6),
    ("ring", "no bias", "1-SAM"): (35, 0.83, 5e-4),
    ("ring", "no bias", "SGD"): (140, 0.61, 1e-6),
    ("C-SGD", "bias", "1-SAM"): (25, 0.82, 5e-4),
    ("C-SGD", "bias", "SGD"): (140, 0.61, 1e-6),
    ("C-SGD", "no bias", "1-SAM"): (35, 0.83, 5e-4),
}


def rows(key, run, stream):
    """The last row, and the one in the middle of sim-LN's stages."""
    trace, accuracy, loss = ENDS[key["place"], key["layers"], key["method"]]
    row = {
        "step": run.steps,
        "gauss_newton_trace": trace * stream.gauss(1, 1e-3),
        "test_accuracy_mean_model": accuracy - 1e-4 * stream.random(),
        "train_loss_mean_model": loss * stream.uniform(0.9, 1.1),
        "head_l1": stream.gauss(2, 1e-3),
        "tail_share": 0.1,
        "consensus_distance": 0.1,
    }
    return [row | {"step": run.steps // 3, "test_accuracy_mean_model": 0.8 + 1e-3 * stream.random()}, row]


def only(layers, method="1-SAM", place=PAPER, last=True, **values):
    """Other values in the last row of these runs, or in the one before."""
    full = {"accuracy": "test_accuracy_mean_model", "trace": "gauss_newton_trace", "loss": "train_loss_mean_model"}
    runs = {"place": place, "layers": layers, "method": method}
    change = put(runs, **{full.get(name, name): value for name, value in values.items()})
    return lambda key, row: change(key, row) if (row["test_accuracy_mean_model"] // 0.001 != 800) == last else {}


CHANGES = [
    (only("no bias", accuracy=0.9), {"no bias, 1-SAM: accuracy"}),
    (only("no bias", trace=40.0), {"no bias, 1-SAM: Tr H"}),
    (only("bias", trace=24.0), {"bias, 1-SAM: Tr H"}),
    (only("bias", trace=20.0), {"bias, 1-SAM: Tr H"}),
    (only("bias", accuracy=0.99), {"bias, 1-SAM: accuracy", "bias: flatter and worse", "sim-LN above bias, 1-SAM"}),
    (only("bias", DECAY, trace=30.0), {"bias: decay is sharper"}),
    (only("bias", DECAY, accuracy=0.6), {"bias, decay: accuracy", "bias: flatter and worse"}),
    (only("sim-LN", trace=2.5), {"sim-LN, 1-SAM: Tr H"}),
    (only("sim-LN", accuracy=0.6), {"sim-LN, 1-SAM: accuracy", "sim-LN above bias, 1-SAM"}),
    (only("sim-LN", last=False, accuracy=0.95), {"sim-LN, 1-SAM: accuracy before"}),
    (only("sim-BN", accuracy=0.9), {"sim-BN, 1-SAM: accuracy"}),
    (only("sim-BN", head_l1=3.0), {"sim-BN, 1-SAM: head"}),
    (only("sim-BN", trace=12.0), {"sim-BN, 1-SAM: Tr H"}),
    (only("bias", loss=0.5), {"bias, 1-SAM: fits"}),
    (only("no bias", DECAY, accuracy=0.9), {"no bias, decay: accuracy"}),
    (only("bias", "SGD", "one model", trace=25.0), {"one model, bias: plain gradients do not flatten"}),
    (only("bias", "SGD", "ring", trace=25.0), {"ring, bias: spread does not flatten"}),
    (only("bias", "SGD", "ring", accuracy=0.9), {"ring, bias: 1-SAM is better than SGD"}),
    (only("bias", place="ring", accuracy=0.95), {"ring, bias, 1-SAM: as accurate as C-SGD"}),
    (only("no bias", place="ring", accuracy=0.7), {"ring, no bias, 1-SAM: as accurate as C-SGD"}),
    (only("bias", place="one model", accuracy=0.7), {"bias: 1-SAM averaged over examples is behind"}),
]
