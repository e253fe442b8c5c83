"""Point the functions in a deep copy at the copy.

`deepcopy` shares functions and weak references. A lambda over `self`, a hook or a wrapped `forward` in the copy would
so go on to call the layers of the original.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Iterator, Mapping
from functools import partial
from types import CellType, CodeType, FunctionType, MethodType
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.modules.state import ModuleState

if TYPE_CHECKING:
    from torch import nn

CALLING = (FunctionType, MethodType, partial, weakref.ref)


def rebind(module: nn.Module, copies: Mapping[int, Any]) -> None:
    """Replace what a copied module holds of the original. `copies` is the memo of `deepcopy`: each copy by an id."""
    done: dict[int, Any] = {}
    for _, container, items in ModuleState(module).containers:
        if isinstance(container, dict | list):
            for key, one in items.items():
                if isinstance(one, CALLING) and (new := _rebound(one, copies, done)) is not one:
                    container[key] = new


def rebound(function: Any, copies: Mapping[int, Any]) -> Any:
    """Return a function that refers to the copies where this one refers to their originals."""
    return _rebound(function, copies, {})


def _rebound(held: Any, copies: Mapping[int, Any], done: dict[int, Any]) -> Any:
    """Return `held` with copies in place of their originals; the very object if it refers to none."""
    if id(held) in copies:
        return copies[id(held)]
    if id(held) in done:
        return done[id(held)][1]
    done[id(held)] = held, held  # a function may enclose itself
    parts = _parts(held)
    others = [_rebound(part, copies, done) for part in parts]
    if any(one is not other for one, other in zip(parts, others, strict=True)):
        done[id(held)] = held, _assembled(held, others)
    return done[id(held)][1]


def _parts(held: Any) -> list[Any]:
    if isinstance(held, FunctionType):
        cells = [content_of(cell) for cell in held.__closure__ or ()]
        return [cells, held.__defaults__, held.__kwdefaults__, vars(held), _named_layers(held)]
    if isinstance(held, MethodType):
        return [held.__func__, held.__self__]
    if type(held) is partial:
        return [held.func, held.args, held.keywords, vars(held)]
    if type(held) is weakref.ref:
        return [held()]
    return [*held.values()] if type(held) is dict else [*held] if type(held) in (list, tuple) else []


def _assembled(like: Any, parts: list[Any]) -> Any:
    """Return an object like this one with other parts."""
    made: Any
    if isinstance(like, FunctionType):
        contents, defaults, named_defaults, attributes, layers = parts
        pairs = zip(like.__closure__ or (), contents, strict=True)
        cells = tuple(cell if content_of(cell) is content else CellType(content) for cell, content in pairs)
        moved = any(like.__globals__[name] is not layer for name, layer in layers.items())
        names = like.__globals__ | layers if moved else like.__globals__
        made = FunctionType(like.__code__, names, like.__name__, defaults, cells)
        made.__kwdefaults__, made.__qualname__, made.__module__ = named_defaults, like.__qualname__, like.__module__
    elif isinstance(like, partial):
        made, attributes = partial(parts[0], *parts[1], **parts[2]), parts[3]
    elif isinstance(like, MethodType | weakref.ref):
        return type(like)(*parts)
    else:
        return dict(zip(like, parts, strict=True)) if isinstance(like, dict) else type(like)(parts)
    vars(made).update(attributes)
    return made


def content_of(cell: CellType) -> Any:
    """Return what a function encloses."""
    try:
        return cell.cell_contents
    except ValueError:  # a name that has no value yet
        return None


def _named_layers(function: FunctionType) -> dict[str, Any]:
    """Return the layers and tensors that a function reads by global names, as a hook in a script does."""
    torch = sys.modules["torch"]
    found = {name: function.__globals__.get(name) for name in names_in(function.__code__)}
    return {name: one for name, one in found.items() if isinstance(one, torch.nn.Module | torch.Tensor)}


def names_in(code: CodeType) -> Iterator[str]:
    """Yield the global names and attributes that code reads, with its inner functions."""
    yield from code.co_names
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from names_in(inner)
