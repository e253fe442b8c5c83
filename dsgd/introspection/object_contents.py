"""What any Python object consists of: a name that says all, or items and attributes."""

from __future__ import annotations

import io
import random
import re
import sys
import weakref
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import cached_property, partial
from types import (
    BuiltinFunctionType,
    FunctionType,
    GetSetDescriptorType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    UnionType,
)
from typing import Any

import numpy as np

from dsgd.introspection import own_code
from dsgd.introspection.torch_contents import Named

ADDRESS = re.compile(r" at 0x[0-9a-fA-F]{6,}")
HEAP_TYPE, IMMUTABLE_TYPE = 1 << 9, 1 << 8  # flags of a class
VIEWS: tuple[type, ...] = (type({}.keys()), type({}.values()), type({}.items()))
CONTAINERS = (dict, list, tuple, set, frozenset, MappingProxyType, *VIEWS)
HOLDERS: dict[type, tuple[str, ...]] = {  # classes that pickle cannot take apart, or not by name
    BuiltinFunctionType: ("__name__", "__self__"),
    MethodType: ("__func__", "__self__"),
    cached_property: ("func",),
    classmethod: ("__func__",),
    defaultdict: ("default_factory",),
    partial: ("func", "args", "keywords"),
    property: ("fget", "fset"),
    staticmethod: ("__func__",),
}
# Python computes annotations by functions, which enclose the whole namespace of their class. Wrappers such as
# `staticmethod` store the result when it is first read.
LAZY_ANNOTATIONS = ("__annotate__", "__annotate_func__", "__annotations__")

# Objects from these modules report or coordinate. They decide no number, and refer to half the process.
BYSTANDERS = re.compile(
    r"(_?thread(ing)?|_?queue|asyncio|concurrent|multiprocessing|logging|loguru|tqdm|rich|wandb|mlflow|tensorboardX?"
    r"|torch\.utils\.tensorboard)(\.|$)|torch\.utils\.hooks\.RemovableHandle"
)


def name_of(value: Any) -> str | None:
    """Return the text of a value that its name identifies; None for any other."""
    kind, torch = type(value), sys.modules.get("torch")
    if kind is FunctionType or issubclass(kind, type):
        bases = value.__mro__[:-1] if issubclass(kind, type) else ()
        native = any(map(_is_native, bases if own_code.is_installed(value.__module__) else bases[:1]))
        is_named = native or own_code.is_importable(value)
        return own_code.short_names(f"{value.__module__}.{value.__qualname__}") if is_named else None
    if kind is BuiltinFunctionType and not _is_bound(value):
        return f"{value.__module__}.{value.__name__}"
    of_torch = (torch.dtype, torch.device, torch.layout, torch.finfo, torch.iinfo) if torch else ()
    if kind.__module__ in ("typing", "torch._ops") or kind in (UnionType, *of_torch):
        return own_code.short_names(ADDRESS.sub("", str(value)))
    if issubclass(kind, np.generic) and not issubclass(kind, np.void | np.character):
        return f"{kind.__name__}({value.item()!r})"
    # A run seeds the global generators, which `from random import random` brings along.
    seeded = (random.random.__self__, np.random.rand.__self__, torch and torch.default_generator)  # type: ignore[attr-defined]  # bound methods
    output = issubclass(kind, io.IOBase) and (value.closed or not value.readable())
    reports = BYSTANDERS.match(f"{kind.__module__}.{kind.__name__}") and own_code.is_installed(kind.__module__)
    if output or value is sys.stdout or value is sys.stderr or reports or any(value is one for one in seeded):
        return "a stream" if issubclass(kind, io.IOBase) else f"a {kind.__name__}"
    return None


def _is_bound(builtin: BuiltinFunctionType) -> bool:
    """True for a method of an object, such as `weights.mul`. Functions of C++ have a record of their own there."""
    owner = builtin.__self__
    return not (owner is None or isinstance(owner, ModuleType) or re.search("PyCapsule|pybind11", str(type(owner))))


def _is_native(kind: type) -> bool:
    """True for a class that is written in C, whose objects may hold more than attributes."""
    python = kind.__flags__ & HEAP_TYPE and not kind.__flags__ & IMMUTABLE_TYPE
    return not python or isinstance(vars(kind).get("__new__"), BuiltinFunctionType)


def is_bookkeeping(kind: type, attribute: str, value: Any) -> bool:
    """True for what Python itself writes into a class, some of it only when an object is first copied."""
    if isinstance(value, MemberDescriptorType | GetSetDescriptorType) or attribute in ("_abc_impl", *LAZY_ANNOTATIONS):
        return True
    if issubclass(kind, Enum) and attribute[0] == attribute[-1] == "_" and not isinstance(value, FunctionType):
        return True
    if not attribute.startswith("__") or not attribute.endswith("__"):
        return False
    if is_dataclass(kind) and isinstance(value, FunctionType):  # its generated methods follow from the fields
        return "__create_fn__" in value.__code__.co_qualname or own_code.is_installed(value.__globals__.get("__name__"))
    return not isinstance(value, FunctionType | staticmethod | classmethod)


def enclosed_by(function: FunctionType) -> Named:
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        try:
            yield name, cell.cell_contents
        except ValueError:  # a name that has no value yet
            yield name, None


def items_of(value: Any, rank: Callable[[Any], str]) -> list[tuple[Any, Any]]:
    """List a container's keys and items, those of a set by `rank`. A subclass's methods, which may load, are unused."""
    kind = type(value)
    for table in (OrderedDict, dict, MappingProxyType, weakref.WeakKeyDictionary, weakref.WeakValueDictionary):
        if issubclass(kind, table):
            return [*table.items(value)]
    for row in (list, tuple):
        if issubclass(kind, row):
            return [*enumerate(row.__iter__(value))]
    if kind in VIEWS:
        return [*enumerate(value)]
    if issubclass(kind, set | frozenset | weakref.WeakSet):
        return [*enumerate(sorted(value, key=rank))]
    return []


def attributes_of(value: Any, logs: bool) -> Named:
    """Yield what an object holds beside a container's items. Raise an exception if that cannot be known."""
    kind = type(value)
    if kind in weakref.ProxyTypes:
        yield "referent", value.__repr__.__self__  # a proxy passes on its referent's bound methods
        return
    if issubclass(kind, weakref.WeakSet | weakref.WeakKeyDictionary | weakref.WeakValueDictionary):
        return
    if issubclass(kind, Enum):
        yield from (("name", value.name), ("value", value.value))
        return
    # What a dataclass holds beside its fields is a cache, if it is a part of a run.
    if is_dataclass(kind) and (not logs or kind.__module__.startswith(("dsgd.", "topologies."))):
        yield from (
            (f.name, getattr(value, f.name)) for f in fields(kind) if f.init and f.metadata.get("dsgd_digest", True)
        )
        return
    if issubclass(kind, weakref.ref):
        yield "referent", value()
    elif named := next((names for holder, names in HOLDERS.items() if issubclass(kind, holder)), ()):
        yield from ((name, getattr(value, name)) for name in named)
    elif not issubclass(kind, CONTAINERS) and any(map(_is_native, kind.__mro__[:-1])):
        yield "state", _pickled(value)
    elif not issubclass(kind, CONTAINERS) and own_code.is_installed(kind.__module__) and _says_its_state(kind):
        yield "state", _pickled(value)
        return
    yield from _slots(value)
    if kind.__dictoffset__ and kind is not cached_property:
        yield from sorted(item for item in vars(value).items() if item[0] not in LAZY_ANNOTATIONS)


def _says_its_state(kind: type) -> bool:
    """True if a class tells pickle what its objects are. It then leaves out caches and handles, as pandas does."""
    return any({"__getstate__", "__reduce__", "__reduce_ex__"} & vars(base).keys() for base in kind.__mro__[:-1])


def _slots(value: Any) -> Iterator[tuple[str, Any]]:
    for base in type(value).__mro__:
        for name, slot in vars(base).items() if "__slots__" in vars(base) else ():
            if isinstance(slot, MemberDescriptorType):
                try:
                    yield name, slot.__get__(value)
                except AttributeError:  # a slot that has no value yet
                    continue


def _pickled(value: Any) -> Any:
    """Return the values from which pickle would rebuild an object; it raises TypeError if there are none."""
    if isinstance(value, re.Pattern):
        return value.pattern, value.flags
    if isinstance(value, np.ufunc):
        return value.__name__ if "(vectorized)" not in value.__name__ else value.__reduce__()
    reduced = value.__reduce_ex__(4)
    if isinstance(reduced, str):
        return reduced
    return [[*one] if isinstance(one, Iterator) else one for one in reduced]
