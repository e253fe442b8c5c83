"""Train a user's module for two steps of two replicas in a plain PyTorch loop, and note all that it does.

One step would miss what begins with the second, such as a fault behind LoRA's B = 0. One replica would miss state that
leaks from one to the next. The rate is fixed and large, since a warm-up would hide a layer that never trains.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.ensemble.kernels.draws import Pass, drawing, generator_states
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.modules.counters import are_counters
from dsgd.ensemble.modules.outside import changed_outside, numbers_outside
from dsgd.ensemble.modules.state import HOOK_NUMBER, ModuleState, is_below, outermost
from dsgd.ensemble.modules.tensors import (
    as_real,
    close,
    differ,
    layout_of,
    overlapping,
    row_of,
    saved_names,
    tensors_of,
)
from dsgd.ensemble.modules.traits import ModuleTraits
from dsgd.ensemble.modules.verdict import Habits
from dsgd.ensemble.params import Layout
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor

ROWS = (0, 0), (0, 1)  # seed and number of the two replicas
LR = 0.1  # of a gradient that is clipped to the length 1, so that no module diverges
NEARBY = 1e-4  # a relative change of parameters: far above rounding, and far below a step
TEXTS = 2  # in an evaluation

Examples = tuple["Tensor", "Tensor"]  # inputs (B, ...) and labels (B, ...)


class ShapesChange(Exception):
    """A buffer has got another shape, which may be that of the mini-batch."""


@dataclass(frozen=True)
class Replica:
    """A replica between two steps.

    Args:
        origin: Its trained parameters (d,) before the `updates`.
        state: The state of its module.
        tensors: Its other tensors by name.
        updates: The gradients (d,) of its steps since then, each with its rate. The trial keeps these anyway, so the
            parameters need no memory of their own.
    """

    origin: Tensor
    state: ModuleState
    tensors: Mapping[str, Tensor]
    updates: tuple[tuple[Tensor, float], ...] = ()

    @property
    def row(self) -> Tensor:
        """Compute the trained parameters (d,), for reading."""
        return self.write(self.origin.new_empty(len(self.origin))) if self.updates else self.origin

    def write(self, into: Tensor) -> Tensor:
        """Write the trained parameters into a row (d,), and return it."""
        into.copy_(self.origin)
        for gradient, rate in self.updates:
            into.sub_(gradient, alpha=rate)
        return into


def rows_of(replicas: Sequence[Replica], buffers: Layout | None = None) -> Tensor:
    """Return a matrix with a row for each replica: its trained parameters, and then these `buffers`."""
    like = replicas[0].origin
    matrix = like.new_empty(len(replicas), len(like) + (buffers.d if buffers else 0))
    for replica, row in zip(replicas, matrix, strict=True):
        replica.write(row[: len(like)])
        if buffers:
            row[len(like) :] = row_of(replica.tensors, buffers, like)
    return matrix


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
        inputs: Those of the first mini-batch, or of its first texts.
        outputs: Each replica's outputs in evaluation mode at the end, on the `inputs`.
        habits: The module's habits.

    Raises:
        ShapesChange: A buffer has got another shape, and the mini-batches are not `whole`.
        KnobError: The module fails, or has two tensors over one memory.
    """

    def __init__(self, network: RowFunction, row: Tensor, batches: Sequence[Examples], whole: bool) -> None:
        self.plain, self.batches = Plain(network), batches
        # The check holds several outputs at once, and those of a text have a number for every word at every position.
        self.inputs = batches[0][0][: TEXTS if network.targets == "positions" else None]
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

    def step_nearby(self, taken: Taken, seed: int) -> tuple[Tensor, Tensor]:
        """Repeat a step at random parameters near its own, while the module is lent. Return them and their gradient."""
        import torch

        row = taken.before.row
        with drawing(seed, row.device):
            row = row * (1 + NEARBY * torch.randn_like(row))
        again = self._step(replace(taken.before, origin=row, updates=()), taken.examples, taken.seed)
        self.real.enter(self.real.start, {})
        return row, again.gradient

    def _other_tensors(self) -> dict[str, Tensor]:
        return {name: one.data for name, one in tensors_of(self.real.module).items() if name not in self.real.leaves}

    def _reshaped(self, replica: Replica) -> bool:
        first = self.start.tensors
        saved = {name: one for name, one in replica.tensors.items() if name in self._saved}
        return any(name not in first or first[name].shape != one.shape for name, one in saved.items())

    def _step(self, replica: Replica, examples: Examples, seed: int) -> Taken:
        real, layout, device = self.real, self.plain.network.layout, replica.origin.device
        self.plain.enter(row := replica.row, state=replica.state)
        given = {name: leaf.data for name, leaf in real.leaves.items()}
        gradient = row.new_empty(layout.d)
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
        origin, updates = replica.origin, replica.updates
        if any(differ(as_real(real.leaves[name].detach()), part) for name, part in layout.leaves(row).items()):
            origin, updates = row_of(real.leaves, layout, row), ()
        if (length := float(gradient.norm())) < float("inf"):
            updates = (*updates, (gradient, LR / max(1.0, length)))
        after = Replica(origin, real.state(), self._other_tensors(), updates)
        return Taken(replica, examples, seed, loss, gradient, after)

    def _evaluate(self, replica: Replica, modes: Sequence[bool] = ()) -> tuple[Tensor, list[str]]:
        """Return a replica's outputs after `eval()`, or with these `modes` in its place, and the paths that changed."""
        import torch

        real = self.real
        self.plain.enter(replica.row, state=replica.state)
        before = ModuleState(real.module)
        with drawing(0, replica.origin.device), torch.no_grad(), real.watched():
            for layer, mode in zip(real.module.modules(), modes, strict=False):
                layer.training = mode
            if not modes:
                real.module.eval()
            # A member of an enum that eval() sets is a mode like `training`, as in Hugging Face's models.
            named = {path: one for path, one in ModuleState(real.module).values().items() if isinstance(one, Enum)}
            outputs = self.plain.outputs(self.inputs).clone()
        after = ModuleState(real.module)
        switched = [path for path, one in after.values().items() if path in named and named[path] is one]
        changed = before.differences(after, switched)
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
        remembered, same_numbers = self._remembered(attributes) if attributes else ([], True)
        only_counts = False
        if remembered and same_numbers and not foreseen:
            ends[0].state.restore()
            only_counts = are_counters(real.module, remembered, self.plain.network.criterion)
        return replace(
            real.habits,
            random=self._random,
            other_generators=self._other_generators,
            rewrites=tuple(self._rewrites),
            written=frozenset({*real.written, *(path for path in start.state.tensors if is_below(path, later))}),
            attributes=(*attributes, *(name for name in foreseen if name not in attributes)),
            remembered=outermost([*remembered, *foreseen]),
            only_counts=only_counts,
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

    def _remembered(self, attributes: Sequence[str]) -> tuple[list[str], bool]:
        """Take the second step again, and evaluate, without what the first left.

        Returns:
            The attributes that carry over to the next step, and True if losses, gradients and outputs are the same.
        """
        remembered = []
        for taken, outputs in zip(self.steps[-1], self.outputs, strict=True):
            again = self._step(self._forgetful(taken.before), taken.examples, taken.seed)
            same = close(again.loss, taken.loss) and close(again.gradient, taken.gradient)
            if not (same and self._gives(self._forgetful(taken.after), (), outputs)):
                return [*attributes], False
            differing = taken.after.state.differences(again.after.state, close=close)
            differing = [path for path in differing if not HOOK_NUMBER.search(path)]
            remembered += [top for top in attributes if any(is_below(path, [top]) for path in differing)]
        return remembered, True

    def _forgetful(self, replica: Replica) -> Replica:
        """Return the replica as a checkpoint would have it: with its tensors, and all else as at the start."""
        real, layout = self.real, self.real.habits.buffers
        real.enter(real.start, layout.leaves(row_of(replica.tensors, layout, replica.origin)))
        return replace(replica, state=real.state())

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
