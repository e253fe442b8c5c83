"""As ImbSAM's authors published it, in accuracies of many-, medium- and few-shot classes."""

from dataclasses import replace
from random import Random

from dsgd.study.runner import find_study

PRESET = {"preset": "standard", "seeds": 3}
DATA = find_study("class_imbalance").presets["standard"].data
COUNTS = sorted((int(count) for count in replace(DATA, split=0).counts(10)), reverse=True)
ALONE, SMALL, RING = "one model", "one model, small start", "ring"
RAREST = "ImbSAM, tail of the few-shot classes"
LOCAL, SHARE = "ImbSAM, local counts", "ImbSAM, local counts, eta / n"
AS_PUBLISHED = {
    (ALONE, "SGD"): (97.3, 92.2, 61.2),
    (ALONE, "SGD, tail loss x 2"): (97.5, 93.2, 64.6),
    (ALONE, "SAM"): (97.7, 93.2, 60.2),
    (ALONE, "ImbSAM"): (97.0, 94.7, 67.0),
    (ALONE, "ImbSAM, tail loss x 2"): (96.8, 95.5, 70.2),
    (ALONE, RAREST): (97.0, 92.2, 63.2),
    (ALONE, "ImbSAM, radius too large"): (97.0, 35.0, 10.0),
    (SMALL, "SGD"): (97.0, 91.0, 52.0),
    (SMALL, "ImbSAM"): (97.0, 93.0, 56.0),
    (RING, "SGD"): (97.3, 92.2, 61.2),
    (RING, "SAM"): (97.7, 93.2, 61.2),
    (RING, "ImbSAM"): (97.0, 94.7, 67.0),
    (RING, RAREST): (97.0, 92.2, 64.0),
    (RING, LOCAL): (97.0, 92.7, 62.0),
    (RING, SHARE): (97.0, 93.7, 64.0),
}


def rows(key, run, stream):
    row = {"step": 414, "trace_xi": 1e-6 if key["place"] == RING else 0.0}
    row |= {"train_accuracy_mean_model": 1.0, "gauge_tail": 0.3}
    return [{"step": 0, "trace_xi": 0.0}, row | accuracies(key, AS_PUBLISHED[key["place"], key["method"]])]


def accuracies(key, points):
    """What a seed adds to all of its runs is more than what it adds to one."""
    easy, stream = Random(str(key["seed"])).gauss(0, 3), Random(str(key))
    many, medium, few = ((value + easy + stream.gauss(0, 0.01)) / 100 for value in points)
    by_class = [many] * 3 + [medium] * 3 + [few] * 4
    row = {"class_training_examples": COUNTS, "class_accuracies_mean_model": by_class}
    for group, value in {"many": many, "medium": medium, "few": few, "all": sum(by_class) / 10}.items():
        row |= {f"class_accuracy_{group}_{whose}": value for whose in ("mean_model", "replicas_mean")}
    return row


def of(place, method, *points):
    runs = {"place": place, "method": method}
    return lambda key, row: accuracies(key, points) if row["step"] and key.fits(runs) else {}


CHANGES = [
    (of(ALONE, "ImbSAM", 97.0, 98.0, 59.2), {"Few: ImbSAM above SGD"}),
    (of(ALONE, "ImbSAM", 92.0, 97.0, 69.0), {"Many: little lost"}),
    (of(ALONE, "ImbSAM, tail loss x 2", 96.8, 92.5, 63.0), {"ALL: ImbSAM above SGD, tail loss x 2"}),
    (of(ALONE, "SAM", 97.7, 93.2, 62.2), {"Few: SAM does not help"}),
    (of(SMALL, "ImbSAM", 97.0, 93.0, 47.0), {"Few: ImbSAM above SGD, small start"}),
    (of(RING, LOCAL, 97.0, 94.7, 69.0), {"ring, ALL: global counts above local"}),
    (of(RING, SHARE, 97.0, 94.7, 69.0), {"ring, ALL: global counts above local counts against eta / n"}),
    (of(RING, "SAM", 97.7, 97.0, 68.0), {"ring, ALL: ImbSAM above SAM"}),
    (
        of(RING, "ImbSAM", *AS_PUBLISHED[RING, "SGD"]),  # a ring on which nothing is gained
        {"ring, ALL: half of the gain is kept", "ring, ALL: ImbSAM above SAM"}
        | {f"ring, ALL: global counts above local{others}" for others in ("", " counts against eta / n")},
    ),
    (of(ALONE, "ImbSAM, radius too large", 97.0, 90.0, 60.0), {"Few: too large a radius ruins them"}),
    (of(ALONE, RAREST, 97.0, 96.7, 63.2), {"Medium: only the tail is helped"}),
    (of(RING, "SGD", 90.0, 85.0, 50.0), {"ring: label skew alone changes little"}),
    (
        of(RING, "SGD", 99.0, 97.0, 68.0),
        {
            "ring: label skew alone changes little",
            "ring, ALL: half of the gain is kept",
            "ring, Few: ImbSAM above D-SGD",
        },
    ),
]
