"""Loss landscapes: the training loss on a line or a plane around the mean model, and around each twin.

    loss(x, y) = L(w + x d_1 + y d_2),   x and y from -reach to reach
The directions d are, by kind,
    random        keyed Gaussians, filter-normalised: each filter (or row) of d has the norm of the weights' own filter,
                  without biases and normalisation parameters (Li et al. 2018, arXiv 1712.09913), so that
                  x = 1 changes every filter by its own length. Where nothing else trains, the paper's directions are
                  zero, so each of these tensors is then one filter
    eigenvectors  of the largest eigenvalues of the Hessian at w, of length 1
    replicas      the principal axes of the replicas' deviations from their mean, of length 1: no other plane through
                  the mean is closer to the replicas
The landscape of a twin is centred on the twin, with the mean model's grid. It uses the twin's own normalisation of the
same random numbers, its own eigenvectors, or the same axes of the replicas. Running statistics of batch normalisation
are those of the centre.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.kernels.arithmetic import tensor_float
from dsgd.ensemble.objective import Network
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import cloud
from dsgd.ensemble.rng import normal
from dsgd.errors import bad_value, check_least, check_most
from dsgd.metrics.accuracy import ROWS_AT_ONCE, evaluate
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.metric import Snapshot, Split, Values, check_every
from dsgd.metrics.numerics.hessian import top_eigenvalues
from dsgd.metrics.numerics.probe_loss import NUMBERS_AT_ONCE, ProbeLoss, computes_in_float32, named, probe_losses
from dsgd.metrics.numerics.training_loss import Tick, silent

if TYPE_CHECKING:
    from torch import Tensor

ROOM = 1.25  # size of the replicas' plane relative to the farthest replica
LEAST_RISE = 1e-3  # of the loss over the grid, relative, of which float32 still gives about four digits
ROUNDING = 1e-13  # relative difference of float64 losses that count as equal


def landscape(centre: Tensor, directions: Tensor, at: Tensor, loss: Callable[[Tensor], Tensor]) -> Tensor:
    """Return the loss at centre (d,) + c @ directions for all coordinates c of the grid.

    `loss` maps rows (m, d) to (m,). Along one direction (1, d) it follows the order of `at` (points,). On a plane (2,
    d) the value at x = at[i], y = at[j] is number j points + i of points^2.
    """
    import torch

    c = torch.cartesian_prod(*[at] * len(directions)).view(-1, len(directions)).flip(1)
    blocks = c.split(max(1, NUMBERS_AT_ONCE // len(centre)))
    return torch.cat([loss(centre + block @ directions) for block in blocks])


def is_constant(losses: Sequence[float | None]) -> bool:
    """True if the losses are finite and equal up to rounding, so that their landscape shows nothing."""
    finite = [loss for loss in losses if loss is not None and math.isfinite(loss)]
    if not finite or len(finite) < len(losses):
        return False
    return math.isclose(min(finite), max(finite), rel_tol=ROUNDING)


def filter_normalised(noise: Params, centre: Params) -> Tensor:
    """Scale each filter of `noise` (k, d) to the norm of that in `centre` (1, d).

    Vectors and scalars, such as biases, get zeros unless nothing else trains. A filter of zeros always gets zeros.
    """
    import torch

    perturbed = centre.layout.weight_names or centre.layout.names

    def scaled(name: str) -> Tensor:
        filters, own = _filters(noise[name]), _filters(centre[name])
        factors = own.norm(dim=2, keepdim=True) / filters.norm(dim=2, keepdim=True) if name in perturbed else 0.0
        return (filters * factors).flatten(1)

    return torch.cat([scaled(name) for name in noise], dim=1)


def _filters(leaf: Tensor) -> Tensor:
    """Reshape a tensor (rows, ...) to (rows, filters, numbers).

    Its first axis counts filters; a vector or number is one filter.
    """
    return leaf.flatten(2) if leaf.dim() > 2 else leaf.reshape(len(leaf), 1, -1)


def principal_axes(rows: Tensor) -> Tensor:
    """Return the principal axes of the rows (n, d), of length 1, the widest first, with fixed signs: (rank, d)."""
    axes = cloud(rows).axes.flip(0)
    return with_signs(axes / axes.norm(dim=1, keepdim=True))


def with_signs(axes: Tensor) -> Tensor:
    """Fix the signs of the axes (k, d), so that the largest number of each is positive."""
    # The biases of two classes have opposite entries. The first counts, or rounding would mirror the landscape.
    sizes = axes.abs()
    is_largest = sizes >= (1 - 1e-5) * sizes.amax(dim=1, keepdim=True)
    largest = axes.gather(1, is_largest.byte().argmax(dim=1, keepdim=True))
    return axes * largest.sign()


@dataclass(frozen=True)
class Directions:
    """Directions (k, d), with k at most the number requested, and the default range of the grid along them."""

    rows: Tensor
    reach: float


def random_directions(around: ProbeLoss, replicas: Tensor, count: int, seed: int) -> Directions:
    """Filter-normalised random directions: each filter is as long as the model's own.

    They are Gaussian, and come from the same random numbers around every model.
    """
    import torch

    noise = torch.stack([normal((around.own.d,), seed, "landscape", k) for k in range(count)]).to(around.point)
    return Directions(filter_normalised(Params(noise, around.own), Params(around.point[None], around.own)), 1.0)


def eigenvectors(around: ProbeLoss, replicas: Tensor, count: int, seed: int) -> Directions:
    """The top eigenvectors of the Hessian at the model; fewer if the iteration did not find as many."""
    found = top_eigenvalues(around.hessian, count, seed)
    rises = len(found.values) > 0 and float(found.values[0]) > 0
    return Directions(with_signs(found.vectors), math.sqrt(2 / float(found.values[0])) if rises else 1.0)


def replica_directions(around: ProbeLoss, replicas: Tensor, count: int, seed: int) -> Directions:
    """The directions in which the replicas differ most; none if they are equal up to rounding."""
    if equal_up_to_rounding(replicas):
        return Directions(around.point.new_zeros(0, around.own.d), 1.0)
    axes = principal_axes(replicas.double())[:count]
    return Directions(axes, ROOM * float(coordinates(replicas, axes).abs().max()))


def coordinates(rows: Tensor, axes: Tensor) -> Tensor:
    """Return coordinates of the rows (n, d) relative to their mean along orthonormal axes (k, d); shape (n, k)."""
    return cloud(rows.double()).deviations @ axes.T


@dataclass(frozen=True)
class Kind:
    """A kind of landscape: the function `directions(around, replicas, count, seed)`, and the labels of its two axes."""

    directions: Callable[[ProbeLoss, Tensor, int, int], Directions]
    x_label: str
    y_label: str


KINDS: dict[str, Kind] = {
    "random": Kind(random_directions, "random direction 1 (filter norms)", "random direction 2 (filter norms)"),
    "eigenvectors": Kind(eigenvectors, "Hessian eigenvector 1 (distance)", "Hessian eigenvector 2 (distance)"),
    "replicas": Kind(replica_directions, "replicas' axis 1 (distance)", "replicas' axis 2 (distance)"),
}


@dataclass(frozen=True)
class Landscape:
    """Training loss on a line or a plane around the averaged model and around each twin.

    `landscape_KIND_loss` and `TWIN_landscape_KIND_loss` are the losses at the coordinates
    `landscape_KIND_at`. On a plane, number j points + i of the values is that at x = at[i], y = at[j]. Values that are
    not finite are None. A float32 run is measured in float32, unless the losses overflow or are nearly equal.
    A grid with an even number of points misses the model itself, whose loss is then `landscape_KIND_centre`.

    For eigenvectors and replicas, `_replicas_x` and, on a plane, `_replicas_y` are the replicas' own coordinates, and
    `_replicas_share` is the share of Tr Xi along these directions. There are no values if there are fewer directions
    than dimensions: two replicas span a line, and equal ones nothing.

    - `kind`: the directions: random, eigenvectors or replicas (`dsgd list landscapes`)
    - `dimensions`: 1 for a line, 2 for a plane
    - `points`: the number of coordinates along each dimension
    - `reach`: the largest coordinate. The default is 1 for random directions, the point where the quadratic model along
      the first eigenvector has risen by 1, or 1.25 times the distance of the farthest replica.
    - `examples`: the number of training examples for the loss, a fixed sample
    - `seed`: the seed of random directions
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    kind: str = "random"
    dimensions: int = 2
    points: int = 31
    reach: float | None = None
    examples: int = 1000
    seed: int = 0
    every: int | None = 0

    apart: ClassVar[tuple[str, ...]] = ("kind",)

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1)
        if self.kind not in KINDS:
            raise bad_value("kind", self.kind, f"one of {', '.join(KINDS)}")
        if self.dimensions not in (1, 2):
            raise bad_value("dimensions", self.dimensions, "1 or 2")
        check_least(self, points=2)
        check_most(self, points=1000)
        if self.reach is not None and not 0 < self.reach < math.inf:
            raise bad_value("reach", self.reach, "a number above 0 and finite")

    @property
    def work(self) -> int:
        """Return the number of losses for one model."""
        return int(self.points**self.dimensions)

    def __call__(self, snapshot: Snapshot) -> Values:
        values = self.measure(snapshot)
        losses = values.get("landscape_random_loss")
        if isinstance(losses, list) and is_constant(losses):
            warnings.warn(
                "landscape: the loss is constant along random directions; try kind=eigenvectors", stacklevel=2
            )
        return values

    def reach_at(self, snapshot: Snapshot) -> float:
        """Return the largest coordinate of the grid around the averaged model."""
        if self.reach is not None:
            return self.reach
        around = probe_losses(snapshot, self.examples)[""]
        return KINDS[self.kind].directions(around, snapshot.params.matrix, self.dimensions, self.seed).reach

    def measure(self, snapshot: Snapshot, tick: Tick = silent) -> Values:
        """Return the columns, and tell `tick` of the losses that are taken."""
        import torch

        prefix, replicas = f"landscape_{self.kind}", snapshot.params.matrix
        models = probe_losses(snapshot, self.examples)
        directions = KINDS[self.kind].directions
        along = {name: directions(around, replicas, self.dimensions, self.seed) for name, around in models.items()}
        if any(len(found.rows) < self.dimensions for found in along.values()):
            return {}
        reach = along[""].reach if self.reach is None else self.reach
        at = torch.linspace(-reach, reach, self.points, dtype=torch.float64)
        values: Values = {f"{prefix}_at": at.tolist()}
        judged = snapshot.judged()
        for name, around in models.items():
            grid = partial(landscape, around.point, along[name].rows, at.to(around.point))
            if computes_in_float32(snapshot):
                centre = judged.twins[name] if name else judged.mean
                examples = Split(around.split.x.to(replicas.dtype), around.split.y)
                evaluated = partial(_evaluated, judged.network, centre, examples)
                found = grid(_in_blocks(evaluated, tick))
                if not _is_resolved(found):
                    found = grid(around.losses)
            else:
                found = grid(_in_blocks(around.losses, tick))
            values[named(name, f"{prefix}_loss")] = [loss if math.isfinite(loss) else None for loss in found.tolist()]
            if self.points % 2 == 0:
                own_loss = float(around.losses(around.point[None]))
                values[named(name, f"{prefix}_centre")] = own_loss if math.isfinite(own_loss) else None
        return values | ({} if self.kind == "random" else _of_replicas(prefix, replicas, along[""].rows))

    def try_out(self, snapshot: Snapshot) -> Values:
        """Take the losses of the replicas, and for eigenvectors one product with the Hessian."""
        around = probe_losses(snapshot, self.examples)[""]
        if self.kind == "eigenvectors":
            around.hessian.products(around.point[None])
        around.losses(snapshot.params.matrix.double())
        return {}


def _evaluated(network: Network, centre: Params, split: Split, rows: Tensor) -> Tensor:
    """Return the losses at parameters (k, d) with the buffers of `centre`, by the fused passes of an evaluation."""
    points = centre.matrix.to(split.x.dtype).repeat(len(rows), 1)
    points[:, : rows.shape[1]] = rows
    with tensor_float(allowed=False, cuda=rows.is_cuda):
        return evaluate(network, centre.like(points), split)[0]


def _in_blocks(loss: Callable[[Tensor], Tensor], tick: Tick) -> Callable[[Tensor], Tensor]:
    """Return the same function of rows, which reports its progress after each block of an evaluation."""
    import torch

    def counted(rows: Tensor) -> Tensor:
        found = []
        for block in rows.split(ROWS_AT_ONCE):
            found.append(loss(block))
            tick(len(block))
        return torch.cat(found)

    return counted


def _is_resolved(losses: Tensor) -> bool:
    """True if float32 losses are finite, and differ by much more than their rounding error."""
    rise = float(losses.max() - losses.min())
    return math.isfinite(rise) and rise > LEAST_RISE * max(1.0, float(losses.abs().max()))


def _of_replicas(prefix: str, replicas: Tensor, axes: Tensor) -> Values:
    """Return the replicas' coordinates, and the share of their squared distances from the mean along these axes."""
    found, trace = coordinates(replicas, axes), float(cloud(replicas.double()).trace)
    values: Values = {f"{prefix}_replicas_{axis}": found[:, k].tolist() for k, axis in enumerate("xy"[: len(axes)])}
    share = float(found.square().sum()) / (len(found) * trace) if trace else None
    return values | {f"{prefix}_replicas_share": share}
