"""SSAM trains everywhere, and what is no SSAM at the least learning rate alone; SAM resists noise, as D-SGD does."""

from tests.helpers.planted.change import put

PRESET = {"preset": "standard", "seeds": 3}
ACCURACIES = ("test_accuracy_mean_model", "test_accuracy_replicas_worst")
STABLE = ("SSAM-U(0.5)", "SSAM-U(0.1)", "SSAM(0.5)")
RESISTS = {"SAM(0.5)": 0.9, "SSAM-U(1)": 0.9, "SSAM-U(0.5)": 0.88, "USAM(0.5)": 0.85}


def accuracy(place, method, lr, noise):
    if noise:
        on_ring = 0.85 if method == "SGD" else RESISTS.get(method, 0.8) + 0.1
        return on_ring if place == "ring" else RESISTS.get(method, 0.7)
    return 0.97 if method in STABLE or lr == 0.5 else 0.2


def rows(key, run, stream):
    value = accuracy(key["place"], key["method"], key["rate"][0], key["part"] == "noise") + stream.gauss(0, 1e-4)
    return [dict.fromkeys(ACCURACIES, value) | {"train_accuracy_mean_model": 0.99}]


def of(place, method, value, name, rate=None):
    """Another accuracy of a method at this learning rate and momentum; without them, under label noise."""
    runs = {"part": "sweep", "rate": rate} if rate else {"part": "noise"}
    change = put(runs | {"place": place, "method": method}, **dict.fromkeys(ACCURACIES, value))
    return change, REFUTED | {name}


REFUTED = {"saddle: SSAM sooner, every rho", "saddle: SSAM leaves what traps SAM"}  # as derived, whatever is trained
CHANGES = [
    of("one", "SSAM-U(0.5)", 0.9, "lr 1: SSAM-U trains", (1, 0)),
    of("one", "USAM(0.5)", 0.6, "lr 1: USAM breaks down", (1, 0)),
    of("one", "SSAM-U(0.5)", 0.95, "lr 0.5: SSAM-U like SGD", (0.5, 0)),
    of("one", "SSAM-U(0.5)", 0.25, "lr 2: SSAM-U(0.5) above SGD", (2, 0)),
    of("one", "SAM(0.5)", 0.9, "lr 1: SSAM(0.5) above SAM(0.5)", (1, 0)),
    of("one", "USAM(0.5)", 0.9, "lr 0.3, momentum 0.9: SSAM-U(0.5) above USAM(0.5)", (0.3, 0.9)),
    of("ring", "SSAM-U(0.5)", 0.9, "ring, lr 1: SSAM-U trains", (1, 0)),
    of("ring", "SGD", 0.9, "ring, lr 1: SSAM-U(0.5) above SGD", (1, 0)),
    of("ring", "USAM(0.5)", 0.9, "ring, lr 1: USAM breaks down", (1, 0)),
    of("ring", "SGD", 0.93, "ring, lr 0.5: SSAM-U like SGD", (0.5, 0)),
    of("ring", "SGD", 0.95, "ring, lr 2: SSAM-U(0.5) above SGD", (2, 0)),
    of("one", "SAM(0.1)", 0.8, "lr 0.5: all train", (0.5, 0)),
    of("one", "SGD", 0.8, "lr 2: SGD breaks down", (2, 0)),
    of("one", "SAM(0.5)", 0.75, "noise: SAM(0.5)"),
    of("one", "SSAM-U(1)", 0.75, "noise: SSAM-U(1)"),
    of("one", "USAM(0.5)", 0.7, "noise: SSAM-U like USAM"),
    of("equal", "SAM(0.5)", 0.1, "noise, equal replicas: SAM(0.5)"),
    of("equal", "SSAM-U(1)", 0.1, "noise, equal replicas: SSAM-U(1)"),
    of("ring", "SAM(0.1)", 0.8, "noise, ring: SAM(0.1)"),
    of("ring", "SAM(0.5)", 0.9, "noise, ring: SAM(0.5)"),
    of("ring", "SSAM-U(1)", 0.1, "noise, ring: SSAM-U(1)"),
    of("ring", "SGD", 0.75, "noise: D-SGD like SAM"),
    (put({"part": "noise"}, train_accuracy_mean_model=0.7), REFUTED | {"noise: SGD learns it by heart"}),
]
