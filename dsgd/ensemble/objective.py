"""The training loss on a mini-batch, evaluated for all replicas at once."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Protocol

from dsgd.declarations import declared
from dsgd.ensemble.kernels import Criterion, Network, network
from dsgd.ensemble.kernels.criteria import losses_of, padded
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.kernels.two_layer import TwoLayerByHand
from dsgd.ensemble.params import Params
from dsgd.errors import InputError, KnobError

if TYPE_CHECKING:
    from torch import Tensor

__all__ = ["Batch", "Network", "Objective", "Tilted", "network"]


class Objective(Protocol):
    """The loss on a mini-batch of B examples, which can be evaluated at any parameters `p` (rows, d).

    `ObjectiveTraits` lists what an objective may declare besides.
    """

    @property
    def x(self) -> Tensor:
        """Return the inputs, (rows, B, ...), or (B, ...) if all rows share them."""

    @property
    def y(self) -> Tensor:
        """Return the labels, (rows, B), or (B,) if all rows share them.

        Labels other than one class per example, such as soft labels or regression targets, have one more axis.
        """

    @property
    def noise_shape(self) -> tuple[int, ...]:
        """Return the shape of the noise for one input, or for the embeddings of its tokens."""

    def logits(self, p: Params) -> Tensor:
        """Return the model's outputs, (rows, B, classes)."""

    def losses(self, p: Params) -> Tensor:
        """Return the loss of each example, (rows, B).

        If all tokens have equal weight, each example's loss is multiplied by its number of counted tokens, and divided
        by the mean of that number over the mini-batch.
        """

    def loss(self, p: Params) -> Tensor:
        """Return the mean loss of each row, (rows,)."""

    def loss_and_grad(self, p: Params, weights: Tensor | None = None) -> tuple[Tensor, Params]:
        """Return the loss of each row, (rows,), and its gradient.

        The loss is the mean over the examples, or with `weights` (rows, B) their weighted sum.
        """

    def joint(self) -> Objective:
        """Return the objective on the examples of all rows, shared by every row."""

    def part(self, start: int, stop: int) -> Objective:
        """Return the objective on the examples from `start` to before `stop`."""

    def noised(self, noise: Tensor) -> Objective:
        """Return the objective with noise (rows, B, *noise_shape) on the inputs, or on the embeddings of tokens."""

    def under(self, criterion: Criterion) -> Objective:
        """Return the objective with another loss of the outputs."""

    def class_counts(self, of: str) -> Tensor:
        """Return the number of training examples of each class.

        It is (1, classes) for `of` "global", and (rows, classes) for each replica's "local" share.
        """

    def in_step(self, during: Pass) -> Objective:
        """Return the objective in a step, for a module that draws random numbers or changes its buffers."""


@dataclass(frozen=True)
class ObjectiveTraits:
    """The optional attributes of an objective, with their defaults.

    Args:
        size: B, the examples of a row. By default it is the last axis of the labels, which fits classes alone.
    """

    size: int | None = None


@dataclass(frozen=True)
class Batch:
    """The loss of a network on examples x (rows, B, ...), y (rows, B); with `shared` x (B, ...), y (B,) for every row.

    `counts` are the class counts of the data set. Where tokens weigh equally, an example's loss is the sum over its
    tokens, divided by the mean number of tokens in the row. `scale` holds the resulting weight of each example, so that
    the weight stays the same if a batch is split or the rows' batches are joined. So the loss of a batch is always the
    mean of those of its examples.
    """

    network: Network
    x: Tensor
    y: Tensor
    shared: bool = False
    counts: Callable[[str], Tensor] | None = None
    scale: Tensor | None = None

    @property
    def size(self) -> int:
        return self.y.shape[0 if self.shared else 1]

    @property
    def noise_shape(self) -> tuple[int, ...]:
        """Return the shape of the noise for one example's inputs."""
        return self.network.noise_shape(tuple(self.x.shape[1 if self.shared else 2 :]))

    @property
    def example_weights(self) -> Tensor | None:
        """Return the factor of each example's loss, in the shape of the labels' first axes; None if all are 1."""
        return self.network.weights_of(self.y) if self.scale is None else self.scale

    def logits(self, p: Params) -> Tensor:
        return self._outputs(p, self.network.arithmetic.micro_batch_size, whole=True)

    def losses(self, p: Params) -> Tensor:
        return self._addends(p, self._most_for_each())

    def addends(self, p: Params) -> Tensor:
        """Return numbers (rows, B) whose mean is the loss. Unlike `losses` they never take a pass for each example."""
        return self._addends(p, self.network.arithmetic.micro_batch_size)

    def loss(self, p: Params) -> Tensor:
        return self.addends(p).mean(dim=1)

    def scores(self, p: Params) -> tuple[Tensor, Tensor | None]:
        """Return the examples' losses without their weights, and how right each prediction is, both (rows, B)."""
        outputs, y = self._outputs(p, self.network.arithmetic.micro_batch_size), self._labels(p)
        return self.network.criterion_of(outputs, y), self.network.hits(outputs, self.y)

    def cross_entropies(self, p: Params) -> tuple[Tensor, Tensor]:
        """Return the examples' losses without their weights, and their plain cross-entropies, both (rows, B).

        The loss stands for the cross-entropy if a module returns it without the logits.
        """
        network, size = self.network, self.network.arithmetic.micro_batch_size
        if network.model_loss:
            losses, plain = replace(self, network=network.for_perplexity)._outputs(p, size).unbind(dim=-1)
            return losses, plain if network.model_loss.predicts else losses
        outputs, y = self._outputs(p, size), self._labels(p)
        losses = network.criterion_of(outputs, y)
        if network.criterion == "cross_entropy":
            return losses, losses
        return losses, losses_of("cross_entropy", network.targets, outputs, y)

    def loss_and_grad(self, p: Params, weights: Tensor | None = None) -> tuple[Tensor, Params]:
        parts = self._parts(self.network.arithmetic.micro_batch_size if weights is None else self._most_for_each())
        if (own := self.example_weights) is not None:
            weights = (own / self.size if weights is None else own * weights).to(p.matrix).expand(p.rows, -1)
        if not parts:
            return self._in_one_pass(p, weights)
        weights = p.matrix.new_full((p.rows, self.size), 1 / self.size) if weights is None else weights
        each = (part._in_one_pass(p, weights[:, start : start + part.size]) for start, part in parts.items())
        loss, total = next(each)
        for more, gradient in each:
            loss = loss + more
            total.matrix.add_(gradient.matrix)
        return loss, total

    def _in_one_pass(self, p: Params, weights: Tensor | None) -> tuple[Tensor, Params]:
        x = self.network.inputs(self.x, self.y)
        loss, grads = self.network.kernels.loss_and_grad(p, x, self.y, self.shared, weights)
        return loss, p.like(grads)

    def _labels(self, p: Params) -> Tensor:
        return self.y.expand(p.rows, *self.y.shape) if self.shared else self.y

    def _addends(self, p: Params, most: int) -> Tensor:
        losses, own = self.network.criterion_of(self._outputs(p, most), self._labels(p)), self.example_weights
        return losses if own is None else losses * own.to(losses)

    def _outputs(self, p: Params, most: int, whole: bool = False) -> Tensor:
        """Return the outputs, from passes of `most` examples. Unless `whole` they may lack the padding of texts."""
        if parts := self._parts(most):
            import torch

            return torch.cat([part._outputs(p, 0, whole=True) for part in parts.values()], dim=1)
        network = self.network
        outputs = network.kernels.logits(p, network.inputs(self.x, self.y), self.shared)
        lacking = whole and network.call.trims and network.targets == "positions" and not network.model_loss
        return padded(outputs, self.y.shape[-1]) if lacking else outputs

    def _most_for_each(self) -> int:
        """Return the examples of a pass that gives each one's loss. A module's own loss is that of its whole pass."""
        network = self.network
        if not network.model_loss:
            return network.arithmetic.micro_batch_size
        if network.model_loss.together or network.statistics_layout.d:
            wanted = "another loss or method: this one needs each example's loss, and here examples affect each other"
            raise KnobError("loss", f"got of_model; expected {wanted}")
        return 1

    def _parts(self, most: int) -> dict[int, Batch]:
        """Return the parts that pass through the module one after another, by first example; none if all do at once."""
        if not 0 < most < self.size:
            return {}
        parts = {start: self.part(start, start + most) for start in range(0, self.size, most)}
        return parts | {0: replace(parts[0], network=self.network)}  # the first one moves the module's buffers

    def at_worst(self, p: Params, rho: float) -> tuple[Tensor, Params] | None:
        """Return the result of `at_worst` for one example a row, if the kernels have a closed form."""
        kernels = self.network.kernels
        if not isinstance(kernels, TwoLayerByHand) or self.shared or self.y.shape[1] > 1:
            return None
        loss, grads = kernels.at_worst(p, self.x, self.y, rho)
        return loss, p.like(grads)

    def joint(self) -> Batch:
        """Return all replicas' examples as one mini-batch, shared by every row."""
        counts = partial(_in_all, self.counts) if self.counts else None
        x, y = (self.x, self.y) if self.shared else (self.x.flatten(0, 1), self.y.flatten(0, 1))
        own = self.example_weights
        return Batch(self.network, x, y, True, counts, None if own is None else own.flatten())

    def part(self, start: int, stop: int) -> Batch:
        """Return an objective on the examples from `start` to before `stop` of each row."""
        part = slice(start, stop) if self.shared else (slice(None), slice(start, stop))
        during = self.network.during
        network = (
            self.network.within(replace(during, whole=False, part=during.part + start)) if during else self.network
        )
        scale = None if (own := self.example_weights) is None else own[part]
        return replace(self, network=network, x=self.x[part], y=self.y[part], scale=scale)

    def noised(self, noise: Tensor) -> Batch:
        """Return an objective with noise (rows, B, *noise_shape) on the inputs and the same labels."""
        x, during = self.network.noised(self.x, noise), self.network.during
        network = self.network.within(replace(during, whole=False)) if during else self.network
        y = self.y.expand(len(x), *self.y.shape[0 if self.shared else 1 :])
        scale = None if self.scale is None else self.scale.expand(len(x), -1)
        return replace(self, network=network, x=x, y=y, shared=False, scale=scale)

    def under(self, criterion: Criterion) -> Batch:
        """Return an objective on the same examples with another loss of the outputs."""
        return replace(self, network=self.network.under(criterion))

    def class_counts(self, of: str) -> Tensor:
        """Return the training examples of each class, in total (1, classes) or each row's own (rows, classes)."""
        if self.counts is None:
            raise InputError("the objective does not know how many training examples each class has")
        return self.counts(of)

    def statistics(self, p: Params) -> Tensor:
        """Return the running statistics of the mini-batch alone at each row of p, (rows, numbers)."""
        return self.network.statistics(p, self.x, self.shared)

    def in_step(self, during: Pass) -> Batch:
        """Return the objective in a step of the replicas."""
        network = self.network.within(during)
        return self if network is self.network else replace(self, network=network)


def batch_size_of(objective: Objective) -> int:
    """Return B, the examples of a row."""
    return declared(ObjectiveTraits, objective).size or objective.y.shape[-1]


def _in_all(counts: Callable[[str], Tensor], of: str) -> Tensor:
    return counts("global")


def forgets_gradients(objective: Objective) -> bool:
    """True if the gradients that an objective returns may be overwritten. A user's objective may keep them."""
    return type(objective) in (Batch, Tilted)


def at_worst(objective: Objective, p: Params, rho: float) -> tuple[Tensor, Params] | None:
    """Return the loss at p (rows,) and the gradient at p + rho g / |g|, g the gradient at p.

    It returns None if there is no closed form; two gradients are needed then.
    """
    return objective.at_worst(p, rho) if isinstance(objective, Batch) else None


@dataclass(frozen=True)
class Tilted:
    """An objective plus the linear term <noise, w>: it adds noise (rows, d) or (1, d) to every gradient."""

    inner: Objective
    noise: Tensor

    @property
    def x(self) -> Tensor:
        return self.inner.x

    @property
    def y(self) -> Tensor:
        return self.inner.y

    @property
    def size(self) -> int:
        return batch_size_of(self.inner)

    @property
    def noise_shape(self) -> tuple[int, ...]:
        return self.inner.noise_shape

    def logits(self, p: Params) -> Tensor:
        return self.inner.logits(p)

    def losses(self, p: Params) -> Tensor:
        return self.inner.losses(p)

    def loss(self, p: Params) -> Tensor:
        return self.inner.loss(p)

    def loss_and_grad(self, p: Params, weights: Tensor | None = None) -> tuple[Tensor, Params]:
        loss, grads = self.inner.loss_and_grad(p, weights)
        share = self.noise if weights is None else self.noise * weights.sum(dim=1, keepdim=True)
        return loss, grads.like(grads.matrix.add_(share))  # the gradient is a new tensor, so it may be changed

    def joint(self) -> Tilted:
        """Return the objective on the joint mini-batch, with the replicas' mean noise."""
        return Tilted(self.inner.joint(), self.noise.mean(dim=0, keepdim=True))

    def part(self, start: int, stop: int) -> Tilted:
        return replace(self, inner=self.inner.part(start, stop))

    def noised(self, noise: Tensor) -> Tilted:
        return replace(self, inner=self.inner.noised(noise))

    def under(self, criterion: Criterion) -> Tilted:
        return replace(self, inner=self.inner.under(criterion))

    def class_counts(self, of: str) -> Tensor:
        return self.inner.class_counts(of)

    def in_step(self, during: Pass) -> Tilted:
        inner = self.inner.in_step(during)
        return self if inner is self.inner else replace(self, inner=inner)
