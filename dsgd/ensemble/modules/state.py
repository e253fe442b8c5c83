"""Record all that a module holds, put it back in place, and name what differs between two records.

Put back in place, every layer, list and parameter stays the object that it was, so closures, hooks and ties survive. A
record copies no tensor: it keeps the memory, and `restore` gives the module copies of those that a pass may write to.
It does not reach global names, attributes of classes, or what functions enclose. Copies of a module share these, too.
"""

from __future__ import annotations

import random
import re
import sys
from argparse import Namespace
from collections import OrderedDict, deque
from collections.abc import Callable, Collection
from functools import cache, cached_property
from operator import attrgetter, is_
from types import MemberDescriptorType, SimpleNamespace
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.ensemble.modules.tensors import SMALL, checksum, differ, has_memory, in_float64, widened
from dsgd.introspection.debugging import hook_logs
from dsgd.introspection.own_code import is_installed

if TYPE_CHECKING:
    from torch import Tensor, nn

ATOMS = frozenset({bool, int, float, complex, str, bytes, type(None)})
REGISTERS = ("_modules", "_parameters", "_buffers")  # left out of paths, which so are the names of a state dict
MOST_IN_ARRAY = 2**20  # numbers of a NumPy array that is copied; a larger one counts as a constant
DEEPEST = 3  # objects within objects, beside layers; further ones soon reach half the process
MARKS = ("._dynamo_", "._is_hf_initialized")  # that torch.compile and from_pretrained leave on tensors
TORCH_OWN = ("torch._", "torch.jit", "torch.fx", "torch.distributed", "torch.cuda")

Close = Callable[["Tensor", "Tensor"], bool]
Access = tuple[Callable[[Any], Any], Callable[[Any, Any], Any]]  # reads the state of an object, and writes it

# A hook that the first pass registers, as in transformers, has another number in its path each time.
HOOK_NUMBER = re.compile(r"(?<=_hooks)\.\d+$")


class ModuleState:
    """The attributes of a module and of all that it holds, each with its path, such as `body.0.calls`.

    Args:
        module: The module.

    Attributes:
        containers: Each dict, list, set and tuple, with its path and a copy of its items.
        tensors: Each tensor by path, with its memory, `requires_grad` and `grad`.
    """

    def __init__(self, module: nn.Module) -> None:
        self.module, self.layers = module, {*module.modules()}
        self.containers: list[tuple[str, Any, Any]] = []
        self.tensors: dict[str, tuple[Tensor, Tensor, bool, Tensor | None]] = {}
        self._objects: dict[str, tuple[Any, Access, Any]] = {}
        self._torch, self._seen = sys.modules["torch"], set[int]()
        self._walk(module, "", 0)

    @cached_property
    def _hook_logs(self) -> set[int]:
        return {*hook_logs(self.module)}

    def _walk(self, held: Any, path: str, depth: int) -> None:
        if id(held) in self._seen:
            return
        self._seen.add(id(held))
        torch = self._torch
        if isinstance(held, dict):
            self._walk_items(held, dict(held), path, depth)
        elif isinstance(held, list | tuple | deque):
            self._walk_items(held, dict(enumerate(held)), path, depth)
        elif isinstance(held, set):
            self.containers.append((path, held, set(held)))
        elif isinstance(held, torch.Tensor):
            if not torch.nn.parameter.is_lazy(held):
                self.tensors[path] = held, held.data, held.requires_grad, held.grad if held.is_leaf else None
                self._walk(vars(held), path, DEEPEST)  # such as the full weights of a binary layer
        elif hasattr(torch.jit, "ScriptModule") and isinstance(held, torch.jit.ScriptModule):  # attributes are in C++
            for name, one in torch._C._jit_debug_module_iterators(held._c)["named_attributes"]:
                if type(one) in ATOMS:
                    self._objects[joined(path, name)] = held, _attribute(name), one
            for name, one in (*held.named_parameters(recurse=False), *held.named_buffers(recurse=False)):
                self._walk(one, joined(path, name), depth)
            for name, layer in held.named_children():
                self._walk(layer, joined(path, name), depth)
        elif isinstance(held, torch.nn.Module):
            self._walk(vars(held), path, 0)
        elif access := _access(held):
            self._objects[path] = held, access, access[0](held)
        elif depth < DEEPEST and holds_state(_kind_of(held)):
            if HOOK_NUMBER.search(path) and not is_installed(_kind_of(held).__module__):
                self._seen.update(self._hook_logs)  # all replicas share them, like those in a closure
            if type(held).__dictoffset__:
                self._walk(vars(held), path, depth + 1)
            for name in _slots(_kind_of(held)):
                one = getattr(held, name, None)
                self._objects[joined(path, name)] = held, _attribute(name), one
                self._walk(one, joined(path, name), depth + 1)

    def _walk_items(self, container: Any, items: dict[Any, Any], path: str, depth: int) -> None:
        self.containers.append((path, container, items))
        for place, (key, one) in enumerate(items.items()):
            if type(one) not in ATOMS:
                self._walk(one, joined(path, key, place), depth)

    def restore(self, copies: bool = False, written: Collection[str] = ()) -> None:
        """Put the state back into the module.

        Args:
            copies: Give it copies of the small tensors and of those in `written`, so that a pass leaves the record
                whole.
            written: The paths of large tensors that a pass changes in place.
        """
        for _, container, items in self.containers:
            if container or items:
                _refill(container, items)
        for held, (_, write), state in self._objects.values():
            write(held, state)
        for path, (tensor, memory, requires_grad, grad) in self.tensors.items():
            if tensor.is_leaf:
                tensor.grad = None
                tensor.data = memory.clone() if copies and (memory.numel() <= SMALL or path in written) else memory
                tensor.requires_grad, tensor.grad = requires_grad, grad

    def values(self) -> dict[str, Any]:
        """Return every value by its path.

        A container stands for its type, since its items have paths of their own. A list also stands for its length, so
        that one that grows is a single change, whatever its last index.
        """
        found: dict[str, Any] = {}
        walked = {id(container) for _, container, _ in self.containers}
        first = {id(tensor): f"the tensor {path}" for path, (tensor, *_) in self.tensors.items()}  # of several names
        for path, container, items in self.containers:
            if isinstance(items, set):
                found[path] = items
                continue
            if isinstance(container, list | deque):
                found[path] = type(container), len(items)
            for place, (key, one) in enumerate(items.items()):
                whole = id(one) in walked or (id(one) in self._seen and holds_state(_kind_of(one)))
                # A register has the path of its layer, which comes first.
                found.setdefault(joined(path, key, place), type(one) if whole else first.get(id(one), one))
        found |= {path: state for path, (_, _, state) in self._objects.items()}
        found |= {path: memory for path, (_, memory, _, _) in self.tensors.items()}
        return found | {f"{path}.requires_grad": flag for path, (_, _, flag, _) in self.tensors.items() if flag}

    def checksums(self, beside: Collection[str]) -> dict[str, int]:
        """Return those of the large tensors, of which `restore` makes no copy, but for the paths `beside`."""
        large = (
            (path, memory) for path, (one, memory, *_) in self.tensors.items() if one.is_leaf and has_memory(memory)
        )
        return {path: checksum(memory) for path, memory in large if memory.numel() > SMALL and path not in beside}

    def thawed_since(self, start: ModuleState) -> list[str]:
        """Return the paths of the parameters that were frozen in another record, and are not in this one."""
        frozen = {
            path
            for path, (one, _, flag, _) in start.tensors.items()
            if isinstance(one, self._torch.nn.Parameter) and not flag
        }
        return [path for path, (_, _, flag, _) in self.tensors.items() if flag and path in frozen]

    def differences(self, other: ModuleState, beside: Collection[str] = (), close: Close | None = None) -> list[str]:
        """Return the paths whose values differ in another record of the same module, but for those `beside`.

        Tensors must be equal, or `close`.
        """
        ours, theirs, absent = self.values(), other.values(), object()
        paths = (path for path in ours | theirs if path not in beside and not any(mark in path for mark in MARKS))
        return [path for path in paths if not _equal(ours.get(path, absent), theirs.get(path, absent), close)]


def joined(path: str, key: object, place: int = 0) -> str:
    """Return the path of an item. A key that is an object, such as a parameter, goes by its `place`."""
    name = key if isinstance(key, str) else str(key) if type(key) in ATOMS else f"#{place}"
    return path if name in REGISTERS else f"{path}.{name}" if path else name


def is_below(path: str, tops: Collection[str]) -> bool:
    """True if the path is one of `tops`, or leads through one."""
    return any(path == top or path.startswith(f"{top}.") for top in tops)


def outermost(paths: Collection[str]) -> tuple[str, ...]:
    """Return the paths that lead through no other one."""
    known = {*paths}
    inner = {path for path in known if any(path[:at] in known for at, sign in enumerate(path) if sign == ".")}
    return tuple(path for path in dict.fromkeys(paths) if path not in inner)


def _refill(container: Any, items: Any) -> None:
    """Give a container these items again, past the methods of a subclass, which may refuse or count."""
    if isinstance(container, dict):
        if [*container] != [*items] or not all(map(is_, container.values(), items.values())):
            base: Any = OrderedDict if isinstance(container, OrderedDict) else dict
            base.clear(container)
            for key, one in items.items():
                base.__setitem__(container, key, one)
    elif isinstance(container, set):
        container.intersection_update(items)
        container.update(items)
    elif len(container) != len(items) or not all(map(is_, container, items.values())):
        container.clear()
        container.extend(items.values())


def _equal(one: Any, other: Any, close: Close | None) -> bool:
    tensor = sys.modules["torch"].Tensor
    if one is other:
        return True
    if isinstance(one, tensor) and isinstance(other, tensor):
        return not differ(one, other) or bool(close and close(one, other))
    if type(one) is not type(other):
        return False
    if isinstance(one, np.ndarray):
        return one.shape == other.shape and one.tobytes() == other.tobytes()
    try:
        np.testing.assert_equal(one, other)  # NaN equals NaN, also within the state of a generator
    except Exception:
        return False
    return True


def _attribute(name: str) -> Access:
    """Return the way to an attribute that is in no dict. The same value is not written: the object may be frozen."""

    def write(held: Any, one: Any) -> None:
        if getattr(held, name, None) is not one:
            setattr(held, name, one)

    return attrgetter(name), write


@cache
def _slots(kind: Any) -> tuple[str, ...]:
    members = (member for base in kind.__mro__ for member in vars(base).items())
    return tuple(name for name, one in members if isinstance(one, MemberDescriptorType) and not name.startswith("__"))


_ARRAY: Access = (np.copy, np.copyto)
_GENERATOR: Access = (lambda source: source.get_state(), lambda source, state: source.set_state(state))
_BITS: Access = (lambda own: own.bit_generator.state, lambda own, state: setattr(own.bit_generator, "state", state))
_PYTHONS: Access = (random.Random.getstate, random.Random.setstate)


def _access(held: object) -> Access | None:
    """Return the way to the state of a NumPy array or of a generator of random numbers."""
    if isinstance(held, np.ndarray):
        return _ARRAY if held.size <= MOST_IN_ARRAY and held.flags.writeable else None
    if isinstance(held, np.random.RandomState | sys.modules["torch"].Generator):
        return _GENERATOR
    return _BITS if isinstance(held, np.random.Generator) else _PYTHONS if type(held) is random.Random else None


@cache
def holds_state(kind: Any) -> bool:
    """True if the attributes of such an object belong to the module; those of a logger or a function do not."""
    if issubclass(kind, SimpleNamespace | Namespace | sys.modules["torch"].nn.Module):
        return True
    homes = [base.__module__ or "" for base in kind.__mro__ if base.__module__ not in ("builtins", "abc", "typing")]
    homes = [home for home in homes if home != "collections.abc"]
    shared = any(home.partition(".")[0] in sys.stdlib_module_names or home.startswith(TORCH_OWN) for home in homes)
    return (
        bool(homes and (kind.__dictoffset__ or _slots(kind)))
        and not shared
        and not issubclass(kind, type | sys.modules["torch"].Tensor)
    )


def _kind_of(held: object) -> Any:
    return type(held)  # which mypy does not take for hashable


def widen(module: nn.Module) -> nn.Module:
    """Convert a module to float64 for a metric, with the tensors that are no parameters or buffers; return it."""
    for tensor, memory, _, _ in ModuleState(in_float64(module)).tensors.values():
        if tensor.is_leaf:
            tensor.data = memory.to(widened(memory.dtype))
    return module
