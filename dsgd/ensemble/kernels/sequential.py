"""Run copies of a torch module, one replica after another: the fastest way for wide layers and large batches.

On a CPU, a replica's numbers take the place of the module's parameters without a copy. The activations of one replica's
mini-batch stay in the cache, those of the joint batch do not. So n replicas in turn take less time than one step on the
joint batch. Each thread takes a block of rows, and has a generator of random numbers of its own. A module that needs
those of the process runs in one thread. On a GPU a training pass can be a CUDA graph, which all replicas replay.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from queue import Empty
from typing import TYPE_CHECKING

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.kernels.batch_norm import recalibrating
from dsgd.ensemble.kernels.criteria import is_fixed, losses_of, stacked_outputs
from dsgd.ensemble.kernels.cuda_graphs import Recorded, cuda_graph, recorded
from dsgd.ensemble.kernels.draws import own_draws
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.module_copies import is_capturable
from dsgd.ensemble.kernels.thread_generators import Spoiled, can_separate, separate_draws
from dsgd.ensemble.kernels.worker import Worker
from dsgd.ensemble.params import Params
from dsgd.ensemble.threads import over_parts, side_by_side, thread_count
from dsgd.introspection.user_frames import mark_row

if TYPE_CHECKING:
    from torch import Tensor

# Each graph keeps the memory of its activations. On larger mini-batches the arithmetic hides the launches.
MOST_GRAPHS, MOST_EXAMPLES, MOST_INPUTS = 4, 256, 2**20

Draws = Callable[[], AbstractContextManager[Callable[[int], None] | None]]  # yields the function that seeds a thread


class InTurn:
    """Kernels for all modules."""

    def __init__(self, network: RowFunction) -> None:
        self.network = network

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        import torch

        found: list[Tensor] = [p.matrix] * p.rows

        def take(worker: Worker, i: int) -> None:
            with torch.no_grad():
                found[i] = worker.outputs(x if shared else x[i])

        self._each(p, shared, take)
        return stacked_outputs(found, self.network.targets)

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        losses, grads = p.matrix.new_empty(p.rows), new_matrix(p.rows, p.matrix)

        def examples(i: int) -> tuple[Tensor, ...]:
            return ((x, y) if shared else (x[i], y[i])) + (() if weights is None else (weights[i],))

        def take(worker: Worker, i: int) -> None:
            losses[i] = worker.differentiate(self.network.criterion_of, grads[i], *examples(i))

        if self.network.arithmetic.graphs and self._replayed(p, examples, losses, grads):
            return losses, grads
        # The compiler changes torch for all threads while it works, so the first pass of a shape runs in one.
        shape, network = tuple(x.shape[0 if shared else 1 :]), self.network
        compiles = network.arithmetic.compiled and shape not in network.compiled_for
        with side_by_side(1) if compiles and p.rows > 1 and not network.random else nullcontext():
            self._each(p, shared, take)
        if compiles and p.rows > 1:
            network.compiled_for.add(shape)
        return losses, grads

    def _replayed(
        self, p: Params, examples: Callable[[int], tuple[Tensor, ...]], losses: Tensor, grads: Tensor
    ) -> bool:
        """Fill in losses and gradients by a CUDA graph; False if there is none for such a pass."""
        buffers, moved = buffers_of(self.network, p)

        def given(i: int) -> tuple[Tensor, ...]:
            return p.matrix[i], p.matrix[i, :0] if buffers is None else buffers[i % len(buffers)], *examples(i)

        if (graph := _graph_for(self.network, given(0))) is None:
            return False
        for i in range(p.rows):
            losses[i], grads[i], kept = graph.on(given(i))
            if moved is not None:
                moved[i] = kept
        if moved is not None and self.network.during:
            self.network.during.moved.append(moved)
        return True

    def _each(self, p: Params, shared: bool, take: Callable[[Worker, int], None]) -> None:
        """Call `take` for every row, with the replica's numbers in the module. Keep its buffers where they move."""
        network, during = self.network, self.network.during
        buffers, moved = buffers_of(network, p)

        def one_row(worker: Worker, seeded: Callable[[int], None] | None, i: int) -> None:
            worker.take(p.matrix[i], None if buffers is None else buffers[i % len(buffers)])
            if seeded:
                seeded(during.seed(i) if during else 0)
            try:
                take(worker, i)
            except Exception as error:
                if not shared:
                    mark_row(error, i, p.rows)
                raise

        def block(draws: Draws, start: int, stop: int) -> None:
            worker = free_worker(network, p.matrix)
            with draws() as seeded:
                for i in range(start, stop):
                    worker.in_either_order(partial(one_row, worker, seeded, i))
                    worker.check_parameters()
                    worker.write_back(p.matrix[i])
                    if moved is not None:
                        moved[i] = worker.kept(moved)
                worker.release()  # a pass that ends early may leave the copy in any state, so that one is dropped
                network.free[p.matrix.dtype].put(worker)

        if network.random:
            _over_random_rows(network, block, p)
        else:
            over_parts(partial(block, nullcontext), p.rows, together=p.matrix.is_cuda)
        if moved is not None and during:
            during.moved.append(moved)


def buffers_of(network: RowFunction, p: Params) -> tuple[Tensor | None, Tensor | None]:
    """Return the replicas' buffers, and room for their new values if this pass moves them."""
    during = network.during
    if not during or during.buffers is None:
        return None, None
    return during.buffers, during.buffers.clone() if during.moves(p.matrix) else None


def free_worker(network: RowFunction, like: Tensor) -> Worker:
    """Take an unused copy of the module from `network.free`, or create one."""
    try:
        return network.free[like.dtype].get_nowait()
    except Empty:
        return Worker(network, like)


def _over_random_rows(network: RowFunction, block: Callable[[Draws, int, int], None], p: Params) -> None:
    """Call `block` on ranges of rows of a module that draws random numbers, which are the same in every way."""
    in_one = partial(over_parts, partial(block, partial(own_draws, p.matrix.device)), p.rows, together=True)
    # The check has no verdict yet. It passes all replicas through one copy, so that a leak from one to another shows.
    shares = not network.verdict or network.verdict.habits.other_generators or network.arithmetic.compiled
    if shares or p.matrix.is_cuda or min(p.rows, thread_count()) == 1 or not can_separate():
        return in_one()
    if not network.free.spoiled:
        with suppress(Spoiled), separate_draws() as draws:
            return over_parts(partial(block, draws.thread), p.rows)
        network.free.spoiled = True
    # Torch's own threads would round differently, and a resumed run does not know that this one has changed its way.
    with side_by_side(1):
        return in_one()


def _graph_for(network: RowFunction, given: tuple[Tensor, ...]) -> Recorded | None:
    """Return the recorded pass from a row, its buffers, x, y and any weights to loss, gradient and new buffers."""
    row, buffers, x, *_ = given
    key = network.criterion, [(tensor.shape, tensor.dtype) for tensor in given]
    graphs = network.free.graphs
    if found := next((graph for known, graph, _ in graphs if known == key), None):
        return found
    in_step = network.module.training and len(buffers) == network.statistics_layout.d
    small = len(graphs) < MOST_GRAPHS and len(x) <= MOST_EXAMPLES and x.numel() <= MOST_INPUTS
    plain = not network.random and is_fixed(network.criterion)
    if not (in_step and small and plain and is_capturable(network.module)):
        return None
    worker = Worker(network, row, may_compile=False)
    criterion = partial(losses_of, network.criterion, network.targets)

    def compute(row: Tensor, buffers: Tensor, *examples: Tensor) -> tuple[Tensor, ...]:
        worker.take(row, buffers if len(buffers) else None)
        gradient = row.new_empty(len(row))
        loss = worker.differentiate(criterion, gradient, *examples)
        return loss, gradient, worker.kept(row) if len(buffers) else buffers

    def in_either_order(*tensors: Tensor) -> tuple[Tensor, ...]:
        return worker.in_either_order(partial(compute, *tensors))

    graphs.append((key, recorded(in_either_order, given, cuda_graph), worker))  # the graph reads the worker's constants
    return graphs[-1][1]


def recalibrated(network: RowFunction, p: Params, x: Tensor, shared: bool, before: Tensor | None) -> Tensor:
    """Return each row's buffers (rows, numbers) with the running statistics of x alone, without gradients.

    All layers but batch normalisation work as in an evaluation. Other buffers stay as they were `before` (1, numbers).
    """
    import torch

    worker = Worker(network, p.matrix)

    def of_row(i: int) -> Tensor:
        recalibrating(worker.module.eval())
        worker.take(p.matrix[i], None if before is None else before[0])
        worker.outputs(x if shared else x[i])
        return worker.kept(p.matrix)

    with torch.no_grad():
        return torch.stack([worker.in_either_order(partial(of_row, i)) for i in range(p.rows)])
