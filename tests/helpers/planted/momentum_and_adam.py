"""Average-direction SAM leaves a hundredth of the learning rate unexplained, and under AdamW everything."""

from tests.helpers.planted.change import put

PRESET = {"preset": "standard", "seeds": 3}


def rows(key, run, stream):
    share = 1.0 if key["optimizer"] == "AdamW" else key["lr"] / 100
    return [{"centralized_distance": 2.0, "average_direction_sam_distance": 2 * share * stream.gauss(1, 1e-3)}]


def leaves(optimizer, share):
    return put({"optimizer": optimizer}, average_direction_sam_distance=2 * share)


REFUTED = {"AdamW"}
ESTIMATES = {"momentum": (0.0005, 1e-5), "AdamW": (1.0, 0.01)}
CHANGES = [(leaves("momentum", 0.6), {"AdamW", "momentum"}), (leaves("AdamW", 0.02), set())]
