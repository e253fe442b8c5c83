"""Compare the runs of both scripts with the authors' logs: `python -m benchmarks.mnist.accuracy`, after the scripts.

1. Zhaoxian-Wu/IOS at e687969: the table and records of `TwoCastle_k=6_b=2_seed=40` with `LabelSeperation`.
2. epfml/byzantine-robust-decentralized-optimizer at 5387d60: outputs/dumbbell/exp/acc.csv, whose iteration 870 is
   step 900.

The tolerances were fixed before any run went past step 2,000 of the first experiment, or began the second.
"""

from __future__ import annotations

from collections.abc import Iterator
from statistics import fmean

import dsgd

Reference = tuple[float, float]  # an accuracy in %, and its tolerance in points

ROBUST: dict[str, Reference] = {
    "weighted mean, no attack": (91.73, 0.3),
    "weighted mean": (48.99, 5),
    "median": (74.55, 3),
    "Krum": (10.10, 1),
    "clipped gossip": (48.99, 5),
    "trimmed neighbours": (72.02, 3),
    "IOS": (91.66, 0.3),
}
DUMBBELL: dict[str, tuple[Reference, Reference]] = {  # of the averaged model, and of the first clique's average
    "weighted mean, IID": ((96.4, 2), (96.4, 6)),
    "weighted mean": ((93.6, 2), (69.0, 6)),
    "clipped gossip": ((93.8, 2), (71.4, 6)),
    "trimmed mean": ((86.9, 2), (50.7, 1)),
}
MODELS = {"averaged model": "test_accuracy_mean_model", "first clique": "test_accuracy_first_clique"}
HEAD = "| run | reference | tolerance | dsgd | agrees |\n| --- | --- | --- | --- | --- |"


def row(name: str, reference: Reference, accuracy: float, digits: int) -> str:
    expected, tolerance = reference
    verdict = "yes" if abs(100 * accuracy - expected) <= tolerance else "**no**"
    return f"| {name} | {expected:.{digits}f} | {tolerance} | {100 * accuracy:.{digits}f} | {verdict} |"


def robust_aggregation(folder: str) -> Iterator[str]:
    """Yield a row for each rule, with the mean of the last ten evaluations."""
    results = dsgd.load_runs(folder)
    for name, reference in ROBUST.items():
        (history,) = results.select(run=name).values()
        accuracy = fmean(evaluation["test_accuracy_replicas_mean"] for evaluation in history[-10:])
        yield row(name, reference, accuracy, digits=2)


def dumbbell(folder: str) -> Iterator[str]:
    """Yield two rows for each run."""
    results = dsgd.load_runs(folder)
    for name, references in DUMBBELL.items():
        (history,) = results.select(run=name).values()
        for (model, column), reference in zip(MODELS.items(), references, strict=True):
            yield row(f"{name}: {model}", reference, history[-1][column], digits=1)


if __name__ == "__main__":
    print(HEAD, *robust_aggregation("runs/robust-aggregation"), "", HEAD, *dumbbell("runs/dumbbell"), sep="\n")
