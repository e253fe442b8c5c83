"""Train a user's module for two steps of two replicas in a plain PyTorch loop, and note all that it does.

One step would miss what begins with the second, such as a fault behind LoRA's B = 0. One replica would miss state that
leaks from one to the next. The rate is fixed and large, since a warm-up would hide a layer that never trains.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.ensemble.kernels.draws import Pass, drawing, generator_states
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.modules.outside import changed_outside, numbers_outside
from dsgd.ensemble.modules.state import ModuleState, is_below, outermost
from dsgd.ensemble.modules.tensors import close, differ, layout_of, overlapping, row_of, saved_names, tensors_of
from dsgd.ensemble.modules.traits import ModuleTraits
from dsgd.ensemble.modules.verdict import Habits
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor

ROWS = (0, 0), (0, 1)  # seed and number of the two replicas
LR = 0.1  # of a gradient that is clipped to the length 1, so that no module diverges

Examples = tuple["Tensor", "Tensor"]  # inputs (B, ...) and labels (B, ...)


class ShapesChange(Exception):
    """A buffer has got another shape, which may be that of the mini-batch."""


@dataclass(frozen=True)
class Replica:
    """A replica between two steps: its trained parameters (d,), its module's state, and its other tensors by name."""

    row: Tensor
    state: ModuleState
    tensors: Mapping[str, Tensor]


@dataclass(frozen=True)
class Taken:
    """One step of one replica, with its loss and gradient (d,)."""

    before: Replica
    examples: Examples
    seed: int
    loss: Tensor
    gradient: Tensor
    after: Replica


class Trial:
    """The plain loop on a network's real module, which is left as it was. It takes 4 backward passes, or 6.

    Args:
        network: The network, with the loss of the run.
        row: The initial parameters (d,).
        batches: Two mini-batches. One replica takes them in this order, the other in the opposite one.
        whole: They are as large as those of the run.

    Attributes:
        steps: For each of the two steps, that of each replica.
        outputs: Each replica's outputs in evaluation mode at the end, on the first mini-batch.
        habits: The module's habits.

    Raises:
        ShapesChange: A buffer has got another shape, and the mini-batches are not `whole`.
        KnobError: The module fails, or has two tensors over one memory.
    """

    def __init__(self, network: RowFunction, row: Tensor, batches: Sequence[Examples], whole: bool) -> None:
        self.plain, self.batches = Plain(network), batches
        self.real = real = self.plain.real
        self._random, self._rewrites, self._unused = False, dict[str, None](), {*real.leaves}
        self._other_generators = False
        with real.lent():
            real.start.restore()
            self._outside = numbers_outside(real.start)
            self._norms = running_statistics(real.module, moving=True)
            real.written.update(self._norms)  # batch_norm does not declare that it writes to them
            self._saved = saved_names(real.module)
            self.start = Replica(row, real.start, self._other_tensors())
            self.steps: list[list[Taken]] = []
            replicas = [self.start] * len(ROWS)
            for step in range(len(batches)):
                self.steps.append([])
                for i, replica in enumerate(replicas):
                    seed = Pass(ROWS, step, row).seed(i)
                    self.steps[-1].append(self._step(replica, batches[(step + i) % 2], seed))
                    if not whole and self._reshaped(self.steps[-1][-1].after):
                        raise ShapesChange
                replicas = [taken.after for taken in self.steps[-1]]
            self.habits = self._habits()
        real.learn(self.habits)

    def _other_tensors(self) -> dict[str, Tensor]:
        return {name: one.data for name, one in tensors_of(self.real.module).items() if name not in self.real.leaves}

    def _reshaped(self, replica: Replica) -> bool:
        first = self.start.tensors
        saved = {name: one for name, one in replica.tensors.items() if name in self._saved}
        return any(name not in first or first[name].shape != one.shape for name, one in saved.items())

    def _step(self, replica: Replica, examples: Examples, seed: int) -> Taken:
        real, layout, device = self.real, self.plain.network.layout, replica.row.device
        self.plain.enter(replica.row, state=replica.state)
        given = {name: leaf.data for name, leaf in real.leaves.items()}
        gradient = replica.row.new_empty(layout.d)
        with drawing(seed, device):
            generators = generator_states(device)
            with real.watched() as written:
                loss = self.plain.backward(gradient, *examples)
            self._random |= generators != (afterwards := generator_states(device))
            self._other_generators |= generators[1:] != afterwards[1:]
        for name, leaf in real.leaves.items():  # on a GPU, cuDNN moves the weights of recurrent layers
            moved = differ(leaf.data, given[name]) if leaf.is_cuda else not leaf.is_set_to(given[name])
            if moved or name in written:
                self._rewrites[name] = None
        self._unused -= real.gradients().keys()
        self._saved |= saved_names(real.module)
        row = row_of(real.leaves, layout, replica.row)
        length = float(gradient.norm())
        if length < float("inf"):
            row.sub_(gradient, alpha=LR / max(1.0, length))
        return Taken(replica, examples, seed, loss, gradient, Replica(row, real.state(), self._other_tensors()))

    def _evaluate(self, replica: Replica, modes: Sequence[bool] = ()) -> tuple[Tensor, list[str]]:
        """Return a replica's outputs after `eval()`, or with these `modes` in its place, and the paths that changed."""
        import torch

        real = self.real
        self.plain.enter(replica.row, state=replica.state)
        before = ModuleState(real.module)
        with drawing(0, replica.row.device), torch.no_grad(), real.watched():
            for layer, mode in zip(real.module.modules(), modes, strict=False):
                layer.training = mode
            if not modes:
                real.module.eval()
            outputs = self.plain.outputs(self.batches[0][0]).clone()
        changed = before.differences(ModuleState(real.module))
        return outputs, [path for path in changed if path.rpartition(".")[2] != "training"]

    def _habits(self) -> Habits:
        real, start, ends = self.real, self.start, [taken.after for taken in self.steps[-1]]
        later = declared(ModuleTraits, real.module).changes_later
        afters = [taken.after for step in self.steps for taken in step]
        changed = dict.fromkeys(path for one in afters for path in start.state.differences(one.state))
        kept = {name: one for name, one in ends[0].tensors.items() if self._is_kept(name, changed, later, afters)}
        attributes = outermost([path for path in changed if path not in kept])
        self._check_memory([*real.leaves, *changed], afters[0].state)
        real.learn(
            Habits(layout_of(kept), {name: one.dtype for name, one in kept.items()}, written=frozenset(real.written))
        )

        evaluations = [self._evaluate(replica) for replica in ends]
        self.outputs = [outputs for outputs, _ in evaluations]
        in_evaluation = outermost([path for _, paths in evaluations for path in paths])
        modes = tuple(layer.training for layer in real.module.modules())
        if not (in_evaluation and self._gives(ends[0], modes, self.outputs[0])):
            modes = ()
        foreseen = [name for name in later if not any(is_below(one, [name]) for one in (*kept, *real.leaves))]
        return replace(
            real.habits,
            random=self._random,
            other_generators=self._other_generators,
            rewrites=tuple(self._rewrites),
            written=frozenset({*real.written, *(path for path in start.state.tensors if is_below(path, later))}),
            attributes=(*attributes, *(name for name in foreseen if name not in attributes)),
            remembered=outermost([*(self._remembered(attributes) if attributes else ()), *foreseen]),
            in_evaluation=in_evaluation,
            modes=modes,
            unused=tuple(name for name in real.leaves if name in self._unused),
            outside=(outside := changed_outside(self._outside, real.start)),
            repeats=not outside and self._repeats(),
        )

    def _is_kept(self, name: str, changed: Mapping[str, None], later: Sequence[str], afters: Sequence[Replica]) -> bool:
        """True if a tensor that is not trained belongs into the rows: training changes it, and it has one shape."""
        # Two passes need not move running statistics: a block may be skipped, or start with weights of 0.
        if name not in changed and name not in self._norms and not is_below(name, later):
            return False
        forms = {(one.tensors[name].shape, one.tensors[name].dtype) for one in afters if name in one.tensors}
        first = self.start.tensors.get(name)
        as_first = first is not None and forms == {(first.shape, first.dtype)}
        settles = len(forms) == 1 and name in self._saved and name in self.start.state.values()
        return (as_first or settles) and not self.steps[-1][0].after.tensors[name].is_sparse

    def _remembered(self, attributes: Sequence[str]) -> Iterator[str]:
        """Yield the attributes that matter: take the second step again, and evaluate, without what the first left."""
        for taken, outputs in zip(self.steps[-1], self.outputs, strict=True):
            again = self._step(self._forgetful(taken.before), taken.examples, taken.seed)
            same = close(again.loss, taken.loss) and close(again.gradient, taken.gradient)
            if not (same and self._gives(self._forgetful(taken.after), (), outputs)):
                yield from attributes
            differing = taken.after.state.differences(again.after.state, close=close)
            yield from (top for top in attributes if any(is_below(path, [top]) for path in differing))

    def _forgetful(self, replica: Replica) -> Replica:
        """Return the replica as a checkpoint would have it: with its tensors, and all else as at the start."""
        real, layout = self.real, self.real.habits.buffers
        real.enter(real.start, layout.leaves(row_of(replica.tensors, layout, replica.row)))
        return Replica(replica.row, real.state(), replica.tensors)

    def _gives(self, replica: Replica, modes: Sequence[bool], outputs: Tensor) -> bool:
        try:
            return close(self._evaluate(replica, modes)[0], outputs)
        except KnobError:  # the module needs what it was not given
            return False

    def _repeats(self) -> bool:
        """True if a pass has the same loss twice. If not, the module has state that no `ModuleState` reaches."""
        taken = self.steps[0][0]
        again = self.plain.once(taken.before.row, *taken.examples, seed=taken.seed, backward=False)[0]
        return close(again, taken.loss)

    def _check_memory(self, changing: Sequence[str], after: ModuleState) -> None:
        """Raise KnobError for a tensor that changes, and shares memory with one that a pass leaves there."""
        given = self.real.given.tensors
        staying = {
            path: memory for path, (one, memory, *_) in given.items() if after.tensors.get(path, (None,))[0] is one
        }
        for one, other in overlapping(staying):
            if one in changing or other in changing:
                wanted = "one Parameter in both places, or a view that forward takes: a replica's row holds each apart"
                raise KnobError("model", f"got {one} and {other}, two tensors over one memory; expected {wanted}")
