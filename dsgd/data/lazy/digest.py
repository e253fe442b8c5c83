"""Describe a data set by what it holds, without reading all of it: files, arrays, settings and the code of transforms.

The description is the same in every process, and for a copy of the files in another folder. It has the name and size
of every file, and the content of as many files and as much of each array as a budget allows.
"""

from __future__ import annotations

import dis
import math
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from pathlib import Path, PurePath
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np

from dsgd._moved import digest_name
from dsgd.data.lazy.parts import is_of_hugging_face
from dsgd.introspection.own_code import file_of, is_installed_file

BYTES = 2**26  # of the files in one list, or of one array
FILES = 4096  # of one list whose content counts
ITEMS = 1024  # of a list of anything else than files and numbers
PIECES = 64  # of an array that is larger than the budget
DEEPEST = 12
NUMBERS = (bool, int, float, complex, type(None))
FOLDERS = ("root", "dir", "folder", "path")  # in the name of an attribute
# They differ from one run of a program to the next, and decide nothing.
INCIDENTAL = ("logging", "threading", "multiprocessing", "_thread", "_io", "random", "tqdm")


class Contents:
    """A walk through an object, which yields the bytes that describe it."""

    def __init__(self) -> None:
        self._seen: dict[int, Any] = {}  # holding the objects keeps their ids from being reused

    def of(self, value: Any, depth: int = 0, folders: Sequence[str] = ()) -> Iterator[bytes]:
        """Yield the description of a value. Names of files may be relative to one of the `folders`."""
        import torch

        if isinstance(value, (*NUMBERS, Enum, np.generic, torch.dtype, range)):
            yield repr(value).encode()
        elif isinstance(value, str | PurePath):
            is_file = os.path.isfile(value) and (isinstance(value, PurePath) or "." in value)
            yield from self.of_files([os.fspath(value)]) if is_file else [os.fsencode(value)]
        elif isinstance(value, bytes):
            yield value[:BYTES]
        elif isinstance(value, type | ModuleType):
            yield digest_name(value.__name__).encode()
        elif id(value) not in self._seen and depth < DEEPEST:
            if not isinstance(value, tuple):  # whether equal tuples are one object is Python's choice
                self._seen[id(value)] = value
            yield type(value).__name__.encode()
            yield from self._inside(value, depth + 1, folders)

    def of_files(self, paths: Sequence[str]) -> Iterator[bytes]:
        """Yield the description of a list of files."""
        return _files(paths)

    def _inside(self, value: Any, depth: int, folders: Sequence[str]) -> Iterator[bytes]:
        import torch

        inner: Any = ()
        if isinstance(value, torch.Tensor):
            flat = value.detach().cpu().reshape(-1).contiguous() if value.layout == torch.strided else torch.empty(0)
            yield from _array(flat.view(torch.uint8).numpy())
        elif isinstance(value, np.ndarray) and value.dtype.kind not in "OU":
            yield from _array(value)
        elif isinstance(value, list | tuple | np.ndarray):
            yield from self._row(value.ravel().tolist() if isinstance(value, np.ndarray) else value, depth, folders)
        elif isinstance(value, dict):
            inner = [*value.items()][:ITEMS]
        elif isinstance(value, FunctionType):
            yield from _code(value.__code__)
            inner = value.__defaults__, _read_by(value)
        elif isinstance(value, MethodType):
            inner = value.__func__, value.__self__
        elif isinstance(value, partial):
            inner = value.func, value.args, value.keywords
        elif is_of_hugging_face(value):
            yield from _table(value)
            inner = value.format["type"], value.format["format_kwargs"], sorted(value.format["columns"] or ())
        elif type(value).__name__ == "DataFrame":
            inner = [column.to_numpy() for _, column in value.items()]
        elif hasattr(value, "__dict__") and type(value).__module__.partition(".")[0] not in INCIDENTAL:
            inner, folders = _attributes(value, folders)
        for one in inner:
            yield from self.of(one, depth, folders)

    def _row(self, items: Sequence[Any], depth: int, folders: Sequence[str]) -> Iterator[bytes]:
        """Describe a list: all of it if it has files, numbers, texts or rows of these, and else a part."""
        yield str(len(items)).encode()
        kinds = {*map(type, items)}
        if len(items) > 2 and kinds == {tuple} and len({*map(len, items)}) == 1:
            for column in zip(*items, strict=True):
                yield from self._row(column, depth, folders)
        elif kinds and all(issubclass(kind, str | PurePath) for kind in kinds):
            folder = next((one for one in ("", *folders) if os.path.isfile(os.path.join(one, items[0]))), None)
            if folder is None:
                yield from map(os.fsencode, items)
            else:
                yield from self.of_files([os.path.join(folder, one) for one in items])
        elif kinds <= {*NUMBERS}:
            yield repr(items).encode()
        else:
            for item in items[:: math.ceil(len(items) / ITEMS)]:
                yield from self.of(item, depth, folders)


def _attributes(value: Any, folders: Sequence[str]) -> tuple[list[Any], list[str]]:
    """Return an object's settings and its own code, and the folders that it names."""
    import torch

    # A wrapper, such as that of functools.cache, holds the name of its function's module.
    held = {name: digest_name(one) if name == "__module__" else one for name, one in vars(value).items()}
    places = folders_of(held)
    # Dictionaries are caches, or hold what a transform drew last, unless they are the layers of a module.
    found = [(name, one) for name, one in sorted(held.items()) if name not in places and not isinstance(one, dict)]
    found = [(name, one) for name, one in found if "cache" not in name.lower()]
    if isinstance(value, torch.nn.Module):
        found += [*value.named_children(), *value.named_buffers(recurse=False), *value.named_parameters(recurse=False)]
    own = [vars(kind) for kind in type(value).__mro__ if not _is_installed(kind.__module__)]
    methods = [one for names in own for name, one in names.items() if isinstance(one, FunctionType) and _acts(name)]
    return [*found, *methods], [*places.values(), *folders]


def folders_of(attributes: Mapping[str, Any]) -> dict[str, str]:
    """Return the attributes that name an existing folder."""
    return {
        name: os.fspath(one)
        for name, one in attributes.items()
        if isinstance(one, str | PurePath) and any(word in name.lower() for word in FOLDERS) and os.path.isdir(one)
    }


def _acts(method: str) -> bool:
    return method in ("__getitem__", "__getitems__", "__call__") or not method.startswith("__")


def _is_installed(module: str | None) -> bool:
    """True by a module's file alone. Stored digests cover the code of dsgd and torch where these run from sources."""
    return module == "builtins" or is_installed_file(file_of(module or "") or "")


def _read_by(function: FunctionType) -> list[Any]:
    """Return the enclosed values of a function, and the global ones if it is the user's."""
    found = []
    for cell in function.__closure__ or ():
        try:
            found.append(cell.cell_contents)
        except ValueError:  # a name that has no value yet
            continue
    names = () if _is_installed(function.__module__) else _names(function.__code__)
    found += [function.__globals__[name] for name in dict.fromkeys(names) if name in function.__globals__]
    return [one for one in found if not isinstance(one, dict)]


def _names(code: CodeType) -> Iterator[str]:
    """Yield the global names that code reads and does not set. `co_names` also has the names of attributes."""
    steps = [*dis.get_instructions(code)]
    written = {step.argval for step in steps if step.opname == "STORE_GLOBAL"}
    yield from (step.argval for step in steps if step.opname == "LOAD_GLOBAL" and step.argval not in written)
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _names(inner)


def _code(code: CodeType) -> Iterator[bytes]:
    yield code.co_code + repr(code.co_names).encode()
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _code(constant)
        else:  # the order of a set has a salt
            yield repr(sorted(map(repr, constant)) if isinstance(constant, frozenset) else constant).encode()


def _files(paths: Sequence[str]) -> Iterator[bytes]:
    """Yield each file's name and size, and the content of files from all over the list. Copies have other times."""
    sizes = [_size(path) for path in paths]
    yield from (os.fsencode(f"{os.path.basename(path)} {size}") for path, size in zip(paths, sizes, strict=True))
    stride = max(1, math.ceil(sum(sizes) / BYTES), math.ceil(len(paths) / FILES))
    for path, size in zip(paths[::stride], sizes[::stride], strict=True):
        with suppress(OSError):  # the data set will say so, if it needs the file
            yield from _array(np.memmap(path, mode="r")) if size > BYTES else [Path(path).read_bytes()]


def _size(path: str) -> int:
    try:
        return os.path.getsize(path)
    except OSError:
        return -1


def _array(array: np.ndarray[Any, Any], budget: int = BYTES) -> Iterator[bytes]:
    yield f"{array.dtype} {array.shape}".encode()
    if array.nbytes <= budget:
        yield array.tobytes()
        return
    count = max(1, budget // PIECES // array.itemsize)
    for start in np.linspace(0, array.size - count, PIECES).astype(np.int64).tolist():
        yield array.flat[start : start + count].tobytes()


def _table(dataset: Any) -> Iterator[bytes]:
    """Describe the Arrow table of a `datasets.Dataset`. Its own fingerprint is random after some transforms."""
    plain = dataset.with_format("arrow")
    yield f"{len(plain)} {plain.features}".encode()
    count = len(plain) * BYTES // max(BYTES, dataset.data.nbytes)
    places = np.unique(np.linspace(0, len(plain) - 1, max(1, min(count, FILES))).astype(np.int64)).tolist()
    yield str(dataset.data.num_rows).encode()
    for row in plain[places].to_pylist():
        for name, cell in row.items():
            is_file = isinstance(cell, dict) and cell.get("path") and not cell.get("bytes")
            yield from _files([cell["path"]]) if is_file else [f"{name} {cell}".encode()]
