"""The curvature of the training loss in the last layer, the head.

The loss does not depend on the scale of a layer before a normalisation. If its steps are too long, its weights grow and
its curvature falls, so the Hessian's largest eigenvalue says little about whether training can start. A head usually
has no such remedy. Its curvature is at least about the squared length of the mean feature over the number of classes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, ClassVar

from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.objective import Network
from dsgd.ensemble.rng import generator
from dsgd.errors import check_least
from dsgd.metrics.metric import Snapshot, Split, Values, check_every
from dsgd.metrics.numerics.hessian import largest_ritz_value

if TYPE_CHECKING:
    from torch import Tensor

PRODUCTS = 20  # the most Lanczos steps
TOLERANCE = 0.01
INVARIANT = 0.1  # the relative error of H w = -g that a normalisation's epsilon may cause


@dataclass(frozen=True)
class HeadCurvature:
    """Largest Hessian eigenvalue within the averaged model's last layer, `head_lambda_max`, and its name, `head_layer`.

    The loss is that of one mini-batch in training mode. The value is a lower bound of that loss's largest eigenvalue,
    and costs about one forward pass. SGD on the layer is stable only below the learning rate 2 / `head_lambda_max`.

    - `examples`: the number of training examples in the mini-batch, a fixed sample
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    by_workers: ClassVar[bool] = True

    examples: int = 128
    every: int | None = None

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=2)

    def __call__(self, snapshot: Snapshot) -> Values:
        matrix, statistics = snapshot.params.matrix, snapshot.mean_statistics
        mean = snapshot.peers.mean(matrix).to(matrix.dtype)[0]
        buffers = None if statistics is None else statistics[0]
        head = head_of(snapshot.network, mean, buffers, snapshot.train.head(self.examples))
        if head is None:
            return {"head_lambda_max": None, "head_layer": None}
        return {"head_lambda_max": head.curvature, "head_layer": head.layer}


@dataclass(frozen=True)
class Head:
    """A model's last layer: its name, its parameters' names, and the largest eigenvalue of the Hessian in these.

    It is `scale_invariant` if a normalisation follows it, as in a cosine classifier.
    """

    layer: str
    parameters: tuple[str, ...]
    curvature: float
    scale_invariant: bool


def head_of(
    network: Network, row: Tensor, buffers: Tensor | None, batch: Split, products: int = PRODUCTS
) -> Head | None:
    """Return the head of the model `row` (d,) on a mini-batch; None if the loss depends on no real parameter."""
    import torch

    constants = {} if buffers is None else network.statistics_layout.leaves(buffers)
    network = replace(network, constants=constants, during=None)
    plain = Plain(network)
    with torch.enable_grad(), plain.graph(row, network.inputs(batch.x, batch.y)) as (_, (outputs,)):
        losses = network.criterion_of(outputs, batch.y)
        weights = network.weights_of(batch.y)
        loss = (losses if weights is None else losses * weights).mean()
        leaves = {name: leaf for name, leaf in plain.real.leaves.items() if not leaf.is_complex()}
        last = _nearest(loss, leaves)
        if last is None:
            return None
        layer = last.rpartition(".")[0]
        # Parameters of the module itself belong to no common layer.
        names = tuple(name for name in leaves if name.rpartition(".")[0] == layer) if layer else (last,)
        return _measured(layer or last, loss, {name: leaves[name] for name in names}, products)


def _nearest(loss: Tensor, leaves: Mapping[str, Tensor]) -> str | None:
    """Return the name of the matrix that is the fewest operations away from the loss, else of any parameter.

    The order of a module's parameters need not be that of its forward pass, so autograd's graph is searched.
    """
    names = {id(leaf): name for name, leaf in leaves.items()}
    queue: deque[Any] = deque([loss.grad_fn] if loss.grad_fn else [])
    seen = set(queue)
    vector = None
    while queue:
        node = queue.popleft()
        name = names.get(id(getattr(node, "variable", None)))
        if name is not None and leaves[name].dim() > 1:
            return name
        vector = vector or name
        earlier = [before for before, _ in node.next_functions if before is not None and before not in seen]
        seen.update(earlier)
        queue.extend(earlier)
    return vector


def _measured(layer: str, loss: Tensor, parameters: Mapping[str, Tensor], products: int) -> Head:
    """Return the head with these parameters. A product with their Hessian passes only through what follows them."""
    import torch

    leaves = [*parameters.values()]

    def flat_gradient(of: Tensor, differentiable: bool) -> Tensor:
        found = torch.autograd.grad(of, leaves, retain_graph=True, create_graph=differentiable, materialize_grads=True)
        return torch.cat([part.flatten() for part in found])

    gradient = flat_gradient(loss, differentiable=True)
    if not gradient.requires_grad:  # the loss is linear
        return Head(layer, (*parameters,), 0.0, scale_invariant=False)

    def product(v: Tensor) -> Tensor:
        return flat_gradient(gradient @ v, differentiable=False)

    start = torch.from_numpy(generator(0, "head").standard_normal(len(gradient))).to(gradient.detach())
    curvature, _ = largest_ritz_value(product, start, products, TOLERANCE)

    # If L(c w) = L(w), then g(c w) = g(w) / c. Its derivative at c = 1 is H w = -g.
    w = torch.cat([leaf.detach().flatten() for leaf in leaves])
    invariant = (product(w) + gradient).norm() < INVARIANT * gradient.norm()
    return Head(layer, (*parameters,), curvature, bool(invariant))
