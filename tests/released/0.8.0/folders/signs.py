"""Does the sign of the gradient keep replicas closer together?"""

from dataclasses import dataclass

import dsgd
from dsgd.models import Mlp
from dsgd.study import Report

question = "Is the consensus distance below 1 with sign gradients?"


@dataclass(frozen=True)
class Settings:
    seeds: int = 2
    seed: int = 0


presets = {"smoke": Settings()}


def runs(settings):
    def make(seed):
        return dsgd.Run(model=Mlp((2,)), algorithm="sign", n=4, lr=0.01, steps=2, dtype="float64", seed=seed)

    return dsgd.grid(make, seed=range(settings.seed, settings.seed + settings.seeds))


def report(settings, results):
    return Report([results.final("consensus_distance").sample.claim("close", "claim", None, 1.0, "mean below 1")])
