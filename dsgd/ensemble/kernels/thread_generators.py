"""Give each thread a generator of its own, in place of torch's default one, and notice all draws that go past it.

Torch's operations that take a generator get the thread's, by kernels on a dispatch key that only these threads include.
All other operations fall through that key in C++. A `TorchDispatchMode` is public, but sends every operation through
Python, and makes some of them take other kernels, which round differently.

`torch.manual_seed`, `get_rng_state` and their kind reach the thread's generator too, so checkpoints replay their masks.
Any other use of the process's generators spoils the block, and the caller has to compute it again in one thread.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import cache, partial
from itertools import count
from threading import local
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.random.mtrand import get_bit_generator, set_bit_generator

from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.draws import TORCH_ONLY, generator_states, own_draws
from dsgd.ensemble.process_state import PROCESS_STATE

if TYPE_CHECKING:
    import torch

# A key that torch leaves unused. `CustomRNGKeyId` counts as a backend, whose generic kernels would replace the CPU's.
KEY = "TESTING_ONLY_GenericMode"
OF_GENERATORS = "manual_seed", "seed", "initial_seed", "get_state", "set_state", "clone_state", "__reduce__"
UNUSUAL_SEED = 0x5EED_0F_D56D  # a module that seeds the default generator must not happen to leave it as it was


class Spoiled(BaseException):
    """A thread has used a generator that all share. It is no Exception, so that no module takes it for a failure."""


class _Thread(local):
    """The generator of this thread, and the block that it works in; None in all other threads."""

    generator: torch.Generator | None = None
    block: Block | None = None


_THREAD = _Thread()


@dataclass
class Block:
    """The passes of several threads. Torch's default generator advances by one in each of their `draws`."""

    hooks: _Hooks
    draws: Iterator[int]
    spoiled: bool = False

    @contextmanager
    def thread(self) -> Iterator[Callable[[int], None]]:
        """Let this thread draw from a generator of its own; yield the function that seeds it."""
        import torch

        _THREAD.generator, _THREAD.block = (generator := torch.Generator()), self

        def seed(number: int) -> None:
            if self.spoiled:
                raise Spoiled
            generator.manual_seed(number)

        try:
            with self.hooks.included(), suppress(Spoiled):
                yield seed
        finally:
            _THREAD.generator = _THREAD.block = None

    def spoil(self) -> None:
        self.spoiled = True
        if _THREAD.block is self:
            raise Spoiled


def can_separate() -> bool:
    """True if this torch has the private functions that it takes, and NumPy's generator is the usual one."""
    if os.environ.get("DSGD_THREAD_GENERATORS") == "0":
        return False
    with PROCESS_STATE:  # another thread may be in a block
        return _hooks() is not None and type(get_bit_generator()) is np.random.MT19937


@contextmanager
def separate_draws() -> Iterator[Block]:
    """Yield a block for threads. The process's generators stay as they are.

    Raises:
        Spoiled: The block has used them, so its results, and its errors, do not count.
    """
    import torch

    hooks = _hooks()
    assert hooks is not None
    block, cpu = Block(hooks, count()), torch.device("cpu")
    with own_draws(cpu) as seeded:
        seeded(UNUSUAL_SEED)
        hooks.stand_in.set_state(at_start := hooks.default.get_state())
        others = generator_states(cpu)[1:]

        @cache
        def spoiled() -> bool:
            expected = torch.Generator().manual_seed(UNUSUAL_SEED)
            torch.empty(next(block.draws), dtype=torch.int32, device=cpu).random_(generator=expected)
            kept = hooks.default.get_state().equal(expected.get_state()) and hooks.stand_in.get_state().equal(at_start)
            return block.spoiled or not kept or generator_states(cpu)[1:] != others

        try:
            with ExitStack() as undo:
                if not TORCH_ONLY.get():
                    _watch_numpy(block, undo)
                    _watch_python(block, undo)
                for owner in (torch, torch.random):
                    undo.callback(setattr, owner, "default_generator", hooks.default)
                    vars(owner)["default_generator"] = hooks.stand_in
                yield block
        except Exception as error:
            if is_fatal(error) or not spoiled():
                raise
        if spoiled():
            raise Spoiled


def _watch_numpy(block: Block, undo: ExitStack) -> None:
    """Spoil the block when NumPy's functions draw, which takes the generator's lock, or ask it for anything else."""
    undo.callback(set_bit_generator, get_bit_generator())
    _WatchedNumpy.block = None
    set_bit_generator(_WatchedNumpy(0))
    _WatchedNumpy.block = block


class _WatchedNumpy(np.random.MT19937):
    """A bit generator that is its own lock."""

    block: Block | None = None

    def __getattribute__(self, name: str) -> Any:
        _WatchedNumpy.__enter__(self)
        return self if name == "lock" else super().__getattribute__(name)

    def __enter__(self) -> None:
        if _WatchedNumpy.block:
            _WatchedNumpy.block.spoil()

    def __exit__(self, *_: object) -> None:
        """Release nothing: the numbers of a spoiled block do not count."""


def _watch_python(block: Block, undo: ExitStack) -> None:
    """Spoil the block when `random` is seeded, or its state is read or set. Draws alone show in the state."""
    shared: Any = random.getstate.__self__  # type: ignore[attr-defined]
    undo.callback(setattr, shared, "__class__", type(shared))
    _WatchedPython.spoil = block.spoil
    shared.__class__ = _WatchedPython


class _WatchedPython(random.Random):
    """The functions of `random` are bound methods, so no class can replace them. But those three use this attribute."""

    spoil: Callable[[], None]

    @property
    def gauss_next(self) -> float | None:
        self.spoil()
        return vars(self)["gauss_next"]

    @gauss_next.setter
    def gauss_next(self, value: float | None) -> None:
        self.spoil()
        vars(self)["gauss_next"] = value


class _Hooks:
    """The kernels on the dispatch key, and the `stand_in` for torch's `default` generator. They last for ever."""

    def __init__(self) -> None:
        import torch

        key: Any = torch._C._parse_dispatch_key(KEY)
        self.included = partial(torch._C._IncludeDispatchKeyGuard, key)
        self.keys, self.on_cpu = (torch._C.DispatchKeySet(one) for one in (key, torch._C.DispatchKey.CPU))
        self.default: Any = torch.default_generator
        self.stand_in: Any = _stand_in()
        self.scratch = torch.empty(1, dtype=torch.int32, device="cpu")
        self.random_ = torch.ops.aten.random_.default.redispatch
        self.libraries = torch.library.Library("_", "IMPL"), torch.library.Library("aten", "IMPL")
        self.libraries[0].fallback(torch.library.fallthrough_kernel, KEY)
        for schema in torch._C._jit_get_all_schemas():
            name, overload = schema.name.removeprefix("aten::"), schema.overload_name
            if name == schema.name or "Generator? generator" not in str(schema):
                continue
            operation = getattr(getattr(torch.ops.aten, name), overload or "default")
            place = [argument.name for argument in schema.arguments].index("generator")
            self.libraries[1].impl(operation, partial(self._draw, operation, place), KEY, with_keyset=True)

    def _draw(self, operation: Any, place: int, keys: Any, /, *ordered: Any, **named: Any) -> Any:
        """Call an operation, whose argument at `place` is a generator, with the thread's in place of the default."""
        given = ordered[place] if place < len(ordered) else named.get("generator")
        if (block := _THREAD.block) and (given is None or given._cdata in (self.default._cdata, self.stand_in._cdata)):
            # A module may hold the default generator itself, and rewind it to draw again. That loses this number.
            next(block.draws)
            self.random_(self.on_cpu, self.scratch, generator=self.default)
            if place < len(ordered):
                ordered = *ordered[:place], _THREAD.generator, *ordered[place + 1 :]
            else:
                named["generator"] = _THREAD.generator
        return operation.redispatch(keys - self.keys, *ordered, **named)


def _stand_in() -> torch.Generator:
    """Return a generator whose methods are those of the thread's own, where it has one."""
    import torch

    class StandIn(torch.Generator):
        def __getattribute__(self, name: str) -> Any:
            own = _THREAD.generator
            return getattr(own, name) if own is not None and name in OF_GENERATORS else super().__getattribute__(name)

    return StandIn()


@cache
def _hooks() -> _Hooks | None:
    """Return the hooks if they work with this version of torch."""
    import torch

    cpu = torch.device("cpu")
    try:
        hooks = _Hooks()
        with own_draws(cpu), Block(hooks, count()).thread() as seed:
            seed(1)
            drawn = torch.rand(4, device=cpu, generator=hooks.stand_in)
        return hooks if drawn.equal(torch.rand(4, device=cpu, generator=torch.Generator().manual_seed(1))) else None
    except AttributeError, TypeError, ValueError, RuntimeError:
        return None
