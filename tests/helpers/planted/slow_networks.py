"""Each method arrives after its seconds in the table, in its second variant at the rate 0.05. Others take longer."""

from tests.helpers.planted.change import put, times

PRESET = {"preset": "standard", "seeds": 3, "tuning_seeds": (40,)}
ACCURACY, SECONDS = "test_accuracy_mean_model", "simulated_seconds"
ARRIVALS = {
    "datacenter": {"all-reduce SGD": 1},
    "wan": {"all-reduce SGD": 32, "D-SGD": 16, "CHOCO": 8, "DiLoCo": 4, "NoLoCo": 2},
    "wan-direct": {"all-reduce SGD": 8, "DiLoCo": 1},
    "failing-direct": {"all-reduce SGD": 12, "DiLoCo": 1.5},
    "failing": {"all-reduce SGD": 16, "D-SGD": 32, "shared mask": 8, "DiLoCo": 2},
}
WORSE = {"momentum", "ring", "5 local steps", "sign", "25 %"}


def rows(key, run, stream):
    if key["part"] == "control":
        return [{"step": 10, ACCURACY: stream.gauss(0.7, 1e-3)}]
    slower = (1 + (key["part"] == "tuning" and key["variant"] in WORSE)) * (1 + (run.learning_rate.lr != 0.05))
    seconds = ARRIVALS[key["network"]].get(key["method"], 8) * slower * stream.gauss(1, 1e-3)
    return [
        {"step": 100 * slower * k, SECONDS: seconds * k, "bytes_sent": 1000 * k, ACCURACY: accuracy}
        for k, accuracy in enumerate((0.1, 0.83, 0.84))
    ]


ESTIMATES = {"wan: DiLoCo before all-reduce SGD": (3.0, 0.01), "failing: shared mask before D-SGD": (2.0, 0.01)}
CHANGES = [
    (times({"network": "wan-direct", "method": "DiLoCo"}, SECONDS, 3), {"wan-direct: DiLoCo before NoLoCo (post hoc)"}),
    (
        times({"part": "verdict", "network": "wan", "method": "DiLoCo"}, SECONDS, 6),
        {"wan: DiLoCo before all-reduce SGD"},
    ),
    (put({"part": "control"}, **{ACCURACY: lambda row: row[ACCURACY] + 0.2}), {"never mixing"}),
]
