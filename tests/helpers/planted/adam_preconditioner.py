"""Average-direction SAM leaves twice the learning rate with one preconditioner for all, and else nine tenths."""

from tests.helpers.planted.change import put

PRESET = {"preset": "standard", "seeds": 3}
SINGLE, SHARED, BY_W = "own; twins with one AdamW", "averaged; twins borrow", "mixed by W; twins borrow"


def rows(key, run, stream):
    far = 0.0 if key["graph"] == "complete" and key["arm"] != SINGLE else 2.0 * stream.gauss(1, 1e-3)
    share = 2 * key["lr"] if key["arm"] == SHARED else 0.9
    return [{"centralized_distance": far, "average_direction_sam_distance": far * share * stream.gauss(1, 1e-3)}]


def leaves(arm, lr, share):
    return put({"graph": "ring", "arm": arm, "lr": lr}, average_direction_sam_distance=2 * share)


APART = put({"graph": "complete", "arm": BY_W}, average_direction_sam_distance=0.01)
ESTIMATES = {SHARED: (0.02, 1e-3), BY_W: (0.9, 0.01)}
CHANGES = [
    (leaves(SHARED, 0.005, 0.3), {SHARED}),
    (leaves(BY_W, 0.0025, 0.2), {BY_W}),
    (APART, {"Ξ = 0: an AdamW for each replica"}),
]
