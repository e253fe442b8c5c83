"""The inputs of a worker's replicas on their device: the data, and each step's losses and random numbers."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.algorithms import Centralized
from dsgd.algorithms.traits import is_built_in
from dsgd.data import DataSet
from dsgd.data.groups import column_of
from dsgd.data.overview import overview
from dsgd.data.partition import Indices
from dsgd.data_arrays.representatives import order_of
from dsgd.ensemble.objective import Batch, Network, Objective, Tilted
from dsgd.ensemble.params import Params, as_rows, finite
from dsgd.ensemble.perturbations import Cloud, Noise, cloud
from dsgd.ensemble.rng import Row, normal_rows_of_steps, shared_normal_rows
from dsgd.ensemble.transfers import to_device
from dsgd.errors import diverged
from dsgd.gossip import Communicator, Distributed, Quarantine
from dsgd.gossip.distributed.cloud import SlicedCloud
from dsgd.gradients import WeightDiversity
from dsgd.learning_task.feed import Feed, split_on
from dsgd.metrics import Split
from dsgd.settings.node_names import node_label
from dsgd.stepping import modifiers
from dsgd.training.loss_growth import LossGrowth
from dsgd.training.run import Run
from dsgd.training.setup.local_test_sets import own_examples

if TYPE_CHECKING:
    import torch
    from torch import Tensor

GRADIENT_NOISE = "gradient_noise"  # the purpose in the keys of its random numbers
NOISE_AHEAD = 2**14  # numbers of gradient noise that are drawn at once, for as many steps as they last


class DeviceData:
    """A run's training, test and validation sets on a device.

    `shards` are the replicas' training shards. `splits` are the training and test set, if they are there already.
    """

    def __init__(
        self,
        run: Run,
        data: DataSet,
        shards: Sequence[Indices] | None,
        device: torch.device,
        splits: tuple[Split, Split] | None = None,
    ) -> None:
        import torch

        self.dtype: torch.dtype = getattr(torch, run.dtype)
        order = order_of(run.task.data)
        self.train, self.test = splits or (
            split_on(data.train, device, self.dtype, order.train_shuffled),
            split_on(data.test, device, self.dtype, order.test_shuffled),
        )
        self.validation = None
        if data.validation is not None:
            self.validation = split_on(data.validation, device, self.dtype, order.test_shuffled)
        self.test_shards = own_examples(run, data, shards, data.test)
        self.validation_shards = own_examples(run, data, shards, data.validation)
        self.shape, self.sha256 = data.train.shape, data.sha256
        self.overview = overview(data, shards, column_of(run.task.partition))
        self._tensors: dict[int, tuple[Sequence[Indices], list[Tensor]]] = {}  # by the shards' id, which they keep

    def on_device(self, shards: Sequence[Indices]) -> list[Tensor]:
        """Return shards as tensors on the device. They are moved once, since every evaluation asks for them."""
        if id(shards) not in self._tensors:
            self._tensors[id(shards)] = shards, [to_device(shard, self.train.y.device) for shard in shards]
        return self._tensors[id(shards)][1]


class Replicas:
    """The losses and random numbers of one worker's replicas. `rows` has the seed and the number of each.

    Steps take their mini-batches from `step_feed`, which is `feed`, or with `pads` its padded form.
    """

    def __init__(self, run: Run, communicator: Communicator, feed: Feed, pads: bool = False) -> None:
        self.run, self.communicator, self.feed = run, communicator, feed
        self.step_feed = feed.padded() if pads else feed
        self.rows: tuple[Row, ...] = tuple((run.seed, replica) for replica in feed.rows)
        self.growth = LossGrowth()
        self._noise: dict[int, Tensor] = {}  # by step
        self._noise_steps = 1 if feed.y.is_cuda else NOISE_AHEAD // max(1, len(self.rows) * feed.network.layout.d)
        # A centralized run takes the mean over the tokens of the joint batch. To count them, every worker draws the
        # mini-batches of all replicas, which needs no message.
        self.joint_feeds: list[Feed] = []
        if feed.network.by_token and isinstance(run.scheme, Centralized):
            everyone = feed.of(range(run.n)) if len(feed.rows) < run.n else feed
            self.joint_feeds = [some for _, some in everyone.by_size] or [everyone]

        # Workers keep the replicas' covariance in column slices if they are sure to use it in the same calls. A user's
        # method may read any row at any time, and a worker with several batch sizes calls a method once for each.
        inner = communicator.inner if isinstance(communicator, Quarantine) else communicator
        methods = [run.gradient, *run.twins]
        parts = [*methods, *(method.source for method in methods if isinstance(method, WeightDiversity))]
        self.workers: Distributed | None = None
        if isinstance(inner, Distributed) and all(is_built_in(type(part)) for part in parts):
            one_size = all(len({*map(self.step_feed.width_of, block)}) == 1 for block in inner.blocks)
            self.workers = inner if one_size else None

    def objective(self, step: int) -> Objective:
        """Return the replicas' losses on this step's mini-batches, with additive gradient noise if the run has any."""
        return self.objective_on(self.step_feed, step)

    def objectives(self, step: int, places: np.ndarray | None = None) -> list[tuple[list[int], Objective]]:
        """Return places and losses of the replicas with each size of mini-batches; no places if there is one size.

        With `places` only those rows take part, and the places returned count among them.
        """
        feed = self.step_feed
        if places is not None:
            feed = feed.for_one_step([feed.rows[place] for place in places])
        by_size = [(own, self.objective_on(some, step)) for own, some in feed.by_size]
        return by_size or [([], self.objective_on(feed, step))]

    def batch_on(self, feed: Feed, step: int) -> Batch:
        """Return the losses on a feed's mini-batches of a step, without gradient noise."""
        run, batch = self.run, feed.batch(step)
        if self.joint_feeds and not batch.shared:
            count = batch.network.tokens_in
            first, *others = (count(one.examples(step)[1]).sum() for one in self.joint_feeds)
            scale = count(batch.y).double() * (run.n * batch.size) / sum(others, first).clamp(min=1)
            batch = replace(batch, scale=scale * (feed.scale > 0) if feed.pads else scale)
        return batch

    def objective_on(self, feed: Feed, step: int) -> Objective:
        """Return the losses on a feed's mini-batches of a step."""
        run, batch = self.run, self.batch_on(feed, step)
        if not run.gradient_noise:
            return batch
        if feed is self.step_feed and self._noise_steps > 1:
            return Tilted(batch, self._noise_ahead(batch.x, step))
        rows = tuple((run.seed, replica) for replica in feed.rows)
        return with_gradient_noise(batch, rows, step, noise_deviation(run, feed.network))

    def _noise_ahead(self, like: Tensor, step: int) -> Tensor:
        """Return a step's gradient noise. Drawn for many steps in a row, its code stays in the processor's cache."""
        if step not in self._noise:
            network = self.feed.network
            steps = range(step, step + max(1, min(self._noise_steps, self.run.steps - step)))
            noise = normal_rows_of_steps(like, self.rows, network.layout.d, GRADIENT_NOISE, steps)
            self._noise = dict(zip(steps, noise.mul_(noise_deviation(self.run, network)).unbind(), strict=True))
        return self._noise[step]

    def noise(
        self, step: int, replicas: Params, places: np.ndarray | None = None, present: np.ndarray | None = None
    ) -> Noise:
        """Return a step's random numbers for gradient methods, with the covariance of the replicas that count.

        Args:
            step: The step's number.
            replicas: The parameters of this worker's rows that take the step.
            places: The indices of those rows, if they are not all.
            present: The mask (n,) of the replicas that take the step in any worker, if they are not all.
        """
        computed: list[Cloud] = []  # `functools.cache` would take longer to set up than a small step's gradient

        def covariance() -> Cloud:
            if not computed:
                computed.append(compute())
            return computed[0]

        def compute() -> Cloud:
            matrix, device = replicas.matrix, replicas.matrix.device
            if places is not None:  # a gather needs all rows of each worker
                zeros = matrix.new_zeros(len(self.rows), matrix.shape[1])
                matrix = zeros.index_copy_(0, to_device(places, device), matrix)
            p, workers = replicas.like(matrix), self.workers
            stepping = range(self.run.n) if present is None else np.flatnonzero(present).tolist()
            # If only excluded replicas take this step, no other depends on their covariance.
            kept = sorted({*stepping} - {*modifiers.excluded(self.run)}) or [*stepping]
            if isinstance(self.communicator, Quarantine):
                is_finite = self.communicator.gather(as_rows(finite(p)))["rows"].tolist()
                kept = [replica for replica in kept if is_finite[replica]]
            rows = workers.to_columns(matrix) if workers else self.communicator.gather(p).matrix
            found = cloud(rows if len(kept) == len(rows) else rows[to_device(np.array(kept, np.int64), device)])
            return SlicedCloud(found.deviations, workers, matrix.shape[1]) if workers else found

        return Noise(step, self.rows if places is None else tuple(self.rows[place] for place in places), covariance)

    def check(self, loss: Tensor, step: int) -> None:
        """Raise Diverged if a loss (rows,) is not finite. A GPU would have to wait, so there measurements check."""
        if loss.is_cuda:
            return
        # A sum is one operation, whereas `isfinite` takes several.
        if math.isfinite(loss.sum().item()):
            self.growth.note(loss)
        elif self.run.not_finite == "stop":
            check_replicas(self.run, self.communicator.rows, loss.isfinite().tolist(), step)


def noise_deviation(run: Run, network: Network) -> float:
    """Return the standard deviation of the gradient noise in one parameter."""
    return float(run.gradient_noise / network.layout.d**0.5)


def with_gradient_noise(batch: Batch, rows: Sequence[Row], step: int, deviation: float | Tensor) -> Tilted:
    """Add a step's gradient noise. Its standard `deviation` is one number, or a column (rows, 1)."""
    noise = shared_normal_rows(batch.x.new_empty(len(rows), batch.network.layout.d), rows, GRADIENT_NOISE, step)
    return Tilted(batch, noise.mul_(deviation))


def check_replicas(run: Run, replicas: Sequence[int], finite: Sequence[bool], step: int) -> None:
    """Raise Diverged if one of the `replicas` is neither `finite` nor excluded by a modifier."""
    excluded = {*modifiers.excluded(run)}
    if bad := [replica for replica, ok in zip(replicas, finite, strict=True) if not ok and replica not in excluded]:
        many = f"{len(bad)}" if len(replicas) == run.n else f"at least {len(bad)}"
        raise diverged(f"{many} of {run.n} replicas are", step, f", the first is replica {node_label(run, bad[0])}")
