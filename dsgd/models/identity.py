"""Identify functions and torch modules of a user's own by all that decides what they compute.

Two functions of one name differ in the values that they enclose, and a function changes with the classes that it calls.
"""

from __future__ import annotations

import hashlib
import inspect
import sys
import sysconfig
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np

INSTALLED = ("site-packages", "dist-packages")
PLAIN = (bool, int, float, complex, str, bytes, type(None))
SETTINGS = (*PLAIN, tuple)  # what a class or a module holds that serves as a configuration
OURS = ("builtins", "dsgd", "numpy", "topologies", "torch")


def digest(value: Any) -> str:
    """Return the SHA-256 of a function, a module or plain values."""
    found, seen = hashlib.sha256(), dict[int, Any]()
    for part in _parts(value, seen):
        found.update(part if isinstance(part, bytes) else part.encode())
        found.update(b"\0")
    return found.hexdigest()


def _parts(value: Any, seen: dict[int, Any]) -> Iterator[str | bytes]:
    """Yield what makes a value, with everything that it refers to, once."""
    if isinstance(value, PLAIN):
        yield repr(value)
        return
    if id(value) in seen:
        return
    seen[id(value)] = value  # so that its id is not used again
    yield type(value).__name__
    if isinstance(value, ModuleType) or "Uninitialized" in type(value).__name__:
        yield getattr(value, "__name__", "")
    elif "torch" in sys.modules and isinstance(value, sys.modules["torch"].Tensor):
        yield from _of_tensor(value)
    elif isinstance(value, np.ndarray):
        yield f"{value.dtype} {value.shape}"
        yield value.tobytes()
    else:
        for part in _inside(value):
            yield from _parts(part, seen)


def _of_tensor(tensor: Any) -> Iterator[str | bytes]:
    """Yield a tensor's type and entries; a sparse one by indices and values, one without data by its shape."""
    torch = sys.modules["torch"]
    if tensor.is_meta:
        yield f"{tensor.dtype} {tensor.shape}"
    elif tensor.layout != torch.strided:
        entries = tensor.detach().to_sparse_coo().coalesce()
        yield f"{tensor.layout} {tensor.shape}"
        yield from (*_of_tensor(entries.indices()), *_of_tensor(entries.values()))
    else:
        flat = tensor.detach().cpu().resolve_conj().resolve_neg().contiguous().flatten()
        yield f"{flat.dtype} {len(flat)}"
        yield flat.view(torch.uint8).numpy().tobytes() if len(flat) else b""


def _inside(value: Any) -> Iterator[Any]:
    """Yield the values that another one consists of."""
    if isinstance(value, Mapping):
        for key, one in value.items():
            yield from (str(key), one)
    elif isinstance(value, list | tuple):
        yield from value
    elif isinstance(value, set | frozenset):
        yield from sorted(map(repr, value))
    elif isinstance(value, partial):
        yield from (value.func, value.args, value.keywords)
    elif isinstance(value, MethodType):
        yield from (value.__func__, value.__self__)
    elif isinstance(value, FunctionType):
        yield from _of_function(value)
    elif isinstance(value, type):
        yield f"{value.__module__}.{value.__qualname__}"
        if not _is_installed(value.__module__):
            yield from (*value.__bases__, *(one for one in vars(value).values() if isinstance(one, FunctionType)))
            yield {name: one for name, one in vars(value).items() if name[0] != "_" and isinstance(one, SETTINGS)}
    elif isinstance(value, CodeType):
        yield from (value.co_code, value.co_names, value.co_consts)
    else:
        yield type(value)
        whole = callable(value) or hasattr(value, "state_dict") or not _is_installed(type(value).__module__)
        for name, one in sorted(getattr(value, "__dict__", {}).items()):
            if whole or isinstance(one, PLAIN):  # others, such as a logger, refer to half the process
                yield from (name, one)


def _of_function(function: FunctionType) -> Iterator[Any]:
    """Yield a function's source, and what it reads from outside: defaults, enclosed values and global names."""
    yield f"{function.__module__}.{function.__qualname__}"
    if _is_installed(function.__module__):
        return
    code = function.__code__
    try:  # a lambda's source is the whole statement around it
        yield code if function.__name__ == "<lambda>" else inspect.getsource(function)
    except (OSError, TypeError):
        yield code
    yield from (function.__defaults__, function.__kwdefaults__)
    for cell in function.__closure__ or ():
        try:
            yield cell.cell_contents
        except ValueError:  # a name that has no value yet
            yield None
    names = sorted(_names(code))
    for read in (function.__globals__[name] for name in names if name in function.__globals__):
        yield read
        if isinstance(read, ModuleType) and not _is_installed(read.__name__):
            yield {name: vars(read)[name] for name in names if isinstance(vars(read).get(name, read), SETTINGS)}


def _names(code: CodeType) -> set[str]:
    inner = (one for one in code.co_consts if isinstance(one, CodeType))
    return {*code.co_names, *(name for one in inner for name in _names(one))}


def _is_installed(module: str | None) -> bool:
    """True for Python's own modules and for installed ones."""
    if module is None or module == "__main__" or module not in sys.modules:
        return False
    file = getattr(sys.modules[module], "__file__", None)
    if file is None or module.partition(".")[0] in OURS:
        return True
    return any(part in INSTALLED for part in Path(file).parts) or file.startswith(sysconfig.get_path("stdlib"))
