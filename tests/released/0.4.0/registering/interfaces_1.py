"""Adapted from docs/reference/interfaces.md and cost-model.md: a custom metric, and a custom network."""

from dataclasses import dataclass

import dsgd
from topologies import Wan


@dsgd.register("metric", "farthest")
@dataclass(frozen=True)
class Farthest:
    """The largest distance of a replica from the averaged model."""

    every: int | None = None

    def __call__(self, snapshot):
        away = snapshot.params.matrix - snapshot.params.matrix.mean(dim=0)
        return {"largest_distance": float(away.norm(dim=1).max())}


@dsgd.register("network", "far")
@dataclass(frozen=True)
class Far:
    """A wide-area network with long links."""

    latency: str = "200 ms"

    def speeds(self, n, seed):
        return Wan(latency=self.latency).speeds(n, seed)


result = dsgd.train(metrics=["farthest"], network="far", model="linear", n=4, batch_size=4, steps=3, dtype="float64")
last = result.history[-1]
print(f"{last['largest_distance']:.8f} {last['simulated_seconds']:.8f}")
