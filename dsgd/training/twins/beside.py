"""What the twins take from one step of the replicas."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.ensemble.clipping import clipped
from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params, as_rows
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, State, When
from dsgd.gossip import Communicator
from dsgd.gradients import Gradient
from dsgd.stepping.step import estimate_gradients
from dsgd.training.run import Run
from topologies import Mean, MixingMatrix

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Beside:
    """A step that the replicas of this worker have just taken.

    Args:
        run: The run.
        communicator: Reaches the other workers, and knows no quarantine.
        at: The step's number and learning rate.
        w: The step's mixing matrix.
        objectives: The losses on the replicas' mini-batches, with their noise, for each size of mini-batches.
        points: The replicas' parameters at each gradient that their algorithm took; at least one.
        noise: Returns the replicas' random numbers, with the covariance of the rows given.
        borrowed: The memory of the replicas' optimizer after the step, if the twins take its second moments.
    """

    run: Run
    communicator: Communicator
    at: When
    w: MixingMatrix
    objectives: Sequence[tuple[list[int], Objective]]
    points: Sequence[Params]
    noise: Callable[[Params], Noise]
    borrowed: Memory | None = None

    def gradients(self, method: Gradient, state: State, noise: Noise, twin: str) -> tuple[State, Params]:
        """Return a twin's gradients (rows, d), each taken and clipped as that row's replica does, and its state."""
        state, found = estimate_gradients(method, self.objectives, noise, self.at, state, twin)
        return state, clipped(found.grads, self.run.clip_norm)

    def average(self, rows: Tensor) -> Tensor:
        """Return the mean over all n replicas in each of this worker's rows (rows, k)."""
        return self.communicator.mix(as_rows(rows), Mean(self.communicator.n)).matrix
