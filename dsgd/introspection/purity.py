"""Tell if a user's metric can be called once more without a trace, by reading its fields and its code.

A metric may count its calls, fill a list, print or write files. Whatever is not known to be harmless counts as such.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from enum import Enum
from inspect import isroutine
from types import CodeType, FunctionType, ModuleType
from typing import Any

# Packages that compute, and the names in them or in Python that do more
COMPUTING = {"dsgd", "topologies", "torch", "numpy", "scipy", "sklearn", "math", "statistics", "builtins"}
COMPUTING |= {"abc", "collections", "dataclasses", "functools", "itertools", "operator", "_operator", "typing"}
WRITING = (
    *("print", "open", "save", "tofile", "dump", "write", "tensorboard", "input", "breakpoint"),
    *("set_", "setattr", "__set", "__dict__", "vars", "globals", "exec", "__import__"),
)
STORING = {"STORE_GLOBAL", "STORE_ATTR", "DELETE_GLOBAL", "DELETE_ATTR"}


def is_pure(value: Any, seen: set[int] | None = None) -> bool:
    """True if the value cannot change, and its code reaches only such values and packages that compute."""
    seen = set() if seen is None else seen
    if id(value) in seen or isinstance(value, int | float | complex | str | bytes | range | Enum | None):
        return True
    seen.add(id(value))
    if isinstance(value, ModuleType):
        return _computes(value.__name__)
    if isinstance(value, tuple | frozenset):
        inside = list(value)
    elif is_dataclass(value) and not isinstance(value, type):
        settings = vars(type(value)).get("__dataclass_params__")  # an undecorated subclass may set attributes
        if not settings or not settings.frozen:
            return False
        inside = [type(value), *(getattr(value, one.name) for one in fields(value))]
    elif isinstance(value, type):
        own = [kind for kind in value.__mro__ if not _computes(kind.__module__)]
        inside = [member for kind in own for name, member in vars(kind).items() if _is_written(name)]
    elif isinstance(value, staticmethod | classmethod | property):
        inside = [value.fget if isinstance(value, property) else value.__func__]
    elif isinstance(value, FunctionType) and not _computes(value.__module__):
        if _leaves_traces(value.__code__, value.__code__.co_freevars):
            return False
        inside = list(_reached(value))
    else:
        # A function of a library is pure. A method of a list, or a module with its parameters, is not.
        unbound = isinstance(getattr(value, "__self__", None), ModuleType | None)
        return isroutine(value) and unbound and _computes(getattr(value, "__module__", None) or "")
    return all(is_pure(one, seen) for one in inside)


def _computes(module: str) -> bool:
    return module.partition(".")[0] in COMPUTING and "tensorboard" not in module


def _is_written(name: str) -> bool:
    """False for the members of a class that Python and `dataclass` add, and for those that only make the value."""
    return name == "__call__" or not name.startswith(("__", "_abc_", "_is_"))


def _leaves_traces(code: CodeType, outer: tuple[str, ...]) -> bool:
    """True if the code, or a function inside it, writes somewhere, or imports a package that may."""
    for one in dis.get_instructions(code):
        if one.opname in STORING or (one.opname == "STORE_DEREF" and one.argval in outer):
            return True
        if one.opname == "IMPORT_NAME" and not _computes(one.argval):
            return True
    inner = (constant for constant in code.co_consts if isinstance(constant, CodeType))
    # In torch a final underscore marks a change in place, perhaps of the run's own examples.
    writes = any(name.startswith(WRITING) or (name.endswith("_") and name[0] != "_") for name in code.co_names)
    return writes or any(_leaves_traces(c, outer) for c in inner)


def _reached(function: FunctionType) -> Iterator[Any]:
    """Yield the defaults, enclosed variables and globals that a function uses."""
    yield from function.__defaults__ or ()
    yield from (function.__kwdefaults__ or {}).values()
    for cell in function.__closure__ or ():
        try:
            yield cell.cell_contents
        except ValueError:  # the variable is set later, to anything
            yield cell
    codes = [function.__code__]
    for code in codes:
        codes += [constant for constant in code.co_consts if isinstance(constant, CodeType)]
        names = (one.argval for one in dis.get_instructions(code) if one.opname == "LOAD_GLOBAL")
        yield from (function.__globals__[name] for name in names if name in function.__globals__)
