"""Sharpness calibrates, and D-SGD with it."""

from tests.helpers.planted.change import put

PRESET = {"preset": "standard", "seeds": 3}
SHARP = {  # accuracy, ECE, NLL, NLL after a temperature
    ("one", "SGD"): (0.84, 0.06, 0.50, 0.48),
    ("one", "weight"): (0.84, 0.045, 0.48, 0.48),
    ("one", "SAM"): (0.85, 0.05, 0.46, 0.44),
    ("one", "SAM-large"): (0.86, 0.04, 0.43, 0.42),
    ("one", "CSAM"): (0.855, 0.03, 0.44, 0.43),
    ("one", "CSAM-large"): (0.86, 0.03, 0.42, 0.42),
    ("ring", "SGD"): (0.85, 0.04, 0.46, 0.45),
    ("ring", "SAM-small"): (0.86, 0.03, 0.44, 0.42),
    ("ring", "CSAM-small"): (0.86, 0.03, 0.44, 0.42),
    ("ring", "SAM-large"): (0.86, 0.025, 0.42, 0.41),
    ("ring", "CSAM"): (0.86, 0.025, 0.42, 0.41),
    ("complete", "SGD"): (0.84, 0.06, 0.50, 0.48),
    ("recalibrated", "SGD"): (0.85, 0.042, 0.46, 0.45),
}


def rows(key, run, stream):
    values = dict(zip(("accuracy", "ece", "nll", "nll_calibrated"), SHARP[key["model"]], strict=True))
    values |= {"brier": 0.2, "ece_calibrated": 0.02, "temperature": 1.4}
    return [{f"{name}_mean_model": value + stream.gauss(0, 1e-3) for name, value in values.items()}]


def of(place, method, **values):
    return put({"model": (place, method)}, "_mean_model", **values)


CHANGES = [
    (of("one", "SAM-large", ece=0.06), {"SAM: ECE"}),
    (of("one", "SAM-large", accuracy=0.82), {"SAM: accuracy"}),
    (of("one", "SAM-large", nll_calibrated=0.5), {"SAM: NLL beyond a temperature"}),
    (of("one", "SAM", ece=0.03), {"CSAM beyond SAM: ECE"}),
    (of("one", "CSAM", accuracy=0.83), {"CSAM beyond SAM: accuracy"}),
    (of("one", "CSAM", nll=0.49), {"CSAM beyond the weight: NLL"}),
    (of("one", "CSAM", nll=0.55), {"CSAM: NLL", "CSAM beyond the weight: NLL"}),
    (of("one", "weight", ece=0.06), {"weight alone: ECE"}),
    (of("one", "weight", ece=0.02), {"CSAM beyond the weight: ECE"}),
    (of("complete", "SGD", ece=0.04), {"D-SGD beyond its small batches: ECE"}),
    (of("ring", "SAM-large", ece=0.05), {"ring, SAM: ECE"}),
    (of("ring", "CSAM", nll=0.5), {"ring, CSAM: NLL"}),
    (of("ring", "SAM-small", ece=0.05), {"ring, small radius, SAM: ECE"}),
    (of("ring", "CSAM-small", nll=0.5), {"ring, small radius, CSAM: NLL"}),
    (of("recalibrated", "SGD", ece=0.06), {"running statistics"}),
    (of("one", "SGD", temperature=1.0), {"SGD is overconfident"}),
    (of("one", "SGD", ece_calibrated=0.06), {"a temperature mends it"}),
]
