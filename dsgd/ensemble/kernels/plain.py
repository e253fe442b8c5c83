"""The plain way: run the user's own module as a PyTorch loop does, with `train()`, `backward()` and `eval()`.

A replica's state and numbers go into the module, and all that its pass changes comes back: gradients, parameters,
buffers and Python attributes. An evaluation leaves no trace. This way is the judge of all others (`check`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.kernels.arguments import naming_failures
from dsgd.ensemble.kernels.batch_norm import keeping, recalibrating
from dsgd.ensemble.kernels.criteria import stacked_outputs
from dsgd.ensemble.kernels.derivatives import Computed, twice_differentiable
from dsgd.ensemble.kernels.draws import drawing, own_draws
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.module_copies import copied
from dsgd.ensemble.modules.modes import in_evaluation
from dsgd.ensemble.modules.real import RealModule
from dsgd.ensemble.modules.state import ModuleState
from dsgd.ensemble.modules.tensors import as_real, close, differ, row_of, tensors_of
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.threads import over_parts
from dsgd.errors import KnobError
from dsgd.introspection.user_frames import mark_row

if TYPE_CHECKING:
    from torch import Tensor, nn

OWNER = Layout(("owner of the state",), ((),))  # the end of a row that is evaluated with its replica's Python state


class Plain:
    """Kernels for every module that a PyTorch loop can train."""

    def __init__(self, network: RowFunction) -> None:
        self.network, self.real = network, network.real or RealModule(network.module, prepare=keeping)

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        import torch

        found: list[Tensor] = []
        with torch.no_grad():
            self._each(p, shared, lambda i: found.append(self.outputs(x if shared else x[i]).clone()))
        return stacked_outputs(found, self.network.targets)

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        losses, grads = p.matrix.new_empty(p.rows), new_matrix(p.rows, p.matrix)

        def take(i: int) -> None:
            examples = (x, y) if shared else (x[i], y[i])
            losses[i] = self.backward(grads[i], *examples, None if weights is None else weights[i])

        with twice_differentiable(self.real.module) if self.network.derives else nullcontext():
            self._each(p, shared, take)
        return losses, grads

    def outputs(self, x: Tensor) -> Tensor:
        """Return the outputs of the replica that is in the module."""
        with naming_failures(self.real.module, x):
            return self.network.outputs(self.real.module, x)

    def backward(self, into: Tensor, x: Tensor, y: Tensor, weights: Tensor | None = None) -> Tensor:
        """Write the gradient of the replica that is in the module into a row (d,), and return its loss."""
        import torch

        with torch.enable_grad():
            each = self.network.criterion_of(self.outputs(x), y)
            loss = each.mean() if weights is None else (each * weights).sum()
            if loss.requires_grad or not self.network.evaluates:  # an evaluation may read frozen weights alone
                with naming_failures(self.real.module, x), self.network.casts():
                    loss.backward()
        found = self.real.gradients()
        for name, place in self.network.layout.leaves(into).items():
            place.copy_(found[name]) if name in found else place.zero_()
        return loss.detach()

    def once(self, row: Tensor, x: Tensor, y: Tensor, seed: int = 0, backward: bool = True) -> tuple[Tensor, Tensor]:
        """Return the loss and the gradient (d,) of a first pass, for a module whose habits are not known yet."""
        import torch

        gradient = row.new_zeros(len(row) if backward else 0)
        with self.real.lent(), drawing(seed, x.device), torch.enable_grad():
            self.enter(row, state=self.real.start)
            with self.real.watched():
                if backward:
                    return self.backward(gradient, x, y), gradient
                return self.network.criterion_of(self.outputs(x), y).mean().detach(), gradient

    def enter(self, row: Tensor, buffers: Tensor | None = None, state: ModuleState | None = None) -> None:
        """Put a row into the module, which must be lent, in the mode of the network."""
        import torch

        network, real = self.network, self.real
        real.release()  # so that the next replica's numbers get the memory of the last one's
        own = row if row.is_cuda else row.clone()  # on a GPU the module gets aligned copies
        numbers = {**network.constants} | network.layout.leaves(own)
        if buffers is not None:
            numbers |= network.statistics_layout.leaves(buffers)
        owner = numbers.pop(OWNER.names[0], None)
        state = state or real.numbered(0 if owner is None else round(float(owner)))
        real.enter(state, numbers, wide=row.dtype == torch.float64 and not network.narrows)
        if network.derives and real.habits.modes:
            for layer, mode in zip(real.module.modules(), real.habits.modes, strict=False):
                layer.training = mode
        elif network.evaluates:
            real.module.eval()

    def _each(self, p: Params, shared: bool, take: Callable[[int], None]) -> None:
        """Call `take` for every row, with the replica in the module. Keep what the step's first pass changes."""
        real, during = self.real, self.network.during
        buffers = during.buffers if during else None
        moves = during is not None and during.moves(p.matrix)
        moved = p.matrix.new_empty(p.rows, self.network.statistics_layout.d)

        def block(start: int, stop: int) -> None:
            for i in range(start, stop):
                state = real.state_of(during.owner(i), during.moved) if during else None
                self.enter(p.matrix[i], None if buffers is None else buffers[i % len(buffers)], state)
                seeded(during.seed(i) if during else 0)
                try:
                    take(i)
                except Exception as error:
                    if not shared:
                        mark_row(error, i, p.rows)
                    raise
                if moves and during:
                    moved[i] = self._buffers(moved)
                    self._note_parameters(p, i)
                    real.hold(during.owner(i), during.moved, during.step + 1)

        with real.lent(), own_draws(p.matrix.device) as seeded:
            over_parts(block, p.rows, together=True)
        if during:
            during.rewritten.possible = True
            during.moved.extend([moved] if moves else [])

    def _buffers(self, like: Tensor) -> Tensor:
        """Return the present values of the buffers and frozen parameters that training changes, (numbers,)."""
        layout = self.network.statistics_layout
        there = tensors_of(self.real.module) if layout.d else {}
        for name, shape in zip(layout.names, layout.shapes, strict=True):
            found = tuple(as_real(there[name]).shape) if name in there else None
            if found != shape and found != self.real.first_shape(name):
                wanted = f"{shape}, as in the check: replicas keep and mix it. Register it with persistent=False"
                raise KnobError("model", f"got the buffer {name} with the shape {found}; expected {wanted}")
        return row_of(there, layout, like)

    def _note_parameters(self, p: Params, i: int) -> None:
        """Hand the parameters of row i to the step, if the pass has changed them."""
        assert self.network.during is not None
        rewritten, leaves = self.network.during.rewritten, self.real.leaves
        for name, given in p.layout.leaves(p.matrix[i]).items():
            now = as_real(leaves[name].detach())
            if differ(now, given.to(now.dtype)):
                rewritten.matrix = p.matrix.clone() if rewritten.matrix is None else rewritten.matrix
                p.layout.leaf(rewritten.matrix[i], name).copy_(now)

    def recalibrated(self, p: Params, x: Tensor, shared: bool, before: Tensor | None) -> Tensor:
        """Return each row's buffers (rows, numbers) with the running statistics of x alone, as `recalibrated` does."""
        import torch

        rows = []
        with self.real.lent(), drawing(0, x.device), torch.no_grad():
            for i in range(p.rows):
                self.enter(p.matrix[i], None if before is None else before[0])
                recalibrating(self.real.module.eval())
                self.outputs(x if shared else x[i])
                rows.append(self._buffers(p.matrix))
        return torch.stack(rows)

    def copy(self, row: Tensor, x: Tensor) -> nn.Module:
        """Return a copy of the module with a row's numbers, after its `eval()`.

        Raises:
            KnobError: The copy has other outputs for the inputs x, since it still calls the original.
        """
        import torch

        real = self.real
        with real.lent(), drawing(0, x.device), torch.no_grad():
            real.enter(real.start, {})
            frozen = in_evaluation(real.module)
            self.enter(row)
            module = copied(real.module)
            wanted = self.outputs(x).clone()
            real.enter(real.start, {})
            with drawing(0, x.device), real.watched():
                real.module.eval()
                found = RealModule(module).evaluate(self.network.outputs, x)
        if not close(found, wanted) and real.habits.repeats:
            given = f"{type(module).__name__}, whose copies call the original by a global name"
            remedy = "module.load_state_dict({name: leaf[0] for name, leaf in result.params.items()}, strict=False)"
            raise KnobError(
                "model", f"got {given}; expected layers that it reaches through self. Or load a replica: {remedy}"
            )
        if frozen:  # so that a run from this model goes on as this one did
            vars(module)["stays_in_evaluation"] = frozen
        return module

    @contextmanager
    def graph(self, row: Tensor, x: Tensor, seed: int = 0) -> Iterator[Computed]:
        """Yield the module's parameters with the numbers of a row, and its outputs, for `differentiable`."""
        with self.real.lent(), drawing(seed, row.device), twice_differentiable(self.real.module):
            self.enter(row)
            leaves: Mapping[str, Tensor] = self.real.leaves
            outputs = (self.outputs(x),)
            with self.network.casts():
                yield [*leaves.values()], outputs
