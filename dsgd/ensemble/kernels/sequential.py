"""Run copies of a torch module, one replica after another: the fastest way for convolutions and for large modules.

A replica's numbers take the place of the module's parameters, without a copy. The activations of one replica's
mini-batch stay in the cache, those of the joint batch do not. So n replicas in turn take less time than one step on the
joint batch. Each thread takes a block of rows. All threads share the generators of random numbers, so a module that
draws some runs in one thread, and torch uses the others inside. On a GPU the pass of one replica is a CUDA graph, which
all of them replay.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from itertools import zip_longest
from queue import Empty
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.kernels.arguments import naming_failures
from dsgd.ensemble.kernels.batch_norm import keeping, recalibrating
from dsgd.ensemble.kernels.compilers import naming_missing_compiler
from dsgd.ensemble.kernels.criteria import Criterion, is_fixed, losses_of
from dsgd.ensemble.kernels.cuda_graphs import Recorded, cuda_graph, recorded
from dsgd.ensemble.kernels.draws import own_draws
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.module_copies import is_capturable, prefers_channels_last
from dsgd.ensemble.modules.state import ModuleState, widen
from dsgd.ensemble.params import Params
from dsgd.ensemble.threads import over_parts, side_by_side
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor, nn

# Each graph keeps the memory of its activations. On larger mini-batches the arithmetic hides the launches.
MOST_GRAPHS, MOST_EXAMPLES, MOST_INPUTS = 4, 256, 2**20


class Worker:
    """A thread's own copy of a network's module, with the places where a replica's numbers go."""

    def __init__(self, network: RowFunction, row: Tensor) -> None:
        import torch

        self.layout, self.statistics_layout = network.layout, network.statistics_layout
        self.read, self.module = network.detached().outputs, keeping(network.copy())
        if row.dtype == torch.float64:  # metrics compute in it; in float32 a module keeps the types that it has
            widen(self.module)
        self.for_gradients: Callable[..., Any] = self.module
        self.compiled = network.arithmetic.compiled
        if self.compiled:  # with torch's own random numbers, so that all passes see the same masks
            self.for_gradients = torch.compile(self.module, dynamic=False, options={"fallback_random": True})
        leaves = dict(self.module.named_parameters())
        names = *self.layout.names, *self.statistics_layout.names
        self.parameters = [leaves[name] for name in names if name in leaves]
        self.buffers = [_place(self.module, name) for name in names if name not in leaves]
        self.channels_last = row.is_cuda and prefers_channels_last(self.module)
        # For the audit of a user's module
        self.start = ModuleState(self.module) if network.real and self.module.training else None
        self.checksums = self.start.checksums(names) if self.start else {}
        if self.start:
            self.start.restore(copies=True)
        self._addresses: list[int] = []

    def outputs(self, x: Tensor, for_gradients: bool = False) -> Tensor:
        """Return the module's outputs. Raise KnobError naming the module and its error."""
        with naming_failures(self.module, x):
            return self.read(self.for_gradients if for_gradients else self.module, x)

    def take(self, row: Tensor, buffers: Tensor | None = None) -> None:
        """Put a replica's numbers into the module; without `buffers` it keeps those that it has."""
        import torch

        parts = [*self.layout.leaves(row).values()]
        if buffers is not None:
            parts += self.statistics_layout.leaves(buffers).values()
        # A GPU's compiled kernels rely on parameters being aligned as in their first call, and rows are not. One copy
        # of the row would not do: after a graph break, equal layers at other offsets share their kernels.
        aligned = self.compiled and row.is_cuda
        for leaf, part in zip(self.parameters, parts, strict=False):
            order = torch.channels_last if self.channels_last and part.dim() == 4 else torch.preserve_format
            leaf.data = part.to(leaf.dtype, copy=aligned, memory_format=order)
        for (owner, name), part in zip(self.buffers, parts[len(self.parameters) :], strict=False):
            buffer = getattr(owner, name)
            owner._buffers[name] = (part if buffer.is_floating_point() else part.round()).to(buffer.dtype, copy=True)
        if self.start:
            self._addresses = [leaf.data_ptr() for leaf in self.parameters]

    def differentiate(
        self, criterion: Criterion, into: Tensor, x: Tensor, y: Tensor, weights: Tensor | None = None
    ) -> Tensor:
        """Write the gradient of the replica that was taken into a row (d,), and return its loss."""
        import torch

        with torch.enable_grad(), naming_missing_compiler(x.is_cuda) if self.compiled else nullcontext():
            each = criterion(self.outputs(x, for_gradients=True), y)
            loss = each.mean() if weights is None else (each * weights).sum()
            found = torch.autograd.grad(loss, self.parameters, allow_unused=True)
        for place, grad in zip_longest(self.layout.leaves(into).values(), found):  # buffers have no gradient
            place.zero_() if grad is None else place.copy_(grad.to_dense())
        return loss.detach()

    def check_parameters(self) -> None:
        """Raise KnobError if a pass of a user's module has put other numbers in the place of a parameter."""
        for name, leaf, address in zip(self.layout.names, self.parameters, self._addresses, strict=False):
            if leaf.data_ptr() != address and not leaf.is_cuda:  # cuDNN moves the weights of recurrent layers
                raise KnobError(
                    "model", f"got {name}, which a pass began to change after the check; expected plain=True"
                )

    def release(self) -> None:
        """Forget the replica's numbers, whose matrix would else stay in memory."""
        import torch

        for leaf in self.parameters:
            leaf.data = torch.empty(0, dtype=leaf.dtype, device=leaf.device)

    def kept(self, like: Tensor) -> Tensor:
        """Return the present values of the buffers, (numbers,)."""
        import torch

        return torch.cat([getattr(owner, name).reshape(-1).to(like.dtype) for owner, name in self.buffers])


def _place(module: nn.Module, name: str) -> tuple[nn.Module, str]:
    at, _, last = name.rpartition(".")
    return dict(module.named_modules())[at], last


class InTurn:
    """Kernels for all modules; without `graphs` they capture nothing."""

    def __init__(self, network: RowFunction, graphs: bool = True) -> None:
        self.network, self.graphs = network, graphs

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        import torch

        found: list[Tensor] = [p.matrix] * p.rows

        def take(worker: Worker, i: int) -> None:
            with torch.no_grad():
                found[i] = worker.outputs(x if shared else x[i])

        self._each(p, take)
        return torch.stack(found)

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        losses, grads = p.matrix.new_empty(p.rows), new_matrix(p.rows, p.matrix)

        def examples(i: int) -> tuple[Tensor, ...]:
            return ((x, y) if shared else (x[i], y[i])) + (() if weights is None else (weights[i],))

        def take(worker: Worker, i: int) -> None:
            losses[i] = worker.differentiate(self.network.criterion_of, grads[i], *examples(i))

        if p.matrix.is_cuda and self.graphs and self._replayed(p, examples, losses, grads):
            return losses, grads
        # The compiler changes torch for all threads while it works, so the first pass of a shape runs in one.
        shape, network = tuple(x.shape[0 if shared else 1 :]), self.network
        compiles = network.arithmetic.compiled and shape not in network.compiled_for
        with side_by_side(1) if compiles and p.rows > 1 and not network.random else nullcontext():
            self._each(p, take)
        if compiles and p.rows > 1:
            network.compiled_for.add(shape)
        return losses, grads

    def _replayed(
        self, p: Params, examples: Callable[[int], tuple[Tensor, ...]], losses: Tensor, grads: Tensor
    ) -> bool:
        """Fill in losses and gradients by a CUDA graph; False if there is none for such a pass."""
        buffers, moved = self._buffers(p)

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

    def _buffers(self, p: Params) -> tuple[Tensor | None, Tensor | None]:
        """Return the replicas' buffers, and room for their new values if this pass moves them."""
        during = self.network.during
        if not during or during.buffers is None:
            return None, None
        return during.buffers, during.buffers.clone() if during.moves(p.matrix) else None

    def _each(self, p: Params, take: Callable[[Worker, int], None]) -> None:
        """Call `take` for every row, with the replica's numbers in the module. Keep its buffers where they move."""
        network, during = self.network, self.network.during
        buffers, moved = self._buffers(p)

        def block(start: int, stop: int) -> None:
            worker = self._free_worker(p.matrix)
            with own_draws(p.matrix.device) if network.random else nullcontext() as seeded:
                for i in range(start, stop):
                    worker.take(p.matrix[i], None if buffers is None else buffers[i % len(buffers)])
                    if seeded:
                        seeded(during.seed(i) if during else 0)
                    take(worker, i)
                    worker.check_parameters()
                    if moved is not None:
                        moved[i] = worker.kept(moved)
            worker.release()
            network.free[p.matrix.dtype].put(worker)

        over_parts(block, p.rows, together=network.random or p.matrix.is_cuda)
        if moved is not None and during:
            during.moved.append(moved)

    def _free_worker(self, like: Tensor) -> Worker:
        try:
            return self.network.free[like.dtype].get_nowait()
        except Empty:
            return Worker(self.network, like)


def _graph_for(network: RowFunction, given: tuple[Tensor, ...]) -> Recorded | None:
    """Return the recorded pass from a row, its buffers, x, y and any weights to loss, gradient and new buffers."""
    row, buffers, x, *_ = given
    key = network.criterion, [(tensor.shape, tensor.dtype) for tensor in given]
    graphs = network.free.graphs
    if found := next((graph for known, graph, _ in graphs if known == key), None):
        return found
    in_step = network.module.training and len(buffers) == network.statistics_layout.d
    small = len(graphs) < MOST_GRAPHS and len(x) <= MOST_EXAMPLES and x.numel() <= MOST_INPUTS
    plain = not (network.random or network.arithmetic.compiled) and is_fixed(network.criterion)
    if not (in_step and small and plain and is_capturable(network.module)):
        return None
    worker, criterion = Worker(network, row), partial(losses_of, network.criterion, network.targets)

    def compute(row: Tensor, buffers: Tensor, *examples: Tensor) -> tuple[Tensor, ...]:
        worker.take(row, buffers if len(buffers) else None)
        gradient = row.new_empty(len(row))
        loss = worker.differentiate(criterion, gradient, *examples)
        return loss, gradient, worker.kept(row) if len(buffers) else buffers

    graphs.append((key, recorded(compute, given, cuda_graph), worker))  # the graph reads the worker's constants
    return graphs[-1][1]


def recalibrated(network: RowFunction, p: Params, x: Tensor, shared: bool, before: Tensor | None) -> Tensor:
    """Return each row's buffers (rows, numbers) with the running statistics of x alone, without gradients.

    All layers but batch normalisation work as in an evaluation. Other buffers stay as they were `before` (1, numbers).
    """
    import torch

    worker = Worker(network, p.matrix)
    recalibrating(worker.module.eval())
    rows = []
    with torch.no_grad():
        for i in range(p.rows):
            worker.take(p.matrix[i], None if before is None else before[0])
            worker.outputs(x if shared else x[i])
            rows.append(worker.kept(p.matrix))
    return torch.stack(rows)
