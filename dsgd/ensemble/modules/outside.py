"""Find the numbers outside a module that its code can change: global names, attributes of classes, and closures.

No replica can have its own of these, so dsgd only names them. A schedule that counts its calls is the usual case.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from types import FunctionType, MethodType
from typing import Any

from dsgd.ensemble.modules.closures import content_of, names_in
from dsgd.ensemble.modules.state import ModuleState
from dsgd.introspection.debugging import has_hooks, hook_logs

DEEPEST = 5  # from a layer's class by its method to a function's class, its method, and a number
MOST_ITEMS = 16  # of a list or dict that may hold a counter


def numbers_outside(state: ModuleState) -> dict[tuple[int, str], float]:
    """Return these numbers, each by the identity of what holds it and by its name."""
    own, seen = {id(container) for _, container, _ in state.containers}, set[int]()
    if has_hooks(state.module):
        own.update(hook_logs(state.module))
    called = (one for one in state.values().values() if isinstance(one, type | FunctionType | MethodType))
    found: dict[tuple[int, str], float] = {}

    def visit(holder: Any, name: str, depth: int) -> None:
        if depth < DEEPEST and id(holder) not in seen and id(holder) not in own:
            seen.add(id(holder))
            for key, one in _named_by(holder, name):
                if type(one) in (bool, int, float):
                    found[id(holder), key] = one
                else:
                    visit(one, key, depth + 1)

    for root in (*map(type, state.module.modules()), *called):
        visit(root, "", 0)
    return found


def _named_by(holder: Any, name: str) -> Iterator[tuple[str, Any]]:
    if isinstance(holder, MethodType | staticmethod | classmethod):
        yield name, holder.__func__
    elif isinstance(holder, type) and is_users(holder.__module__):
        yield from ((base.__name__, base) for base in holder.__bases__)
        yield from ((f"{holder.__name__}.{key}", one) for key, one in [*vars(holder).items()])
    elif isinstance(holder, FunctionType) and is_users(holder.__module__):
        yield from zip(holder.__code__.co_freevars, map(content_of, holder.__closure__ or ()), strict=True)
        yield from ((key, holder.__globals__[key]) for key in names_in(holder.__code__) if key in holder.__globals__)
    elif type(holder) in (list, dict) and len(holder) <= MOST_ITEMS:
        items = holder.items() if isinstance(holder, dict) else enumerate(holder)
        yield from ((f"{name}[{key!r}]", one) for key, one in [*items] if isinstance(key, int | str))


def is_users(module: str | None) -> bool:
    """True unless a Python module is one of Python's or torch's, whose counters serve their own ends."""
    return (module or "").partition(".")[0] not in (*sys.stdlib_module_names, "torch", "numpy", "dsgd")


def changed_outside(before: dict[tuple[int, str], float], state: ModuleState) -> tuple[str, ...]:
    """Return the names of the numbers that have another value than `before`."""
    now = numbers_outside(state)
    return tuple(dict.fromkeys(key[1] for key, one in before.items() if repr(now.get(key, one)) != repr(one)))
