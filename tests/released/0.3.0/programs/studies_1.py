"""Adapted from docs/studies.md."""

from dataclasses import dataclass

import dsgd
from dsgd.study import Report
from dsgd.study.answers import Verdicts

question = "Does momentum increase the consensus distance at the same learning rate?"
METHODS = {"plain": (0.0, 0.1), "momentum": (0.9, 0.1), "momentum, lr / 10": (0.9, 0.01)}


@dataclass(frozen=True)
class Settings:
    seeds: int = 10
    seed: int = 100  # the first one
    steps: int = 200


presets = {"smoke": Settings(seeds=2, steps=20), "standard": Settings()}


def runs(settings):
    def make(method, seed):
        momentum, lr = METHODS[method]
        optimizer = {"name": "sgd", "momentum": momentum}
        return dsgd.Run(optimizer=optimizer, lr=lr, batch_size=8, steps=settings.steps, seed=seed, dtype="float64")

    return dsgd.grid(make, method=METHODS, seed=range(settings.seed, settings.seed + settings.seeds))


def report(settings, results):
    plain, momentum, slower = (results.final("consensus_distance", method=method) for method in METHODS)
    ratio, control = momentum.over(plain), slower.over(plain)
    claims = [
        ratio.sample.claim("same learning rate", "claim", 1.5, None, "ratio of the distances >= 1.5"),
        control.sample.claim("a tenth of it", "control", None, 1.5, "ratio of the distances <= 1.5"),
    ]
    tables = [results.summary("Last measurements", "method", ["consensus_distance", "test_accuracy_mean_model"])]
    figures = [results.curves("Consensus distance", "method", "consensus_distance")]
    raises = Verdicts.of(claims).verb("raise", "same learning rate")
    answer = f"Momentum {raises} the consensus distance by half or more. The factor is {ratio}."
    return Report(claims, tables, figures, answer=answer)


found = report(presets["smoke"], dsgd.sweep(runs(presets["smoke"]), "runs/momentum"))
print(found.answer)
