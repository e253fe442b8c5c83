"""Lend a user's own module to one replica after another, and give it back as it was.

The module is never copied, so all that refers to it or to its layers stays true. Each replica has a `ModuleState`,
which is put into the module before its pass, with the replica's numbers.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.alignment import aligned
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.modules.state import ModuleState, widen
from dsgd.ensemble.modules.tensors import as_real, from_real, has_memory, meet, span, tensors_of, trained, widened
from dsgd.ensemble.modules.verdict import Habits
from dsgd.ensemble.process_state import PROCESS_STATE

if TYPE_CHECKING:
    from torch import Tensor, nn


@contextmanager
def numbers_before_writes(tensors: Mapping[str, Tensor]) -> Iterator[dict[str, Tensor]]:
    """Yield a dict that gets a copy of each of the tensors, by its name, before an operation first writes to it.

    A tensor's version counter would not do: `weight.data += ...`, the usual way to change a weight, passes it by.
    """
    import torch

    before: dict[str, Tensor] = {}
    watched: dict[int, list[tuple[str, range]]] = {}
    for name, tensor in tensors.items():
        if has_memory(tensor):
            watched.setdefault(tensor.untyped_storage().data_ptr(), []).append((name, span(tensor)))

    def note(target: object) -> None:
        if isinstance(target, torch.Tensor) and has_memory(target):
            for name, place in watched.get(target.untyped_storage().data_ptr(), ()):
                if name not in before and meet(place, span(target)):
                    before[name] = tensors[name].clone()

    with _watching(note, only_writes=True):
        yield before


class NeedsGpu(RuntimeError):
    """A trial on the CPU has met a tensor of a GPU."""


def refusing_gpu() -> AbstractContextManager[None]:
    """Raise NeedsGpu before an operation uses a GPU's tensor, which a module's CPU copy may reach or create."""
    import torch

    def refuse(argument: object) -> None:
        if isinstance(argument, torch.Tensor) and argument.is_cuda:
            raise NeedsGpu("a trial on the CPU would use the GPU")

    return _watching(refuse, only_writes=False)


@contextmanager
def _watching(note: Callable[[object], None], only_writes: bool) -> Iterator[None]:
    """Call `note` before each operation of the block, with each of its arguments or with those that it writes to."""
    import torch

    # A compiled layer would hide its operations, or be compiled for this block alone.
    eager: Any = torch.compiler.set_stance("force_eager") if "torch._dynamo" in sys.modules else nullcontext()
    with eager, _watcher()(note, only_writes):
        yield


@cache
def _watcher() -> Any:
    """Return the mode that reports the arguments of operations. Naming a model must not import torch."""
    from torch._ops import OpOverload
    from torch.utils._python_dispatch import TorchDispatchMode

    class Watcher(TorchDispatchMode):
        supports_higher_order_operators = True

        def __init__(self, note: Callable[[object], None], only_writes: bool) -> None:
            super().__init__()  # type: ignore[no-untyped-call]  # torch has no types here
            self.note, self.only_writes = note, only_writes

        @classmethod
        def _should_skip_dynamo(cls) -> bool:
            return False  # skipping it would import it, which takes seconds

        def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            kwargs = kwargs or {}
            if isinstance(func, OpOverload) and (func._schema.is_mutable or not self.only_writes):
                for place, argument in enumerate(func._schema.arguments):
                    if not self.only_writes or (argument.alias_info is not None and argument.alias_info.is_write):
                        given = args[place] if place < len(args) else kwargs.get(argument.name)
                        for target in given if isinstance(given, list | tuple) else (given,):
                            self.note(target)
            return func(*args, **kwargs)

    return Watcher


class RealModule:
    """A user's module, with the state that all replicas start from.

    Args:
        built: The module that the model built, in training mode, with the run's initial weights, type and device.
        original: The user's module as it was given, if `built` is a copy of one. It gets the copy's tensors.
        prepare: A change to the module that holds while it is lent.

    Attributes:
        module: The module. It has a replica's state only within `lent`.
        given: The state in which the user gave it.
        start: The state of a replica before its first step.
        leaves: The trained parameters by name, those that a PyTorch optimizer would hold.
        habits: The module's habits, once a trial has found them.
        written: The paths of the tensors that passes write to in place.
        steps: The number of steps after which the replicas' states are held.
    """

    def __init__(
        self, built: nn.Module, original: ModuleState | None = None, prepare: Callable[[nn.Module], object] = id
    ) -> None:
        self.given = original or ModuleState(built)
        self.module, self.habits, self.written = self.given.module, Habits(), set[str]()
        self.steps, self._layers = 0, self.given.layers
        # By owner: the passes of the step that made its state, and the state before and after that step
        self._held: dict[Hashable, tuple[object, ModuleState, ModuleState]] = {}
        with self.lent():
            if original:
                original.restore(copies=True)
                with self.watched():
                    start_training(self.module)
                self._take_tensors_of(built)
            prepare(self.module)
            self._narrow = any(one.dtype != widened(one.dtype) for one in tensors_of(self.module).values())
            self.module.zero_grad()
            self.start, self.leaves = ModuleState(self.module), trained(self.module)
        self._paths = {id(tensor): path for path, (tensor, *_) in self.start.tensors.items()}

    def _take_tensors_of(self, built: nn.Module) -> None:
        own = ModuleState(self.module).tensors
        for path, (_, memory, _, _) in ModuleState(built).tensors.items():
            if path in own and own[path][0].is_leaf:
                own[path][0].data = memory

    def learn(self, habits: Habits) -> None:
        """Take the findings of a trial."""
        self.habits, self.written = habits, {*habits.written}

    @contextmanager
    def lent(self) -> Iterator[None]:
        """Let the block change the module, and restore it afterwards. Other threads wait: they may have the same."""
        with PROCESS_STATE:
            # The user may have replaced a layer since the module was given, and kept the old one.
            layers = (self.module, *self._layers - {*self.module.modules()})
            before = [ModuleState(layer) for layer in layers]
            try:
                yield
            finally:
                for state in before:
                    state.restore()

    def enter(self, state: ModuleState, numbers: Mapping[str, Tensor], wide: bool = False) -> None:
        """Put a replica into the module, which is then in training mode.

        Args:
            state: The replica's state.
            numbers: Its parameters and buffers by name, as real numbers. The module may write to the parameters.
            wide: Convert the module to float64.
        """
        state.restore(copies=True, written=self.written)
        if wide and self._narrow:
            widen(self.module)
        there = tensors_of(self.module) if numbers.keys() - self.leaves.keys() else {}
        for name, part in numbers.items():
            if name in self.leaves:
                self.leaves[name].data = from_real(aligned(part), self.leaves[name].dtype)
                continue
            buffer = there.get(name)
            dtype = self.habits.dtypes.get(name) or there[name].dtype
            reshaped = buffer is None or buffer.shape != part.shape[: buffer.dim() if dtype.is_complex else None]
            if reshaped and part.isnan().all():  # the first pass will give it its shape
                continue
            value = from_real(part, widened(dtype) if wide else dtype).clone()
            if buffer is None:
                at, _, last = name.rpartition(".")
                dict(self.module.named_modules())[at]._buffers[last] = value
            else:
                buffer.data = value

    @contextmanager
    def watched(self) -> Iterator[set[str]]:
        """Let the block write to any tensor of the module, whose memory is kept as it is; yield the paths of those.

        The module keeps the new numbers in memory of its own. From then on `enter` copies these tensors.
        """
        tensors, found = ModuleState(self.module).tensors, set[str]()
        before: dict[str, Tensor] = {}
        try:
            with numbers_before_writes({path: memory for path, (_, memory, _, _) in tensors.items()}) as before:
                yield found
        finally:
            for path in before:
                tensor, memory, _, _ = tensors[path]
                if tensor.is_leaf and tensor.is_set_to(memory):
                    tensor.data = memory.clone()
            for path, numbers in reversed(before.items()):
                tensors[path][1].copy_(numbers)
            found.update(before)
            self.written.update(before)

    def evaluate[Found](self, call: Callable[[nn.Module, Tensor], Found], x: Tensor) -> Found:
        """Return the outputs for the inputs x in evaluation mode, with the initial weights."""
        import torch

        with self.lent(), torch.no_grad():
            self.enter(self.start, {})
            with self.watched():
                return call(self.module.eval() if self.module.training else self.module, x)

    def first_shape(self, name: str) -> tuple[int, ...] | None:
        """Return the shape of a buffer's real numbers at the start; None if it has none yet."""
        return tuple(as_real(self.start.tensors[name][1]).shape) if name in self.start.tensors else None

    def gradients(self) -> dict[str, Tensor]:
        """Return the gradients that `backward()` has left, as real numbers by name."""
        return {name: as_real(leaf.grad.detach()) for name, leaf in self.leaves.items() if leaf.grad is not None}

    def release(self) -> None:
        """Take the replica's parameters and gradients out of the module."""
        for leaf in self.leaves.values():
            leaf.grad = None
            leaf.data = self.start.tensors[self._paths[id(leaf)]][1]

    def state(self) -> ModuleState:
        """Return the module's state after a pass, without the replica's parameters and gradients, which rows hold."""
        self.release()
        return ModuleState(self.module)

    def state_of(self, owner: Hashable, step: object = None) -> ModuleState:
        """Return the state of a replica or twin. All passes of one `step` see that from before it."""
        made_in, before, after = self._held.get(owner, (None, self.start, self.start))
        return before if step is not None and made_in is step else after

    def hold(self, owner: Hashable, step: object, steps: int) -> None:
        """Keep the module's present state as that of a replica or twin after a `step`, the last of so many `steps`."""
        self.steps = steps
        self._held[owner] = step, self.state_of(owner), self.state()

    def number_of(self, owner: Hashable) -> int:
        """Return the number that stands for a replica or twin in a row; -1 before its first step."""
        return [*self._held].index(owner) if owner in self._held else -1

    def numbered(self, number: int) -> ModuleState:
        """Return the state with this number; 0 is that of the first replica."""
        return self.held()[number] if 0 <= number < len(self._held) else self.start

    def held(self) -> list[ModuleState]:
        """Return the states of all that have taken a step here."""
        return [after for _, _, after in self._held.values()]
