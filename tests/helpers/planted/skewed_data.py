"""Every method gains over the D-SGD beside it, but only on skewed data. Tuning likes the learning rate 0.1 best."""

from tests.helpers.planted.change import more

PRESET = {"preset": "standard", "seeds": 3}
GAINS = {"exact diffusion": 0.005, "gradient tracking": 0.01, "QG-DSGDm": 0.02, "momentum tracking": 0.03}
GAINS |= {"gradient tracking, momentum": 0.04}


def rows(key, run, stream):
    gain = 0.0 if key["part"] == "control" else GAINS.get(key["method"], 0.0)
    accuracy = 0.8 + gain - abs(run.learning_rate.lr - 0.1) / 2 + stream.gauss(0, 1e-4)
    return [{"test_accuracy_mean_model": accuracy, "bytes_sent": 1e9}]


def gains(method, points, part="verdict"):
    return more({"part": part, "method": method}, 0.01, test_accuracy_mean_model=points)


ESTIMATES = {"QG-DSGDm, beside D-SGD, momentum": (2.0, 0.02)}
CHANGES = [
    (gains("D-SGD, momentum", 3), {"QG-DSGDm, beside D-SGD, momentum"}),
    (gains("gradient tracking", 2, "control"), {"the same data: tracking gains nothing"}),
]
