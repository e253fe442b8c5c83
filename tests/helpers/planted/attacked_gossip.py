"""Each rule loses its points in the table to one attack, and 1 to the others. The best radius is 0.1."""

from tests.helpers.planted.change import more

PRESET = {"preset": "standard", "seeds": 3}
WORST, LOSS = "test_accuracy_replicas_worst", "test_loss_replicas_worst"
LOST = {
    ("no rule", "no attack"): 0,
    ("no rule", "honest mean"): 0,
    ("no rule", "sign flip"): 70,
    ("clipped gossip", "dissensus"): 3,
    ("CS+", "sign flip"): 8,
    ("trimmed mean", "a little is enough"): 6,
    ("no gossip", "no attack"): 40,
}


def rows(key, run, stream):
    if key["part"] == "tuning":  # a larger radius has the higher mean, and fails against one attack
        lost = {0.1: 5, 0.3: 9 * (key["attack"] == "sign flip")}.get(key["radius"], 20)
    else:
        lost = LOST.get((key["rule"], key["attack"]), 1)
    return [{"step": 10, WORST: stream.gauss(0.86 - lost / 100, 1e-4), LOSS: 0.4}]


ESTIMATES = {"no rule breaks down": (70, 0.05), "CS+ withstands": (32, 0.05), "trimmed mean is cheap": (1, 0.05)}
CHANGES = [
    (more({"rule": "CS+", "attack": "dissensus"}, **{WORST: -0.5}), {"CS+ withstands"}),
    (more({"rule": "trimmed mean", "attack": "no attack"}, **{WORST: -0.03}), {"trimmed mean is cheap"}),
    (more({"attack": "honest mean"}, **{WORST: -0.03}), {"attackers that send the honest mean do no harm"}),
]
