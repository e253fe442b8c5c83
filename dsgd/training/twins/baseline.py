"""The step of `spectral_sam`, the centralized baseline, as a run of its own or as a twin.

The state has one row: the model w. Its memory holds the deviations z (1, bands, d), and the optimizer's state at each
of the four points w + S z, (1, 4, ...). S has columns of a Hadamard matrix, so the points have the mean w and the
covariance Xi = z^T z.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import TYPE_CHECKING

import numpy as np

from dsgd.checks.constraints.baseline import order_of
from dsgd.ensemble.clipping import clipped
from dsgd.ensemble.kernels.arithmetic import unrounded_products
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.objective import Batch
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.rng import generator, normal_rows
from dsgd.ensemble.state import STATISTICS, Memory, State, When, World, as_memory
from dsgd.ensemble.transfers import to_device
from dsgd.gossip import Communicator, Distributed
from dsgd.gradients import Plain
from dsgd.gradients.spectral_sam import POINTS
from dsgd.learning_task.feed import Feed
from dsgd.metrics.running_loss import LOSSES, with_loss
from dsgd.models.model import is_users
from dsgd.optim.updates import checked_update
from dsgd.stepping.clock.messages import ledger_after
from dsgd.stepping.step import estimate_gradients
from dsgd.training.replicas import Replicas
from dsgd.training.run import Run
from dsgd.training.setup.padding import BY_EXAMPLE
from dsgd.training.twins.beside import Beside

if TYPE_CHECKING:
    from torch import Tensor

SPECTRAL = "spectral"  # the owner of the deviations in a state's memory
SIGNS = np.array([[1.0, 1, 1], [-1, 1, -1], [1, -1, -1], [-1, -1, 1]])
SMALL_BATCH = 16  # examples, below which batch normalisation depends strongly on their number
PASS_SIZE = 256  # examples per point in one forward pass, unless a node's mini-batch has more


class Baseline:
    """Takes the baseline's steps on the mini-batches of all nodes; `feed` has this worker's. A twin has a `name`."""

    def __init__(self, run: Run, communicator: Communicator, feed: Feed, name: str = "") -> None:
        import torch

        self.run, self.feed, self.name = run, feed, name
        sampler, network = feed.sampler, feed.network
        self.workers = communicator if isinstance(communicator, Distributed) and len(feed.rows) < sampler.n else None
        if not self.workers and len(feed.rows) < sampler.n:  # a user's communicator cannot share the work
            self.feed = feed.of(range(sampler.n))
        blocks, self.me = (self.workers.blocks, self.workers.transport.me) if self.workers else ([self.feed.rows], 0)
        sizes = [sampler.size_of(node) for node in range(sampler.n)]
        self.total, batch_size = sum(sizes), max(sizes)
        assert run.baseline_bands
        mu, modes = run.baseline_bands

        # Each point gets two parts of the batch, whose difference is pure noise. Up to four nodes need no such noise.
        self.halves = 2 if sampler.n > POINTS else 1
        part = self.total // (self.halves * POINTS)
        # Where examples may affect each other, as by batch normalisation, a forward pass has a node's batch size.
        independent = network.way in BY_EXAMPLE or not (is_users(run.model) or run.least_batch_size > 1)
        joins = independent and isinstance(network.criterion, str) and network.targets != "positions"
        self.passes = max(1, part // max(batch_size, PASS_SIZE if joins else 0))
        self.size = part // self.passes
        self.used = self.halves * POINTS * self.passes * self.size
        if network.statistics_layout.d and self.size != batch_size and self.size < SMALL_BATCH:
            warnings.warn(
                f"batch_size: spectral_sam takes batch statistics over {self.size} examples and a node over "
                f"{batch_size}, so its prediction may be off; use larger batches, or an n that is a multiple of 8",
                stacklevel=2,
            )

        if joins and not network.random:  # any split of a pass gives the same gradient, so all workers can get some
            count = self.used // self.size
            splits = [k for k in range(1, max(1, self.size // batch_size) + 1) if not self.size % k]
            split = min(splits, key=lambda k: math.ceil(count * k / len(blocks)) / k)
            self.passes, self.size = self.passes * split, self.size // split

        # Each example of the total batch has a worker that `holds` it, and an index among that worker's examples.
        everyone = _example_numbers(range(sampler.n), sizes)
        holder, index = np.empty((2, self.total), dtype=np.int64)
        for k, block in enumerate(blocks):
            own = _example_numbers(block, sizes)
            holder[own], index[own] = k, np.arange(len(own))
        self.holds, self.index = holder[everyone], index[everyone]
        # The worker that `takes` a pass (4, rounds) is that of its first example: IID examples then rarely travel.
        self.takes = self.holds[: self.used : self.size].reshape(POINTS, -1)

        # The points' own examples give a band the noise of total / used modes. `boost` adds that of its others.
        signs, lacking = SIGNS[:, : len(mu)], np.sqrt((modes * self.used / self.total - 1).clip(min=0))
        boost = (signs * lacking) @ signs.T / POINTS
        # Maps the gradients a and b of the two parts to (a + b) / 2 + boost (a - b) / 2
        combine = np.hstack([np.eye(POINTS) + boost, np.eye(POINTS) - boost]) / 2 if self.halves > 1 else np.eye(POINTS)
        self.mu, self.signs, self.combine = (
            to_device(array, feed.y.device).to(getattr(torch, run.dtype)) for array in (mu[:, None], signs, combine)
        )

    def start(self, replicas: State) -> State:
        """Return the baseline at the initial weights, which all replicas have."""
        w = replicas.params.like(replicas.params.matrix[:1].clone())
        optimizer = as_memory(self.run.optimizer.init(w.like(w.matrix.repeat(POINTS, 1))))
        memory = {SPECTRAL: {"deviations": w.matrix.new_zeros(1, len(self.mu), w.layout.d)}}
        buffers = {name: rows[:1].clone() for name, rows in replicas.buffers.items()}
        return State(w, buffers, memory | {"optimizer": {name: rows[None] for name, rows in optimizer.items()}})

    def step(self, state: State, at: When) -> tuple[State, Tensor]:
        """Return the state after one step, and the mean loss (1,) at the points."""
        run, w, z, S = self.run, state.params, state.memory[SPECTRAL]["deviations"][0], self.signs
        with unrounded_products():
            points = w.like(w.matrix.addmm(S, z))
        loss, parts, buffers, rewritten = self._gradients(points, state.buffers, at)
        if run.gradient_noise and not self.me:  # a part stands for some of the nodes, and gets the mean of their noise
            nodes = run.topology.n * self.used / (self.total * len(parts))
            noise = normal_rows(parts, [(run.seed, k) for k in range(len(parts))], "gradient_noise", at.step)
            parts.add_(noise, alpha=run.gradient_noise / (w.layout.d * nodes) ** 0.5)
        with unrounded_products():
            parts = self.combine @ parts  # before the all-reduce, which then carries four vectors instead of eight
        grads = clipped(w.like(self._total(parts)), run.clip_norm)
        del parts
        if rewritten is not None:  # by a module that changes its own weights
            points = points.like(points.matrix + rewritten)
            w, z = w.like(w.matrix + rewritten.mean(dim=0)), z + S.T @ rewritten / POINTS

        result = run.optimizer.update(grads, optimizer_rows(state), points, at.lr)
        update, optimizer = checked_update(run.optimizer, result, points)
        del grads, points, result
        u = update.params.matrix * update.factor
        del update
        with unrounded_products():
            push = S.T @ u / POINTS
        w = w.like(w.matrix + u.mean(dim=0))
        del u
        # The points of combine_then_adapt follow the recursion of adapt_then_combine.
        z = self.mu * z + push if order_of(run) == "consensus" else self.mu * (z + push)
        memory = {SPECTRAL: {"deviations": z[None]}, "optimizer": {name: t[None] for name, t in optimizer.items()}}
        return State(w, buffers, memory), loss

    def _gradients(self, points: Params, buffers: Memory, at: When) -> tuple[Tensor, Tensor, Memory, Tensor | None]:
        """Evaluate the step's examples at the four points. Workers share the forward passes.

        Returns:
            The mean loss (1,), this worker's share of each part's gradient (halves * 4, d), the new buffers, and what
            the module has added to its own weights (4, d), if it may do that.
        """
        network, rounds = self.feed.network, self.halves * self.passes
        round_of, point_of = np.nonzero((self.takes == self.me).T)  # for each of this worker's passes
        xs, ys = (one.unflatten(0, (len(round_of), self.size)) for one in self._examples(at.step))
        loss, parts = points.matrix.new_zeros(1), points.matrix.new_zeros(self.halves, *points.matrix.shape)
        moved = {name: row.new_zeros(row.shape) for name, row in buffers.items()}
        rewritten = points.matrix.new_zeros(points.matrix.shape) if network.way == "plain" else None

        # Round 0 comes last: it alone changes the module's state, and the others must see that from before the step.
        together = max(1, network.fusion.block // POINTS)  # the rounds that fill a fused block
        bounds = np.searchsorted(round_of, [0, *range(1, rounds, together), rounds])
        for low, high in reversed([*pairwise(bounds)]):
            if not (taken := point_of[low:high].tolist()):
                continue
            numbers = round_of[low:high].tolist()
            rows = tuple((self.run.seed, point) for point in taken)
            here = slice(None) if taken == [*range(POINTS)] else to_device(taken, points.matrix.device)
            p = points.like(points.matrix[here])
            before = {name: row.repeat(len(rows), 1) for name, row in buffers.items()}
            batch = Batch(network, xs[low:high], ys[low:high])
            if numbers[0]:
                offsets = [k * self.size for k in numbers]
                during = Pass(rows, at.step, p.matrix, before.get(STATISTICS), False, twin=self.name, offsets=offsets)
                losses, grads = batch.in_step(during).loss_and_grad(p)
            else:
                start, noise = State(p, before, {"gradient": {}}), Noise(at.step, rows)
                after, found = estimate_gradients(Plain(), [([], batch)], noise, at, start, self.name)
                losses, grads = found.loss, found.grads
                moved = {name: own.sum(dim=0, keepdim=True) / POINTS for name, own in after.buffers.items()}
                if rewritten is not None:
                    rewritten[here] = after.params.matrix - p.matrix
            for k, point, gradient in zip(numbers, taken, grads.matrix, strict=True):
                parts[k // self.passes, point].add_(gradient, alpha=1 / self.passes)
            loss += losses.sum() / (rounds * POINTS)

        moved = {name: self._total(row) for name, row in moved.items()}
        return self._total(loss), parts.flatten(0, 1), moved, None if rewritten is None else self._total(rewritten)

    def _total(self, own: Tensor) -> Tensor:
        return self.workers.total(own) if self.workers else own

    def _examples(self, step: int) -> list[Tensor]:
        """Return the inputs and labels of this worker's passes in a step, by round and then by point.

        A worker reads the mini-batches of its own nodes only, and receives the other examples that it needs.
        """
        import torch

        sampler, feeds = self.feed.sampler, [feed for _, feed in self.feed.by_size] or [self.feed]
        # The parts must differ by sampling noise alone. In the nodes' order they would differ by their shards too, and
        # a part that spans a whole epoch would have no noise.
        shuffles = sampler.shards is not None or self.total > sampler.examples
        order = generator(self.run.seed, SPECTRAL, step).permutation(self.total) if shuffles else np.arange(self.total)
        order = order[: self.used].reshape(POINTS, -1, self.size).swapaxes(0, 1).flatten()
        source, target = self.holds[order], self.takes.T.repeat(self.size)

        # A worker sorts its examples by their target. Those that arrive are in the order of their source.
        leaving, arriving = target[source == self.me], source[target == self.me]
        sorting = to_device(self.index[order[source == self.me]][leaving.argsort(kind="stable")], self.feed.y.device)
        found = []
        for by_size in zip(*(feed.examples(step) for feed in feeds), strict=True):
            own = torch.cat([one.flatten(0, 1) for one in by_size]).index_select(0, sorting)
            if self.workers:
                sent, due = (np.bincount(ks, minlength=len(self.workers.blocks)).tolist() for ks in (leaving, arriving))
                pieces = dict(enumerate(own.reshape(len(own), math.prod(own.shape[1:])).split(sent)))
                kept = pieces.pop(self.me)
                outgoing, counts = {k: pieces[k] for k in pieces if sent[k]}, {k: due[k] for k in pieces if due[k]}
                pieces = self.workers.all_to_all(outgoing, counts, kept) | {self.me: kept}
                own = torch.cat([pieces[k] for k in sorted(pieces)]).view(len(arriving), *own.shape[1:])
                own = own.index_select(0, to_device(arriving.argsort(kind="stable").argsort(), own.device))
            found.append(own)
        return found

    def advance(self, state: State, beside: Beside) -> State:
        """Return the twin after a step. It takes nothing from the replicas."""
        return self.step(state, beside.at)[0]

    def statistics(self, state: State) -> Tensor:
        """Return the twin's running statistics, (1, numbers)."""
        return state.buffers[STATISTICS]


class BaselineRun:
    """Advances a run whose gradient method is `spectral_sam`. Its only replica is the baseline's model."""

    def __init__(self, replicas: Replicas) -> None:
        self.replicas, self.baseline = replicas, Baseline(replicas.run, replicas.communicator, replicas.feed)

    def advance(self, world: World, spend: bool) -> World:
        """Return the training state after one step."""
        run, step = self.replicas.run, world.step
        state, loss = self.baseline.step(world.ensemble, run.when(step))
        self.replicas.check(loss, step)
        if run.loss_readers:
            read = any(run.is_due(metric, step) for metric in run.loss_readers)
            state = state.remember(LOSSES, with_loss({} if read else world.ensemble.memory.get(LOSSES, {}), loss))
        state = state.remember("gauges", {"trace_xi": state.memory[SPECTRAL]["deviations"].square().sum().view(1, 1)})
        return replace(world, step=step + 1, ensemble=state, traffic=ledger_after(run, world, (), 1.0))

    def share(self) -> None:
        """Do nothing: no step overwrites an earlier state."""


def _example_numbers(nodes: Sequence[int], sizes: Sequence[int]) -> np.ndarray:
    """Return the numbers of some nodes' examples, counted over all nodes, in the order of `Feed.by_size`."""
    ends, groups = np.cumsum(sizes), [*dict.fromkeys(sizes[node] for node in nodes)]
    ordered = sorted(nodes, key=lambda node: groups.index(sizes[node]))
    return np.concatenate([np.arange(ends[node] - sizes[node], ends[node]) for node in ordered])


def optimizer_rows(state: State) -> Memory:
    """Return the optimizer's state with one row for each replica, or for each point of a baseline."""
    memory = state.memory["optimizer"]
    return {name: rows[0] for name, rows in memory.items()} if SPECTRAL in state.memory else memory


def divisors_of(state: State, divisor: Callable[[Memory], Tensor]) -> Tensor:
    """Return what the optimizer divided each row's step by, (rows, d); for a baseline the mean over its points."""
    rows = divisor(optimizer_rows(state))
    return rows.mean(dim=0, keepdim=True) if SPECTRAL in state.memory else rows
