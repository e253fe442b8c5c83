"""Sources of the covariance Xi for the perturbations of average-direction SAM, one class each.

Xi comes from the replicas of the run itself, from the recorded snapshots of an earlier run, or from the linear theory's
stationary value lr^2 Sigma S(P), with Sigma the covariance of the mini-batch gradients. A control has the trace of the
replicas' Xi alone.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import cached_property, lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from dsgd.ensemble.objective import Objective, batch_size_of
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.perturbations import Cloud, Noise, cloud
from dsgd.ensemble.state import When
from dsgd.errors import bad_value
from dsgd.storage.snapshots import read_snapshot, snapshot_path, snapshot_steps
from topologies import Topology, stationary_consensus
from topologies.spectral import Order

if TYPE_CHECKING:
    import torch
    from torch import Tensor


class Gaussian(Protocol):
    """A distribution N(0, Xi) of perturbations."""

    @property
    def size(self) -> int:
        """Return how many standard normal numbers one sample needs."""

    def offsets(self, coefficients: Tensor) -> Tensor:
        """Return samples (rows, d) for standard normal numbers (rows, size)."""


class Source(Protocol):
    """A source of the covariance Xi at each step."""

    def gaussian(self, objective: Objective, p: Params, noise: Noise, at: When) -> Gaussian | None:
        """Return N(0, Xi) at the step `at`; None if there is no perturbation yet."""


@dataclass(frozen=True)
class Replicas:
    """The covariance of the replicas of the D-SGD run at the current step."""

    def gaussian(self, objective: Objective, p: Params, noise: Noise, at: When) -> Gaussian | None:
        if noise.cloud is None:
            raise bad_value("source", "replicas", "another source: only D-SGD has replicas")
        return noise.cloud()


@dataclass(frozen=True)
class Isotropic:
    """Noise with the trace of the replicas' covariance, equal in all directions: a control for Xi's shape."""

    def gaussian(self, objective: Objective, p: Params, noise: Noise, at: When) -> Gaussian | None:
        if noise.cloud is None:
            raise bad_value("source", "isotropic", "another source: only D-SGD has replicas")
        return Spherical(p.layout.d, (noise.cloud().trace / p.layout.d).sqrt())


@dataclass(frozen=True)
class Spherical:
    """N(0, deviation^2 I) in `size` dimensions."""

    size: int
    deviation: Tensor

    def offsets(self, coefficients: Tensor) -> Tensor:
        return coefficients * self.deviation


@dataclass(frozen=True)
class Replay:
    """The covariance of the replicas of a recorded run, from its latest snapshot up to the current step.

    - `run`: the folder of a run that was trained with `snapshot_every`
    """

    run: str

    def __post_init__(self) -> None:
        if not self.steps:
            raise bad_value("run", self.run, "the folder of a run that was recorded with snapshot_every")

    @cached_property
    def steps(self) -> tuple[int, ...]:
        """Return the steps of the snapshots, ascending."""
        return tuple(snapshot_steps(Path(self.run)))

    def gaussian(self, objective: Objective, p: Params, noise: Noise, at: When) -> Gaussian | None:
        past = [step for step in self.steps if step <= at.step]
        if not past:
            return None
        path = snapshot_path(Path(self.run), past[-1])
        return _recorded(path, path.stat().st_mtime_ns, p.layout, p.matrix.dtype, p.matrix.device)

    def files(self) -> tuple[Path, ...]:
        """Return the snapshot files, which are among what decides a result."""
        return tuple(snapshot_path(Path(self.run), step) for step in self.steps)


@lru_cache(maxsize=2)
def _recorded(path: Path, written: int, layout: Layout, dtype: torch.dtype, device: torch.device) -> Cloud:
    """Load a snapshot and cache it with its axes until the next one; `written` is the file's time."""
    return cloud(read_snapshot(path, layout).matrix.to(device, dtype))


@dataclass(frozen=True)
class Stationary:
    """The covariance that `n` replicas on a graph reach in theory: Xi = lr^2 Sigma S(P).

    Sigma is the covariance of a replica's gradient noise, estimated on the mini-batch: a sample of N(0, Sigma) is one
    gradient of randomly weighted losses.

    - `graph`: the name of the graph, as in a run
    - `n`: the number of replicas
    - `weights`: the weight rule
    - `order`: the order of gradient and gossip in a step
    - `batch_size`: the mini-batch of one replica, in examples
    """

    graph: str = "ring"
    n: int = 16
    weights: str = "auto"
    order: Order = "consensus"
    batch_size: int = 32

    def __post_init__(self) -> None:
        if self.batch_size < 1:
            raise bad_value("batch_size", self.batch_size, "at least 1, the mini-batch of one replica")
        if not math.isfinite(self.consensus):
            raise bad_value("graph", self.graph, f"a connected graph: S(P) is infinite for this one with n = {self.n}")

    @property
    def topology(self) -> Topology:
        return Topology(self.graph, self.n, self.weights)

    @cached_property
    def consensus(self) -> float:
        """Return S(P), the stationary Tr Xi / (lr^2 sigma^2)."""
        return stationary_consensus(self.topology.matrix(), self.order)

    def gaussian(self, objective: Objective, p: Params, noise: Noise, at: When) -> Gaussian | None:
        return GradientNoise(objective, p, at.lr * math.sqrt(self.consensus / self.batch_size))

    def files(self) -> tuple[Path, ...]:
        """Return the files of the graph and its weights, if any."""
        return self.topology.files()


@dataclass(frozen=True)
class GradientNoise:
    """N(0, scale^2 Sigma_1), Sigma_1 the covariance of per-example gradients on the mini-batch of `objective` at p.

    The mini-batch must have at least two examples.
    """

    objective: Objective
    p: Params
    scale: float

    @property
    def size(self) -> int:
        return batch_size_of(self.objective)

    def offsets(self, coefficients: Tensor) -> Tensor:
        centred = coefficients - coefficients.mean(dim=1, keepdim=True)
        weights = centred.to(self.p.matrix) * (self.scale / math.sqrt(self.size - 1))
        return self.objective.loss_and_grad(self.p, weights)[1].matrix


SOURCES: dict[str, type[Source]] = {
    "replicas": Replicas,
    "replay": Replay,
    "stationary": Stationary,
    "isotropic": Isotropic,
}
