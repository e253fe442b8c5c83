"""The digest by which folders of dsgd 0.2.0 know a user's functions and modules. It must not change, gaps and all."""

from __future__ import annotations

import hashlib
import inspect
import re
import sys
import sysconfig
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np

from dsgd._moved import digest_name

INSTALLED = ("site-packages", "dist-packages")
PLAIN = (bool, int, float, complex, str, bytes, type(None))
SETTINGS = (*PLAIN, tuple)  # what a class or a module holds that serves as a configuration
OURS = ("builtins", "dsgd", "numpy", "topologies", "torch")
SALTED = re.compile(r"^'_original_object_hash'$|^.<.* at 0x[0-9a-f]+>.$")

# The former digests of each present one; None stands for one that differs in each process. They are noted when a run is
# made, since they depend on the script's variables at that moment, and a copy of a module has another.
_FORMER: dict[str, set[str | None]] = {}


def note_former(sha256: str, value: Any) -> None:
    """Note the digest that dsgd 0.2.0 would give a function or module now, whose present one is `sha256`."""
    found, noted = hashlib.sha256(), _FORMER.setdefault(sha256, set())
    # No folder has a value on which it fails, as it does on the classes of tensors.
    with suppress(Exception):
        for part in _parts(value, {}):
            found.update(part.encode() if isinstance(part, str) else part)
            found.update(b"\0")
            if isinstance(part, str) and SALTED.search(part):
                noted.add(None)
        noted.add(found.hexdigest())


def former_digests(sha256: str) -> set[str | None]:
    """Return the former digests of a function or module in this process, with None if a salt or an address is in it."""
    return _FORMER.get(sha256, set())


def _parts(value: Any, seen: dict[int, Any]) -> Iterator[str | bytes | memoryview]:
    """Yield what makes a value, with everything that it refers to, once."""
    if isinstance(value, PLAIN):
        yield repr(value)
        return
    if id(value) in seen:
        return
    seen[id(value)] = value  # so that its id is not used again
    yield type(value).__name__
    if isinstance(value, ModuleType) or "Uninitialized" in type(value).__name__:
        yield digest_name(getattr(value, "__name__", ""), "0.2.0")
    elif hasattr(value, "untyped_storage"):
        value = value.detach().cpu().contiguous().flatten()
        yield f"{value.dtype} {len(value)}"
        yield value.view(sys.modules["torch"].uint8).numpy().data if len(value) else b""
    elif isinstance(value, np.ndarray):
        yield f"{value.dtype} {value.shape}"
        yield value.tobytes()
    else:
        for part in _inside(value):
            yield from _parts(part, seen)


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
        yield digest_name(f"{value.__module__}.{value.__qualname__}", "0.2.0")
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
    yield digest_name(f"{function.__module__}.{function.__qualname__}", "0.2.0")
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
