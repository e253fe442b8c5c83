"""Adapted from docs/python.md."""

import dsgd


def make(algorithm, seed, lr):
    return dsgd.Run(algorithm=algorithm, n=8, lr=lr, steps=10, dtype="float64", batch_size=8, seed=seed)


compared = {"algorithm": ["consensus", "centralized"], "seed": [1, 2]}
runs = dsgd.tune(make, lr=[0.5, 1, 2], by=["algorithm"], validation=300, tune_on={"seed": [0]}, **compared)
print(runs)  # the score of each rate
found = dsgd.sweep(runs, "runs/tuned")
ring, central = (found.final("test_accuracy_mean_model", algorithm=name) for name in compared["algorithm"])
print("at its rate", runs.rate(algorithm="consensus"), "the ring gains", ring.minus(central))
