"""Pass blocks of replicas through one copy of a module at once, by `torch.func.vmap` and the rules of `fusion`.

On small mini-batches a loop over replicas spends its time on dispatching operations. A block takes as many operations
as one replica. Each thread takes its rows block by block, so memory holds the activations of one block per thread.
"""

from __future__ import annotations

import math
import re
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from itertools import zip_longest
from typing import TYPE_CHECKING

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.blocks import over_pieces
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.fusion.plan import LEAST_INPUTS_ALONE, plan_blocks, reason_against, split_rows
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.sequential import InTurn, buffers_of, free_worker
from dsgd.ensemble.kernels.worker import Worker
from dsgd.ensemble.modules.verdict import Fusion
from dsgd.ensemble.params import Params
from dsgd.ensemble.threads import thread_count, torch_threads
from dsgd.introspection.user_frames import with_place

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.ensemble.kernels.fusion.survey import Survey
    from dsgd.ensemble.kernels.row_gradients import Places


@cache
def _load_rules_for_losses() -> None:
    """Make torch load vmap's rules for losses, as it does at the first `vmap`. A worker may not have called that."""
    import torch

    torch.func.vmap(torch.neg)(torch.zeros(1))


@dataclass(frozen=True)
class Vmapped:
    """Kernels for modules whose control flow does not depend on their numbers.

    The loop takes a pass that is too large for blocks, or that fails in a branch which the check did not reach. The
    check itself asks for `strict` kernels, which take all rows as one block or raise.
    """

    network: RowFunction
    strict: bool = False

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        import torch

        def by_blocks(blocks: Sequence[slice], survey: Survey) -> Tensor:
            found: dict[int, Tensor] = {}

            def take(fused: FusedPass, rows: slice) -> None:
                leaves = p.layout.leaves(p.matrix[rows])
                with torch.no_grad():
                    found[rows.start] = fused.forward(leaves, x[None] if shared else x[rows], None, {})

            self._each(p, blocks, survey, take)
            return torch.cat([found[rows.start] for rows in blocks])

        with torch.no_grad():
            return self._either(p, x if shared else x[0], by_blocks, partial(InTurn(self.network).logits, p, x, shared))

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        import torch

        def by_blocks(blocks: Sequence[slice], survey: Survey) -> tuple[Tensor, Tensor]:
            losses = p.matrix.new_empty(p.rows)
            grads = new_matrix(p.rows, p.matrix)
            labels = y.expand(p.rows, *y.shape) if shared else y

            def take(fused: FusedPass, rows: slice) -> None:
                inputs = x[None] if shared else x[rows]
                shares = None if weights is None else weights[rows]
                losses[rows] = fused.differentiate(p.like(p.matrix[rows]), grads[rows], inputs, labels[rows], shares)

            self._each(p, blocks, survey, take)
            return losses, grads

        loop = partial(InTurn(self.network).loss_and_grad, p, x, y, shared, weights)
        with torch.enable_grad():
            return self._either(p, x if shared else x[0], by_blocks, loop)

    def _either[Done](
        self, p: Params, x: Tensor, by_blocks: Callable[[Sequence[slice], Survey], Done], loop: Callable[[], Done]
    ) -> Done:
        """Take a pass by blocks or by the loop, given the inputs x of one row."""
        large = self.strict or x.numel() >= LEAST_INPUTS_ALONE
        may_gain_alone = large and _may_have_stages(self.network, p.matrix)
        if p.rows < 2 and not may_gain_alone:
            return loop()
        cuda = p.matrix.is_cuda
        survey = survey_of(self.network, p.matrix[0], x)
        if self.strict and p.rows > 1:
            return by_blocks([slice(0, p.rows)], survey)
        own_parameters = 0 if self.network.pooled else p.layout.d  # one copy for all leaves room for more rows
        fusion = plan_blocks(self.network.fusion.setting, survey, own_parameters, cuda)
        blocks = split_rows(p.rows, fusion, 1 if cuda else thread_count())
        if not blocks and may_gain_alone and any(survey.stages):
            blocks = [slice(row, row + 1) for row in range(p.rows)]
        if not blocks:
            return loop()
        try:
            return by_blocks(blocks, survey)
        except Exception as error:
            if self.strict or is_fatal(error):
                raise
            cause = cause_of(error)
        found = loop()  # it raises if the fault is the module's
        warnings.warn(f"model: a pass ran replica by replica, because {cause}; set fusion=never", stacklevel=1)
        return found

    def _each(
        self, p: Params, blocks: Sequence[slice], survey: Survey, take: Callable[[FusedPass, slice], None]
    ) -> None:
        """Call `take` for every block. Keep the replicas' buffers where they move."""
        network = self.network
        buffers, moved = buffers_of(network, p)
        _load_rules_for_losses()

        def one_block(rows: slice) -> None:
            worker = free_worker(network, p.matrix)
            take(FusedPass(network, worker, survey, rows, buffers, moved), rows)
            network.free[p.matrix.dtype].put(worker)  # a copy whose pass has failed may be in any state

        if p.matrix.is_cuda:
            for rows in blocks:
                one_block(rows)
        elif p.rows == 1:
            with torch_threads(thread_count()):
                one_block(blocks[0])
        else:
            over_pieces(one_block, blocks)
        if moved is not None and network.during:
            network.during.moved.append(moved)


@dataclass(frozen=True)
class FusedPass:
    """The pass of some `rows` through a worker's module. It reads all rows' `buffers`, and writes `moved`."""

    network: RowFunction
    worker: Worker
    survey: Survey
    rows: slice
    buffers: Tensor | None
    moved: Tensor | None

    def forward(self, leaves: dict[str, Tensor], x: Tensor, y: Tensor | None, places: Places) -> Tensor:
        """Return the outputs (k, B, ...), or with labels the losses (k, B). Shared tensors have one row."""
        from dsgd.ensemble.kernels.fusion.block import Block, check_nothing_kept
        from dsgd.ensemble.kernels.fusion.noise import Streams

        network, worker = self.network, self.worker
        k = self.rows.stop - self.rows.start
        block = Block(k, self.survey, Streams(self._seeds(), x.device), places)
        if len(block.streams.seeds) > 1:  # dropout may change shared inputs in place
            x = x.expand(k, *x.shape[1:])
        tensors = worker.typed(leaves | self._own_buffers(x))
        # A user's loss may combine the examples that it is given, so it sees one replica's.
        loss_inside = y is not None and callable(network.criterion)

        def under_vmap() -> Tensor:
            inputs = block.batched(x)
            with worker.holding({name: block.batched(tensor) for name, tensor in tensors.items()}):
                with block:
                    found = worker.read(worker.module, inputs)
                if y is not None and loss_inside:
                    found = network.criterion_of(found, block.batched(y))
                if self.moved is not None:
                    self.moved[self.rows] = block.stacked(worker.kept(self.moved)).detach()
            return block.stacked(found)

        found = block.run(under_vmap)
        check_nothing_kept(worker.module.modules())
        found = found.expand(k, *found.shape[1:])
        return found if y is None or loss_inside else network.criterion_of(found, y)

    def differentiate(self, p: Params, into: Tensor, x: Tensor, y: Tensor, weights: Tensor | None) -> Tensor:
        """Write the gradients at the block's parameters into rows (k, d), and return the losses (k,)."""
        import torch

        from dsgd.ensemble.kernels.row_gradients import Place

        matrix = p.matrix.detach()
        if self.network.pooled:
            matrix = matrix[:1]
        leaves = p.layout.leaves(matrix)
        trained = [*leaves.values()][: len(self.worker.parameters)]  # in an evaluation, buffers follow
        for leaf in trained:
            leaf.requires_grad_()
        places = [Place(part) for part in p.layout.leaves(into).values()]

        each = self.forward(leaves, x, y, dict(zip(map(id, trained), places, strict=False)))
        losses = each.mean(dim=1) if weights is None else (each * weights).sum(dim=1)
        total = losses.mean() if len(matrix) == 1 else losses.sum()
        with self.network.casts():
            found = torch.autograd.grad(total, trained, allow_unused=True)

        for place, gradient in zip_longest(places, found):
            if gradient is not None:
                place.add(gradient)
            place.zero_if_unwritten()
        return losses.detach()

    def _seeds(self) -> list[int]:
        during = self.network.during
        if not self.network.random:
            return []
        return [during.seed(row) if during else 0 for row in range(self.rows.start, self.rows.stop)]

    def _own_buffers(self, like: Tensor) -> dict[str, Tensor]:
        """Return the buffers (k, ...) of the rows. Rows beyond the replicas are points around these."""
        layout = self.network.statistics_layout
        if not layout.d:
            return {}
        buffers = self.worker.kept(like)[None] if self.buffers is None else self.buffers
        if len(buffers) < self.rows.stop:
            buffers = buffers.repeat(math.ceil(self.rows.stop / len(buffers)), 1)
        return layout.leaves(buffers[self.rows])


def fusion_for(network: RowFunction, row: Tensor, x: Tensor, examples: int) -> Fusion:
    """Return the rule's choice for training passes on so many examples, given a row (d,) and a few inputs x."""
    import torch

    setting = network.fusion.setting
    if reason := reason_against(setting, len(row), row.is_cuda):
        return Fusion(setting, reason=reason)
    with torch.enable_grad():
        survey = survey_of(network, row, x)
    return plan_blocks(setting, survey, len(row), row.is_cuda, examples / len(x))


def cause_of(error: Exception) -> str:
    """Say why a fused pass has failed, with the line of the user's code."""
    said = str(error).partition("\n")[0].partition(". ")[0][:200]
    if operation := re.search(r"aten::(\w+)", said):
        cause = f"torch.func.vmap does not support this call of {operation[1]}"
    elif isinstance(error, NotImplementedError):
        cause = f"fusion does not support {said}"
    elif "data-dependent control flow" in said or ".item()" in said:
        cause = "the module or its loss reads a tensor's value in Python"
    elif "may have escaped" in said:
        cause = "the module uses tensors after its forward pass, as activation checkpointing does"
    elif "randomness error mode" in said:
        cause = "the module or its loss calls a random function that fusion does not support"
    else:
        cause = f"the fused pass fails with {type(error).__name__}: {said}"
    return with_place(cause, error)


def survey_of(network: RowFunction, row: Tensor, x: Tensor) -> Survey:
    """Return the survey of a pass on inputs like x (B, ...). The first call for a shape takes that pass."""
    import torch

    from dsgd.ensemble.kernels.fusion.survey import Survey

    key = x.shape, x.stride(), x.dtype, torch.is_grad_enabled()
    if key not in network.free.surveys:
        worker = free_worker(network, row)
        worker.take(row.detach())
        with drawing(0, row.device), Survey(_may_have_stages(network, row)) as survey:
            worker.outputs(x)
        worker.release()
        network.free[row.dtype].put(worker)
        network.free.surveys[key] = survey
    return network.free.surveys[key]


def _may_have_stages(network: RowFunction, like: Tensor) -> bool:
    """True for the evaluation of a CNN on a CPU, in float32 and without gradients."""
    import torch

    if not network.evaluates or torch.is_grad_enabled():
        return False
    has_filters = any(len(shape) == 4 for shape in network.layout.shapes)
    return has_filters and not like.is_cuda and like.dtype == torch.float32
