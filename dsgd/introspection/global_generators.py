"""Tell from a user's code if it can reach NumPy's or Python's global generator.

A trial cannot tell: a module may begin to draw at step 1,000, and another thread's draws look like the module's.
"""

from __future__ import annotations

import sys
from collections.abc import Collection
from inspect import isroutine
from types import FunctionType, ModuleType
from typing import Any

from dsgd.introspection import own_code
from dsgd.introspection.digests import UNREADABLE, Reading
from dsgd.introspection.torch_contents import inside_tensor

# Packages that never draw from these generators. Any other may, as SciPy and transformers do.
NEVER_DRAW = {"torch", "dsgd", "topologies", "builtins", "math", "abc", "collections", "dataclasses", "enum", "typing"}
NEVER_DRAW |= {"functools", "itertools", "operator", "_operator", "contextlib", "types", "argparse", "weakref"}
HIDE_CODE = {"hub", "jit", "load", "serialization", "ops", "_ops"}  # parts of torch that run code which is out of reach


def may_draw(value: Any) -> bool:
    """Return False if a module, function or component reaches only packages that never use the two generators."""
    search = _Search(logs=True)
    hooks = vars(sys.modules.get("torch.nn.modules.module", object))  # global hooks act on every module
    search.add("", [value, *(table for name, table in hooks.items() if name.startswith("_global_"))])
    return search.draws or any(text.startswith(UNREADABLE) for _, text in search.found)


class _Search(Reading):
    """A reading that hashes no tensors, and ends at the first object that may draw."""

    draws = False

    def _add_object(self, name: str, value: Any) -> None:
        kind = type(value)
        self._note_package((value if issubclass(kind, type) or isroutine(value) else kind).__module__)
        if kind is FunctionType and not own_code.is_installed(value.__globals__.get("__name__")):
            self.draws |= own_code.finds_names_late(value.__code__, HIDE_CODE)
        if issubclass(kind, type):
            # A digest skips metaclasses, a patched `forward` of torch, and a dataclass's default factories.
            self.seen[id(value)] = name, value
            methods = ["forward"] if own_code.is_installed(value.__module__) else ["__init__", "__call__"]
            self.add(name, [kind, *value.__bases__, *map(vars(value).get, methods)])
        if issubclass(kind, sys.modules["torch"].Tensor):
            self.seen[id(value)] = name, value
            self._add_all(name, [("__class__", kind), *inside_tensor(value)])
        elif not self.draws:
            super()._add_object(name, value)

    def _add_code(self, name: str, function: FunctionType) -> None:
        """Parse no source: only the names that the code reads matter."""

    def _add_module(self, name: str, module: ModuleType, used: Collection[str] | None = None) -> None:
        self._note_package(module.__name__)
        super()._add_module(name, module, used)

    def _note_package(self, module: str | None) -> None:
        if module and own_code.is_installed(module):
            self.draws |= module.partition(".")[0] not in NEVER_DRAW or not HIDE_CODE.isdisjoint(module.split("."))
