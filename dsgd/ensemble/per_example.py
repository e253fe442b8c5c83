"""Sum the clipped gradients of single examples, for DP-SGD: Abadi et al. 2016, arXiv 1607.00133, Algorithm 1.

`by_loop` takes one pass per example; it works for every module, and is the reference. `by_vmap` takes many such passes
at once. `by_layers` needs no per-example gradients in a chain of linear layers (Goodfellow 2015, arXiv 1510.01799). In
all three, a module or loss that could mix examples sees batches of one, so an example moves the sum by at most C.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from itertools import groupby
from typing import TYPE_CHECKING

from dsgd.ensemble.alignment import aligned, all_aligned
from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.check import KINK_TOLERANCE, agree
from dsgd.ensemble.kernels.linear_layers import EXAMPLES_AT_ONCE, chain_of, linear
from dsgd.ensemble.kernels.module_copies import is_plain
from dsgd.ensemble.kernels.sequential import free_worker
from dsgd.ensemble.modules.tensors import row_of, trained
from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.params import Params
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.threads import over_parts, side_by_side, thread_count
from dsgd.ensemble.transfers import to_device

if TYPE_CHECKING:
    from torch import Tensor

NORM_OFFSET = 1e-6  # added to the norm that divides, as in Opacus
SQUARES_AT_ONCE = 2**20  # per gradient
NUMBERS_AT_ONCE, NUMBERS_AT_ONCE_ON_GPU = 2**24, 2**27  # in the per-example gradients of one thread
MOST_ON_CPU = 64  # examples in one vmap, which limits the activations


def clipped_sum(batch: Batch, p: Params, max_norm: float, sizes: Sequence[int]) -> tuple[Tensor, Params]:
    """Return each row's sum of example losses (rows,), and its sum of clipped per-example gradients, a new tensor.

    An example's loss is its own mean over tokens: `Batch.example_weights` would depend on the other examples.

    Args:
        batch: The examples of all rows, padded to one width.
        p: The parameters (rows, d).
        max_norm: C, which may be inf. A gradient g is multiplied by min(1, C / (|g| + 1e-6)).
        sizes: The number of examples in each row. Those after them are padding, and have no effect.
    """
    network, x, y = batch.network, batch.x, batch.y
    if batch.shared:
        x, y = x.expand(p.rows, *x.shape), y.expand(p.rows, *y.shape)
    if any(sizes) and network.free.vmap_examples is not False:
        # vmap warns when it loops over one operation of a module or loss. `by_loop` would loop over all.
        try:
            with filtered_warnings("ignore", "There is a performance drop"):
                if network.way in ("stacked", "captured") and chain_of(network.module):
                    return by_layers(network, p, x, y, max_norm, sizes)
                if network.free.vmap_examples is None:
                    network.free.vmap_examples = _suits_vmap(network, p, x, y, sizes)
                if network.free.vmap_examples:
                    return by_vmap(network, p, x, y, max_norm, sizes)
        except Exception as error:  # vmap refuses a module or loss that branches on numbers; the loop reports faults
            if is_fatal(error):
                raise
            network.free.vmap_examples = False
    return by_loop(network, p, x, y, max_norm, sizes)


def by_loop(
    network: Network, p: Params, x: Tensor, y: Tensor, max_norm: float, sizes: Sequence[int]
) -> tuple[Tensor, Params]:
    """Compute `clipped_sum` of x and y (rows, B, ...) by the network's kernels, with one gradient per thread."""
    losses, total = p.matrix.new_zeros(p.rows), new_matrix(p.rows, p.matrix).zero_()
    if network.way == "vmapped":
        network = network.unfused("each thread takes one example")
    threads = thread_count() if network.way == "in_turn" and not p.matrix.is_cuda else 1
    for first in range(0, p.rows, threads):
        block = range(first, min(first + threads, p.rows))
        for k in range(max(sizes[i] for i in block)):
            # Adjacent rows that have a k-th example share a call: their parameters are a view, not a copy.
            for _, group in groupby(enumerate(i for i in block if k < sizes[i]), lambda pair: pair[1] - pair[0]):
                members = [i for _, i in group]
                rows = slice(members[0], members[-1] + 1)
                inputs, labels = network.inputs(x[rows, k, None], y[rows, k, None]), y[rows, k, None]
                kernels = _for_example(network, members, k).kernels
                # A row that is left alone would get all of torch's threads, which round differently.
                with side_by_side(len(members)) if min(threads, p.rows) > 1 else nullcontext():
                    loss, grads = kernels.loss_and_grad(p.like(p.matrix[rows]), inputs, labels, False, None)
                    total[rows].addcmul_(grads, _clip_factors(_squared_norms([grads]), max_norm)[:, None])
                losses[rows] += loss
                del grads  # the next example's take their memory
    return losses, p.like(total)


def _for_example(network: Network, rows: Sequence[int], k: int) -> Network:
    """Return the network for the k-th example of some rows. It draws the random numbers of `Batch.part(k, k + 1)`."""
    import torch

    if not (during := network.during):
        return network
    own = [during.rows[i % len(during.rows)] for i in rows]
    buffers = None if (kept := during.buffers) is None else torch.stack([kept[i % len(kept)] for i in rows])
    return network.within(replace(during, rows=own, buffers=buffers, whole=False, part=during.part + k))


def by_vmap(
    network: Network, p: Params, x: Tensor, y: Tensor, max_norm: float, sizes: Sequence[int]
) -> tuple[Tensor, Params]:
    """Compute `clipped_sum` row by row, with `torch.func.vmap` over batches of one example."""
    from torch.func import grad_and_value, vmap

    losses, total = p.matrix.new_zeros(p.rows), new_matrix(p.rows, p.matrix).zero_()
    at_once = _gradients_at_once(network, p)

    def take(start: int, stop: int) -> None:
        worker = free_worker(network, p.matrix)

        def loss_of(leaves: dict[str, Tensor], x: Tensor, y: Tensor) -> Tensor:
            with worker.holding(all_aligned(leaves)):
                outputs = network.outputs(worker.module, network.inputs(x, y))
            return network.criterion_of(outputs, y).sum()

        for i in range(start, stop):
            leaves = p.layout.leaves(p.matrix[i].clone())  # the rounding of products depends on a row's alignment
            for k in range(0, sizes[i], at_once):
                part = i, slice(k, min(k + at_once, sizes[i])), None
                grads, each = vmap(grad_and_value(loss_of), (None, 0, 0))(leaves, x[part], y[part])
                grads = [grads.pop(name).detach().reshape(len(each), -1) for name in p]
                factors = _clip_factors(_squared_norms(grads), max_norm)
                for place in total[i].split(p.layout.sizes):
                    place.add_(factors @ grads.pop(0))
                losses[i] += each.detach().sum()
        network.free[p.matrix.dtype].put(worker)

    over_parts(take, p.rows, together=p.matrix.is_cuda)
    return losses, p.like(total)


def _gradients_at_once(network: Network, p: Params) -> int:
    size = network.size
    most = NUMBERS_AT_ONCE_ON_GPU // size if p.matrix.is_cuda else min(MOST_ON_CPU, NUMBERS_AT_ONCE // size)
    return min(most, network.arithmetic.micro_batch_size or most)


def _suits_vmap(network: Network, p: Params, x: Tensor, y: Tensor, sizes: Sequence[int]) -> bool:
    """True if `by_vmap` can replace the loop. For a user's module, compare the two on up to two examples."""
    # vmap would draw other dropout masks than the loop, and skip the parameters' hooks.
    pure = not (network.way == "plain" or network.random or network.statistics_layout.d) and is_plain(network.module)
    if not pure or network.arithmetic.precision == "bf16":
        return False
    if not (fits := _gradients_at_once(network, p) >= 4) or not network.real:  # fewer do not repay vmap's overhead
        return fits
    # At the module's initial parameters: after a resume, a fitted example's gradient may be mere rounding error.
    start = p.like(row_of(trained(network.module), p.layout, p.matrix)[None])
    i = max(range(p.rows), key=sizes.__getitem__)
    trial = network, start, x[i, None], y[i, None], 1.0, [min(2, sizes[i])]
    return agree(by_vmap(*trial)[1], by_loop(*trial)[1], KINK_TOLERANCE)


def by_layers(
    network: Network, p: Params, x: Tensor, y: Tensor, max_norm: float, sizes: Sequence[int]
) -> tuple[Tensor, Params]:
    """Compute `clipped_sum` for a chain of linear layers, in one forward and one backward pass.

    With input a and error e, an example's gradient is e a^T for a weight and e for a bias. So a layer adds
    |e|^2 (|a|^2 + 1) to the squared norm, and clipping scales e.
    """
    import torch

    chain, width = chain_of(network.module) or (), y.shape[1]
    losses, total = p.matrix.new_zeros(p.rows), new_matrix(p.rows, p.matrix)
    counted = torch.arange(width, device=x.device) < to_device(sizes, x.device)[:, None]
    examples = min(width, network.arithmetic.micro_batch_size or width)
    at_once = max(1, EXAMPLES_AT_ONCE // examples)

    def add(rows: slice, part: slice) -> None:
        own, into, h = p.like(p.matrix[rows]), p.like(total[rows]), x[rows, part]
        names, inputs, outputs = [], [], []
        with torch.enable_grad():
            for name, layer in chain:
                if isinstance(layer, torch.nn.Linear):
                    names.append((f"{name}.weight", f"{name}.bias"))
                    inputs.append(h.detach().where(counted[rows, part, None], 0.0))  # padding may be infinite
                    outputs.append(h := linear(own, *names[-1], h, None).requires_grad_())
                elif isinstance(layer, torch.nn.Flatten):
                    h = h.flatten(2)
                else:  # a ReLU in place would overwrite the output whose error is needed
                    h = h.relu() if isinstance(layer, torch.nn.ReLU) else layer(h)
            h, labels = network.call.layout.with_both_classes(h), y[rows, part]
            if isinstance(network.criterion, str):
                each = network.criterion_of(h, labels)
            else:  # a user's loss may mix the examples that it gets together
                each = torch.vmap(torch.vmap(network.criterion_of))(h[:, :, None], labels[:, :, None])[..., 0]
            layers = [*zip(names, inputs, torch.autograd.grad(each.sum(), outputs), strict=True)]
        squares = [_squared_norms([e]) * (_squared_norms([a]) + (bias in p.layout.spans)) for (_, bias), a, e in layers]
        factors = _clip_factors(sum(squares[1:], squares[0]), max_norm)
        losses[rows] += each.detach().where(counted[rows, part], 0.0).sum(dim=1)
        for (weight, bias), a, e in layers:
            clipped = (e * factors[..., None]).where(counted[rows, part, None], 0.0)
            sums = aligned(place := into[weight])
            sums.baddbmm_(clipped.mT, a, beta=1 if part.start else 0)  # 0 ignores what the memory holds
            place.copy_(sums)
            if bias in p.layout.spans:
                into[bias].copy_(clipped.sum(dim=1) + (into[bias] if part.start else 0))

    def take(start: int, stop: int) -> None:
        for low in range(start, stop, at_once):
            for k in range(0, width, examples):
                add(slice(low, min(stop, low + at_once)), slice(k, k + examples))

    over_parts(take, p.rows, together=p.matrix.is_cuda)
    return losses, p.like(total)


def _squared_norms(tensors: Iterable[Tensor]) -> Tensor:
    """Return the sum of squares over the last axes. On a CPU, torch's `norm` is too small for long float32 vectors."""
    first, *others = (part.square().sum(dim=-1) for one in tensors for part in one.split(SQUARES_AT_ONCE, dim=-1))
    return sum(others, first)


def _clip_factors(squared_norms: Tensor, max_norm: float) -> Tensor:
    factors: Tensor = max_norm / (squared_norms.sqrt() + NORM_OFFSET)
    return factors.clamp(max=1.0)
