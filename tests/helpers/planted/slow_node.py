"""D-SGD takes 8 times AD-PSGD's seconds, and is 5 points behind at equal time. The slow node costs 4 with one class."""

from math import log2

from tests.helpers.planted.change import more, times

PRESET = {"preset": "standard", "seeds": 3, "tuning_seeds": (40,)}
ACCURACY, SECONDS = "test_accuracy_mean_model", "simulated_seconds"
LEFT_OUT = "D-SGD, slow node left out"


def rows(key, run, stream):
    slow, method = key["part"] == "tuning" or key["slow"], key["method"]
    lost = 5 * (method == "D-SGD, equal time") + 4 * (slow and (key["shares"], method) == ("one class each", "AD-PSGD"))
    lost += 7 * ((key["shares"], method) == ("one class each", LEFT_OUT))
    accuracy = stream.gauss(0.85 - (lost + abs(log2(run.learning_rate.lr / 0.02))) / 100, 1e-4)
    seconds = (80 if slow and method == "D-SGD" else 10) * stream.gauss(1, 1e-3)
    return [
        {"step": 0, SECONDS: 0.0, ACCURACY: 0.1},
        {"step": 50, SECONDS: seconds / 2, ACCURACY: 0.5},
        {"step": 100, SECONDS: seconds, ACCURACY: accuracy},
    ]


ESTIMATES = {"AD-PSGD is faster": (3, 0.01), "one class each: the slow node costs": (4, 0.05)}
JUDGED = {"part": "verdict", "shares": "equal shares"}
CHANGES = [
    (
        more({"part": "verdict", "method": LEFT_OUT}, **{ACCURACY: 0.03}),
        {
            "equal shares: leaving the node out is as good (post hoc)",
            "one class each: leaving the node out is worse (post hoc)",
        },
    ),
    (times({**JUDGED, "method": "AD-PSGD"}, SECONDS, 3), {"AD-PSGD is faster"}),
    (
        more({**JUDGED, "method": "D-SGD, equal time"}, **{ACCURACY: 0.05}),
        {"equal shares: AD-PSGD leads at equal time"},
    ),
    (more({**JUDGED, "slow": False}, **{ACCURACY: 0.02}), {"equal shares: the slow node costs nothing"}),
]
