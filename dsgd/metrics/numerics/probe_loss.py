"""The training loss as a function of the parameters around one model, in float64, for curvature and sharpness."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import pairwise
from typing import TYPE_CHECKING

from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.batched_network import DETERMINISTIC
from dsgd.ensemble.kernels.channels_last import gains_by_channels_last, prefers_channels_last
from dsgd.ensemble.kernels.double_backward import cheap_double_backward
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.params import Layout, Params
from dsgd.metrics.metric import Snapshot, Split
from dsgd.metrics.numerics.hessian import Hessian, Loss
from dsgd.metrics.peers import ALONE, Peers, collective_property

if TYPE_CHECKING:
    from torch import Tensor

EXAMPLES_AT_ONCE = 2048  # in one part of the loss; fewer for a model of many parameters, such as a ResNet:
EXAMPLES_TIMES_NUMBERS = 2**28
LEAST_EXAMPLES = 32
ACTIVATIONS_AT_ONCE = 2**15  # examples times points
NUMBERS_AT_ONCE = 2**24  # in a block of points
LOGITS_AT_ONCE = 2**24  # of a language model; a second derivative holds several tensors of this size
INPUT_BYTES = 2**24  # of the examples whose second derivatives are in memory together: 27 images of 224 x 224 pixels
FEW = 8  # examples of a check


@dataclass(frozen=True)
class ProbeLoss:
    """The mean loss on the examples of `split` as a function of d parameters, and the model at `point` (d,).

    `network` is the one for evaluation, `own` the layout of its parameters. `statistics` (numbers,) are its running
    ones, held fixed; empty without batch normalisation. Work is linear in the number of examples, and memory does not
    grow with it. The `peers` divide the examples of `hessian`; all else is computed by the worker that asks.
    """

    network: Network
    own: Layout
    split: Split
    point: Tensor
    statistics: Tensor
    peers: Peers = ALONE

    @cached_property
    def parts(self) -> tuple[Loss, ...]:
        """Return functions (d,) -> scalar whose sum is the mean loss."""
        return tuple(self._loss_on(start, start + self._part) for start in range(0, len(self.split.y), self._part))

    @collective_property
    def hessian(self) -> Hessian:
        """Return the Hessian at the model."""
        network, count, peers = self._of_parameters, len(self.split.y), self.peers
        size, sample = examples_in_graphs(network, self.split), self._loss_on(0, min(FEW, self._part))
        if (peers.size == 1 and size >= min(count, self._part)) or not self.is_separable():
            parts = [self.parts[i] for i in peers.share(range(len(self.parts)))]
            return hessian_of(self, network, parts, min(count, self._part), sample)
        # Equal parts, the same number for each worker. They have two examples or more, since a module may `squeeze()`.
        number = min(peers.size * math.ceil(count / size / peers.size), max(1, count // min(2, size)))
        bounds = [*pairwise(count * i // number for i in range(number + 1))]
        parts = [self._loss_on(*bounds[i]) for i in peers.share(range(number))]
        return hessian_of(self, network, parts, math.ceil(count / number), sample)

    def _loss_on(self, start: int, stop: int) -> Loss:
        """Return some examples' part of the mean loss. It holds no reference to `self`, so graphs form no cycle."""
        network, x, y = self._of_parameters, self.split.x[start:stop], self.split.y[start:stop]
        every, count = network.weights_of(self.split.y), len(self.split.y)
        weights = 1 if every is None else every[start:stop]
        return lambda row: (network.losses(row, x, y) * weights).sum() / count

    def is_separable(self) -> bool:
        """True if an example's loss does not depend on the others in its pass, as it does by batch statistics."""
        import torch

        network, count = self._of_parameters, min(FEW, len(self.split.y), self._part)
        if network.way in DETERMINISTIC and isinstance(network.criterion, str):
            return True
        if count < 4 or (network.model_loss and network.model_loss.together):
            return False

        def losses(start: int, stop: int) -> Tensor:
            with torch.no_grad(), drawing(0, self.point.device):
                if network.model_loss:  # a module's own loss is that of its whole pass
                    return self._loss_on(start, stop)(self.point)[None]
                return network.losses(self.point, self.split.x[start:stop], self.split.y[start:stop])

        try:
            whole, pieces = losses(0, count), torch.cat([losses(0, 2), losses(2, count)])
            gap = (whole - (pieces.sum() if network.model_loss else pieces)).norm()
            same = bool(gap <= (1e-11 if self.point.itemsize == 8 else 1e-5) * whole.norm())
        except (RuntimeError, ValueError) as error:  # the module may need more examples
            if is_fatal(error):
                raise
            same = False
        return not self.peers.total(self.point.new_full((1,), not same))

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
        import torch
        from torch.func import grad, vmap

        def loss(row: Tensor, x: Tensor, y: Tensor) -> Tensor:
            return self._of_parameters.losses(row, x[None], y[None])[0]

        def norm(x: Tensor, y: Tensor) -> Tensor:
            found: Tensor = grad(loss)(self.point, x, y).square().sum()
            return found

        def by_kernels(x: Tensor, y: Tensor) -> Tensor:
            points = Params(self.point.repeat(len(y), 1), self.network.layout)
            _, gradients = Batch(self.network, x[:, None], y[:, None]).loss_and_grad(points)
            return gradients.matrix.square().sum(dim=1)

        at_once = max(1, min(self._part, NUMBERS_AT_ONCE // self._of_parameters.size))
        if len(self.statistics):  # as in `gradients`
            norms: Tensor = vmap(norm, chunk_size=at_once)(self.split.x, self.split.y)
        else:  # the first call of torch.func's grad takes a second, for its imports
            norms = torch.cat([*map(by_kernels, self.split.x.split(at_once), self.split.y.split(at_once))])
        weights = self.network.weights_of(self.split.y)
        return norms if weights is None else norms * weights.square()

    def outputs_at(self, row: Tensor, x: Tensor) -> Tensor:
        """Return each example's outputs at parameters `row` (d,)."""
        return self._of_parameters.logits(row, x)

    @cached_property
    def _of_parameters(self) -> Network:
        """Return the network with its running statistics held fixed."""
        whole, first = self.network.layout, len(self.own.names)
        rest = Layout(whole.names[first:], whole.shapes[first:])
        constants = rest.leaves(self.statistics) if rest.names else {}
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
    return texts_at_once(network, split.y, max(1, labels // network.cost_of(split.y)))


def texts_at_once(network: Network, y: Tensor, most: int) -> int:
    """Return `most` examples, or fewer if they are texts with labels y (N, T) whose logits would be too many."""
    if network.targets != "positions":
        return most
    return max(1, min(most, LOGITS_AT_ONCE // (network.widest * y.shape[1])))


def hessian_of(around: ProbeLoss, network: Network, parts: Sequence[Loss], size: int, sample: Loss) -> Hessian:
    """Return the Hessian at a model of this worker's parts of a loss, each with `size` examples."""
    room, rewriting = examples_in_graphs(network, around.split) // size, None
    if _convolves(network, around.point):
        allowed = network.verdict.channels_last if network.verdict else prefers_channels_last(network.module)
        rewriting = partial(cheap_double_backward, allowed and gains_by_channels_last(network.module, around.point))
    # A part that is not stored needs room too, while it is computed.
    return Hessian(parts, around.point, around.peers, room if len(parts) <= room else room - 1, rewriting, sample)


def examples_in_graphs(network: Network, split: Split) -> int:
    """Return the number of examples whose second derivatives may be in memory together."""
    of_one = network.input_size(split.x) * split.x.itemsize
    return min(examples_at_once(network, split), max(2, INPUT_BYTES // of_one))


def _convolves(network: Network, like: Tensor) -> bool:
    """True for a CNN on a CPU whose operations autograd sees, which the plain way hides."""
    from torch import nn

    visible = network.way != "plain" and not like.is_cuda
    return visible and any(isinstance(layer, nn.Conv2d) for layer in network.module.modules())


@dataclass(frozen=True)
class _Losses(Mapping[str, ProbeLoss]):
    """Creates a model's loss whenever it is read, so that its graphs and float64 parameters are freed after use."""

    models: Mapping[str, Params]
    around: Callable[[Params], ProbeLoss]

    def __getitem__(self, name: str) -> ProbeLoss:
        return self.around(self.models[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self.models)

    def __len__(self) -> int:
        return len(self.models)


def probe_losses(snapshot: Snapshot, examples: int, float64: bool = True) -> Mapping[str, ProbeLoss]:
    """Return the loss on `examples` sampled training examples around the mean model, named "", and each twin.

    Without `float64` it computes in the run's dtype.
    """
    import torch

    judged, d = snapshot.judged(), snapshot.network.layout.d
    head, dtype = snapshot.train.head(examples), torch.float64 if float64 else snapshot.params.matrix.dtype
    network = snapshot.for_float64(judged.network).exact if dtype == torch.float64 else judged.network.deriving()
    split = Split(head.x.to(dtype), head.y)

    def around(p: Params) -> ProbeLoss:
        row = p.matrix[0].to(dtype)
        return ProbeLoss(network, snapshot.network.layout, split, row[:d], row[d:], snapshot.peers)

    return _Losses({"": judged.mean, **judged.twins}, around)


def computes_in_float32(snapshot: Snapshot) -> bool:
    """True for a float32 run whose module has no frozen weights of lower precision."""
    leaves = snapshot.network.module.parameters()
    return snapshot.params.matrix.itemsize == 4 and all(leaf.itemsize >= 4 for leaf in leaves)


def replica_losses(snapshot: Snapshot, examples: int) -> list[ProbeLoss]:
    """Return the loss around each counted replica here, on a sample of `examples` of its own training examples."""
    judged, d = snapshot.judged(), snapshot.network.layout.d

    def split_of(replica: int) -> Split:
        if snapshot.shards is None:
            return snapshot.train.head(examples)
        own = snapshot.train.head_of(snapshot.shards[replica], examples)
        return Split(snapshot.train.x[own], snapshot.train.y[own])

    network = snapshot.for_float64(judged.network).exact
    here = snapshot.peers.here(judged.replicas.rows)
    splits = [split_of(replica) for replica in here]
    return [
        ProbeLoss(network, snapshot.network.layout, Split(split.x.double(), split.y), row[:d], row[d:])
        for split, row in zip(splits, judged.replicas.matrix[here].double(), strict=True)
    ]


def named(prefix: str, name: str) -> str:
    """Return a value's name; that of a twin starts with the twin's name."""
    return f"{prefix}_{name}" if prefix else name
