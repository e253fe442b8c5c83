"""Recognise counters and logs: attributes that a module's code updates or prints, and never computes with.

No trial can tell them from a warm-up that ends at step 1,000, so this reads the code that the module can reach. It goes
by the attribute's name, on any object. In doubt the attribute counts as used.
"""

from __future__ import annotations

import ast
import dis
import gc
import sys
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from functools import partial, partialmethod
from itertools import pairwise
from operator import attrgetter, methodcaller
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.modules.closures import content_of, names_in
from dsgd.ensemble.modules.outside import is_users
from dsgd.ensemble.modules.state import ATOMS, holds_state
from dsgd.introspection.own_code import FILLING, is_installed
from dsgd.introspection.running_code import source_of

if TYPE_CHECKING:
    from torch import nn

CONTAINERS = (dict, list, tuple, set, deque)
WRAPPERS = (partial, partialmethod, MethodType, property, staticmethod, classmethod, attrgetter, methodcaller)
REFLECTION = {"vars", "__dict__", "__getattribute__", "asdict", "astuple"}  # these read attributes without their names
DISPLAY = {"__repr__", "extra_repr"}
# Calls that change no tensor and draw no random number, so that a counter may decide when they happen
LOGGING = {"print", "debug", "info", "warning", "warn", "add_scalar"}
PURE = {"len", "int", "float", "str", "round", "format", "size", "numel", "item", "tolist", "detach", "cpu"}
PURE |= {"min", "max", "sum", "mean", "std", "norm", "abs"}


def are_counters(module: nn.Module, paths: Sequence[str], loss: object) -> bool:
    """Return True if the attributes at these paths affect nothing but each other and printed output.

    Args:
        module: The module, after a training step.
        paths: Attributes that training changes, such as `body.0.calls` or `seen.batches`.
        loss: The loss function, which may read the module too.
    """
    import torch

    scripted = getattr(torch.jit, "ScriptModule", ())  # torch is removing TorchScript
    if any(isinstance(layer, scripted) for layer in module.modules()):  # their code is not Python's
        return False
    functions, references, strings = _reachable(module, loss)

    def is_private(value: Any) -> bool:
        """Return True for plain data to which no second name leads."""
        if type(value) in ATOMS:
            return True
        if isinstance(value, CONTAINERS):
            items = value.values() if isinstance(value, dict) else value
            return is_installed(type(value).__module__) and references[id(value)] == 1 and all(map(is_private, items))
        return isinstance(value, torch.Tensor) and references[id(value)] == 1

    names = set()
    for path in paths:
        value: Any = module
        for name in path.split("."):
            value = getattr(value, name, ...)
            if isinstance(value, CONTAINERS):  # code can read an item without naming its key
                break
        if not is_private(value):
            return False
        names.add(name)
    # A string may go to getattr. And if no function names an attribute, the search has missed the code that writes it.
    if names & strings or not names <= {name for function in functions for name in names_in(function.__code__)}:
        return False
    return not any(_function_uses(function, names) for function in functions)


def _reachable(*roots: object) -> tuple[list[FunctionType], Counter[int], set[str]]:
    """Return the functions that the roots can call, the number of references to each object, and the strings held."""
    functions, references, strings = list[FunctionType](), Counter[int](), set[str]()
    pending: list[Any] = [*roots]
    namespaces: list[dict[str, Any]] = []  # the members of classes and Python modules that no code has named yet
    named = {"forward", "backward", "train", "eval"}
    fragments = set[str]()  # strings from which a call of getattr may build a method's name
    while pending:
        value = pending.pop()
        kind: Any = type(value)
        references[id(value)] += 1
        if kind in ATOMS or references[id(value)] > 1:
            strings.update([value] if kind is str else [])
        elif kind is FunctionType:
            functions.append(value)
            named |= (words := {*_words(value.__code__)})
            if "getattr" in words and not is_installed(value.__module__):
                fragments |= {*_words(value.__code__.co_consts)} - {""}
            pending += [value.__defaults__, value.__kwdefaults__, *map(content_of, value.__closure__ or ())]
            if is_users(value.__module__):
                pending += [value.__globals__.get(word, sys.modules.get(word)) for word in words]
        elif issubclass(kind, type):
            members = {name: one for name, one in vars(value).items() if name not in DISPLAY}
            pending += [*value.__bases__, *(one for name, one in members.items() if name[:2] == "__" and callable(one))]
            namespaces.append(members)
        elif issubclass(kind, ModuleType):
            namespaces += [dict(vars(value))] if is_users(value.__name__) else []
        elif issubclass(kind, CONTAINERS):
            pending += [kind, *(dict.values(value) if issubclass(kind, dict) else value)]  # a lazy one would import
        elif issubclass(kind, sys.modules["torch"].Tensor):
            pending += [value._backward_hooks, value._post_accumulate_grad_hooks]
        elif issubclass(kind, WRAPPERS) or holds_state(kind):
            pending += [kind, *gc.get_referents(value)]
        if not pending:
            built = {name for members in namespaces for name in members if any(part in name for part in fragments)}
            wanted = {name for name in named | strings | built if name[:2] != "__"}
            pending = [members.pop(name) for members in namespaces for name in members.keys() & wanted]
    return functions, references, strings


def _words(constant: object) -> Iterator[str]:
    """Yield the names and string constants of a code object, with those of its inner functions."""
    if isinstance(constant, CodeType):
        yield from (*constant.co_names, *_words(constant.co_consts))
    elif isinstance(constant, tuple | frozenset):
        yield from (word for one in constant for word in _words(one))
    elif isinstance(constant, str):
        yield constant


def _function_uses(function: FunctionType, names: set[str]) -> bool:
    """Return True if a function may compute with an attribute of one of these names."""
    code = function.__code__
    words = {*_words(code)}
    builds_name = "getattr" in words and any(
        name.startswith(part) or name.endswith(part) for part in _words(code.co_consts) if part for name in names
    )
    if not is_installed(function.__module__) and (builds_name or words & REFLECTION):
        return True
    # The methods of nn.Module itself read no attribute of a subclass.
    if not words & names or function.__module__ == "torch.nn.modules.module":
        return False
    if source := source_of(function):
        return _uses(ast.parse(source), names)
    # Without source, as in `python -c`, only `self.name += ...` is recognised: it copies `self` before the load.
    return bool(names & {*_words(code.co_consts)}) or any(
        step.opname in ("LOAD_ATTR", "LOAD_METHOD") and step.argval in names and before.opname != "COPY"
        for before, step in pairwise(dis.get_instructions(code))
    )


def _uses(node: ast.AST, names: set[str]) -> bool:
    """Return True if the code reads one of the attributes for more than updating them or logging."""
    if isinstance(node, ast.stmt) and _only_counts(node, names):
        return False
    if (operands := _operands(node, names)) is not None:
        return any(_uses(operand, names) for operand in operands)
    if isinstance(node, ast.Attribute) and node.attr in names and not isinstance(node.ctx, ast.Store):
        return True
    if isinstance(node, ast.Constant):
        return node.value in names
    return any(_uses(child, names) for child in ast.iter_child_nodes(node))


def _only_counts(statement: ast.stmt, names: set[str]) -> bool:
    """Return True if a statement has no effect but on the attributes and on a log."""
    if isinstance(statement, ast.If):
        return _is_pure(statement.test, names) and all(
            _only_counts(one, names) for one in statement.body + statement.orelse
        )
    operands = _operands(statement, names)
    return operands is not None and all(_is_pure(operand, names) for operand in operands)


def _operands(node: ast.AST, names: set[str]) -> list[ast.AST] | None:
    """Return the inputs of a statement that updates one of the attributes or logs; None for any other node."""
    match node:
        case ast.Assign([target], value) | ast.AugAssign(target, _, value):
            operands: list[ast.AST] = [value]
        case ast.Expr(ast.Call(function, args, keywords)) if _name(function) in LOGGING:
            is_own_method = ast.unparse(function) == f"self.{_name(function)}"
            return None if is_own_method else [function, *args, *keywords]
        case ast.Expr(ast.Call(ast.Attribute(target, method), args, keywords)) if method in (*FILLING, "add_", "clear"):
            operands = [*args, *keywords]
        case _:
            return None
    while isinstance(target, ast.Subscript):
        operands.append(target.slice)
        target = target.value
    return [target.value, *operands] if isinstance(target, ast.Attribute) and target.attr in names else None


def _is_pure(expression: ast.AST, names: set[str]) -> bool:
    for node in ast.walk(expression):
        if isinstance(node, ast.NamedExpr):
            return False
        if isinstance(node, ast.Call):
            # `x.norm()` is a method of a tensor, but `self.norm(x)` is a layer.
            of_module = isinstance(node.func, ast.Attribute) and ast.unparse(node.func).startswith("self.")
            of_counter = ast.unparse(node.func).endswith(tuple(f".{name}.get" for name in names))
            if not of_counter and (_name(node.func) not in PURE or (of_module and node.args)):
                return False
    return True


def _name(function: ast.expr) -> str:
    return ast.unparse(function).rpartition(".")[2]
