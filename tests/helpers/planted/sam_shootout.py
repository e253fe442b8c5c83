"""SAM and its kin are best, on the ring by as much; SGD is last of those whose order matters."""

from random import Random

import pytest

from dsgd.study.runner import find_study
from tests.helpers.planted.change import put

STUDY = find_study("sam_shootout")
PRESET = {"preset": "standard", "seeds": 3, "tuning_seeds": 1, "lrs": (0.01, 0.03)}
PRESET |= {"plain_lrs": (0.01, 0.02, 0.03, 0.06, 0.1, 0.2)}
TUNED = {"SGD": (0.06, 0), "SGD-half": (0.1, 0), "SAM": (0.03, 0.06)}  # the other methods: all equally good
GOOD = {name: 0.9 - 0.004 * place for place, name in enumerate(("SAM", "ASAM", "FisherSAM", "VaSSO", "SSAM"))}
SHARPNESS = ("ece_mean_model", "nll_mean_model", "hessian_trace", "sharpness_ascent", "sharpness_average", "lambda_max")


def accuracy(key):
    name = key["method"]
    base = {"SGD-half": 0.82, "N(0,Xi)": 0.81}.get(name, GOOD.get(name, 0.8))
    if name not in GOOD and not name.startswith(("SGD", "random-0", "N(")):
        base += 0.002 * list(STUDY.METHODS).index(name)
    if key["setting"] == "clean" and name == "SGD-half":
        base = 0.79
    return base + 0.02 * (key["place"] == "ring")


def rows(key, run, stream):
    if key["part"] == "tuning":
        return [{"test_accuracy_mean_model": 0.7 + 0.1 * (key["knobs"] == pytest.approx(TUNED.get(key["method"], ())))}]
    return [measured(key, accuracy(key), stream)]


def measured(key, value, stream):
    """The noise of a seed is shared, and a radius of 0 adds none."""
    sharp = 10 * (1 - value) * (1 + 0.01 * stream.random())
    value += Random(str(key["seed"])).gauss(0, 1e-3) + (0 if key["method"] == "random-0" else stream.gauss(0, 1e-5))
    row = {"test_accuracy_mean_model": value, "test_accuracy_replicas_mean": value - 0.01}
    return dict.fromkeys(SHARPNESS, sharp) | row


def of(setting, place, method, value):
    runs = {"part": "verdict", "setting": setting, "place": place, "method": method}
    return lambda key, row: measured(key, value, Random(str(key))) if key.fits(runs) else {}


def turned(key, row):
    """Better and worse methods change places on the noisy ring."""
    moved = key.fits(NOISY_RING) and key["method"] in STUDY.METHODS and key["method"] != "N(0,Xi)"
    return measured(key, 1.7 - accuracy(key), Random(str(key))) if moved else {}


NOISY_RING, NOISY_ALONE = ({"part": "verdict", "setting": "noisy", "place": place} for place in ("ring", "alone"))
CHANGES = [
    (of("noisy", "alone", "ASAM", 0.78), {"noisy: ASAM above SGD"}),
    (of("noisy", "alone", "SGD-half", 0.95), {"noisy: SAM above SGD of as few steps"}),
    (of("clean", "alone", "SAM", 0.799), {"clean: SAM above SGD"}),
    (of("clean", "alone", "SGD-half", 0.81), {"half of the budget"}),
    (of("clean", "alone", "SGD-again", 0.77), {"SGD with other seeds"}),
    (of("noisy", "ring", "random-0", 0.7), {"radius 0 is SGD"}),
    (
        turned,
        {f"noisy, ring: SAM {than}" for than in ("above D-SGD", "flatter")}
        | {"noisy: the same order on the ring", "radius 0 is SGD"},
    ),
    (
        put(NOISY_ALONE, lambda_max=lambda row: 10 * row["test_accuracy_mean_model"]),
        {"noisy, alone: flatter is better", "noisy, alone: SAM flatter"},
    ),
]
