"""The training loss as a function of the parameters around one model, in float64, for curvature and sharpness."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING

from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.params import Layout, Params
from dsgd.metrics.metric import Snapshot, Split
from dsgd.metrics.numerics.hessian import Hessian, Loss

if TYPE_CHECKING:
    from torch import Tensor

EXAMPLES_AT_ONCE = 2048  # in one part of the loss; fewer for a model of many parameters, such as a ResNet:
EXAMPLES_TIMES_NUMBERS = 2**28
LEAST_EXAMPLES = 32
ACTIVATIONS_AT_ONCE = 2**15  # examples times points
NUMBERS_AT_ONCE = 2**24  # in a block of points
LOGITS_AT_ONCE = 2**24  # of a language model; a second derivative holds several tensors of this size


@dataclass(frozen=True)
class ProbeLoss:
    """The mean loss on the examples of `split` as a function of d parameters, and the model at `point` (d,).

    `network` is the one for evaluation, `own` the layout of its parameters. `statistics` (numbers,) are its running
    ones, held fixed; empty without batch normalisation. Work is linear in the number of examples, and memory does not
    grow with it.
    """

    network: Network
    own: Layout
    split: Split
    point: Tensor
    statistics: Tensor

    @cached_property
    def parts(self) -> tuple[Loss, ...]:
        """Return functions (d,) -> scalar whose sum is the mean loss."""

        def part_of(batch: Batch) -> Loss:
            weights = 1 if batch.scale is None else batch.scale
            return lambda row: (self._losses_at(row, batch.x, batch.y) * weights).sum() / len(self.split.y)

        return tuple(part_of(batch) for batch in self._shared())

    @cached_property
    def hessian(self) -> Hessian:
        """Return the Hessian at the model."""
        return Hessian(self.parts, self.point)

    def losses(self, rows: Tensor) -> Tensor:
        """Return the mean loss at each of `rows` (k, d), shape (k,)."""
        import torch

        def of(points: Params) -> Tensor:
            with torch.no_grad():
                return sum((batch.addends(points).sum(dim=1) for batch in self._shared()), self.point.new_zeros(()))

        return torch.cat([of(points) for points in self._points(rows)]) / len(self.split.y)

    def gradients(self, rows: Tensor) -> Tensor:
        """Return the gradient of the mean loss at each of `rows` (k, d), shape (k, d)."""
        import torch
        from torch.func import grad

        if len(self.statistics):  # the kernels would also differentiate by the statistics, which torch refuses
            return torch.stack([torch.stack([grad(part)(row) for part in self.parts]).sum(dim=0) for row in rows])

        def of(points: Params) -> Tensor:
            grads = (batch.loss_and_grad(points)[1].matrix * len(batch.y) for batch in self._shared())
            return sum(grads, self.point.new_zeros(()))

        return torch.cat([of(points) for points in self._points(rows)]) / len(self.split.y)

    def squared_gradient_norms(self) -> Tensor:
        """Return |gradient of one example's loss|^2 at the model for each example, shape (N,)."""
        from torch.func import grad, vmap

        def loss(row: Tensor, x: Tensor, y: Tensor) -> Tensor:
            return self._losses_at(row, x[None], y[None])[0]

        def norm(x: Tensor, y: Tensor) -> Tensor:
            found: Tensor = grad(loss)(self.point, x, y).square().sum()
            return found

        at_once = max(1, min(self._part, NUMBERS_AT_ONCE // self._of_parameters.size))
        norms: Tensor = vmap(norm, chunk_size=at_once)(self.split.x, self.split.y)
        weights = self.network.weights_of(self.split.y)
        return norms if weights is None else norms * weights.square()

    def _losses_at(self, row: Tensor, x: Tensor, y: Tensor) -> Tensor:
        """Return each example's loss at parameters `row` (d,)."""
        return self._of_parameters.losses(row, x, y)

    def outputs_at(self, row: Tensor, x: Tensor) -> Tensor:
        """Return each example's outputs at parameters `row` (d,)."""
        return self._of_parameters.logits(row, x)

    @cached_property
    def _of_parameters(self) -> Network:
        """Return the network with its running statistics held fixed."""
        import torch

        leaves = self.network.layout.leaves(torch.cat([self.point, self.statistics]))
        constants = {name: leaf for name, leaf in leaves.items() if name not in self.own.spans}
        return replace(self.network, layout=self.own, constants=constants)

    @property
    def _block(self) -> int:
        """Return the number of points that are evaluated together."""
        examples = min(self._part, len(self.split.y))
        most = min(ACTIVATIONS_AT_ONCE // examples, NUMBERS_AT_ONCE // self._of_parameters.size)
        return max(1, min(most, texts_at_once(self.network, self.split.y, most * examples) // examples))

    @property
    def _part(self) -> int:
        """Return the number of examples that are evaluated together."""
        return examples_at_once(self._of_parameters, self.split)

    def _shared(self) -> Iterator[Batch]:
        whole = Batch(self.network, self.split.x, self.split.y, True, scale=self.network.weights_of(self.split.y))
        return (whole.part(start, start + self._part) for start in range(0, whole.size, self._part))

    def _points(self, rows: Tensor) -> Iterator[Params]:
        import torch

        for block in rows.split(self._block):
            yield Params(torch.cat([block, self.statistics.expand(len(block), -1)], dim=1), self.network.layout)


def examples_at_once(network: Network, split: Split) -> int:
    """Return the number of examples that pass together through a network."""
    if network.model_loss and network.model_loss.together:
        return network.model_loss.together
    labels = min(EXAMPLES_AT_ONCE, max(LEAST_EXAMPLES, EXAMPLES_TIMES_NUMBERS // network.size))
    return texts_at_once(network, split.y, labels // split.y.shape[1]) if network.targets == "positions" else labels


def texts_at_once(network: Network, y: Tensor, most: int) -> int:
    """Return `most` examples, or fewer if they are texts with labels y (N, T) whose logits would be too many."""
    if network.targets != "positions":
        return most
    return max(1, min(most, LOGITS_AT_ONCE // (network.widest * y.shape[1])))


def probe_losses(snapshot: Snapshot, examples: int) -> dict[str, ProbeLoss]:
    """Return the loss on the first `examples` training examples around the mean model, named "", and each twin."""
    judged, d = snapshot.judged(), snapshot.network.layout.d
    head = snapshot.train.head(examples)
    network, split = snapshot.for_float64(judged.network).exact, Split(head.x.double(), head.y)

    def around(p: Params) -> ProbeLoss:
        row = p.matrix[0].double()
        return ProbeLoss(network, snapshot.network.layout, split, row[:d], row[d:])

    return {"": around(judged.mean)} | {name: around(twin) for name, twin in judged.twins.items()}


def replica_losses(snapshot: Snapshot, examples: int) -> list[ProbeLoss]:
    """Return the loss around each replica, on the first `examples` of its own or the shared training examples."""
    judged, d = snapshot.judged(), snapshot.network.layout.d

    def split_of(replica: int) -> Split:
        if snapshot.shards is None:
            return snapshot.train.head(examples)
        own = snapshot.train.head_of(snapshot.shards[replica], examples)
        return Split(snapshot.train.x[own], snapshot.train.y[own])

    network = snapshot.for_float64(judged.network).exact
    splits = [split_of(replica) for replica in range(judged.replicas.rows)]
    return [
        ProbeLoss(network, snapshot.network.layout, Split(split.x.double(), split.y), row[:d], row[d:])
        for split, row in zip(splits, judged.replicas.matrix.double(), strict=True)
    ]


def named(prefix: str, name: str) -> str:
    """Return a value's name; that of a twin starts with the twin's name."""
    return f"{prefix}_{name}" if prefix else name
