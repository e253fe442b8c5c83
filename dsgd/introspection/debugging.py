"""Find the hooks, prints and breakpoints in a user's code, and the logs in which hooks collect tensors.

The code is read, not run: a breakpoint may wait for the first NaN, and a trial under vmap would already fill the logs.
"""

from __future__ import annotations

import re
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterable
from functools import cached_property, partial
from threading import get_ident
from types import FunctionType, MethodType, ModuleType
from typing import TYPE_CHECKING, Any

from dsgd.introspection import own_code
from dsgd.introspection.object_contents import enclosed_by

if TYPE_CHECKING:
    from torch import nn

HOOK_TABLES = ("_forward_hooks", "_forward_pre_hooks", "_backward_hooks", "_backward_pre_hooks")
# The hooks of these packages are part of a model's computation, as in weight normalization. They keep no tensors.
COMPUTING = ("torch", "dsgd", "transformers", "peft", "accelerate")
REGISTERS_HOOK = re.compile(r"register_\w*hook")
BREAKPOINTS = frozenset({"breakpoint", "set_trace"})
SPECIAL_METHODS = ("__call__", "__getitem__", "__getattr__", "__iter__", "__len__", "__contains__", "__enter__")
CONTAINERS = (list, dict, deque, defaultdict, OrderedDict)


def has_hooks(module: nn.Module) -> bool:
    """Return True if a layer or parameter has a user's hook, or if there is a global one."""
    of_torch = vars(sys.modules["torch.nn.modules.module"])
    tables = [of_torch[f"_global{name}"] for name in HOOK_TABLES]
    for layer in module.modules():
        tables += map(vars(layer).get, HOOK_TABLES)
    for leaf in module.parameters():
        tables += [leaf._backward_hooks, leaf._post_accumulate_grad_hooks]
    return _any_users(tables)


def _any_users(tables: list[Any]) -> bool:
    return any(any(map(_is_users_hook, table.values())) for table in tables if table)


def _is_users_hook(hook: Any) -> bool:
    if isinstance(hook, partial):
        return _is_users_hook(hook.func)
    # A custom pruning method inherits its `__call__` from torch.
    function = hook if isinstance(hook, FunctionType | MethodType) else type(hook).__call__
    is_python = isinstance(function, FunctionType | MethodType)
    return not is_python or str(function.__module__).partition(".")[0] not in COMPUTING


def debugging_call(value: object, prints: bool = True) -> str:
    """Return the name of a function by which the user's code in a module or loss looks at tensors; empty if none."""
    called = CalledCode(value).names
    if stopping := called & {*BREAKPOINTS, "register_hook"}:
        return min(stopping)
    return "print" if prints and "print" in called else ""


def has_breakpoint(value: object, methods: Iterable[str] = ()) -> bool:
    """Return True if a call of a component or of these methods, or the module that it builds, may start a debugger."""
    return not BREAKPOINTS.isdisjoint(CalledCode(value, constructors=True, methods=methods).names)


def hook_logs(value: object) -> dict[int, Any]:
    """Return, by id, the containers that a module with hooks fills and never reads. `value` may also build one."""
    code = CalledCode(value, constructors=isinstance(value, type | FunctionType | partial))
    if not (code.hooked or any(map(REGISTERS_HOOK.fullmatch, code.names))):
        return {}
    logs, used = {}, {*code.of_layers}
    for name, container, function in code.containers:
        readers = [function] if function else code.functions
        fills = {fill for reader in readers for fill in own_code.fills(reader.__code__, name, attribute=not function)}
        if fills == {"items"} and type(container) is not defaultdict:
            items = container.values() if isinstance(container, dict) else container
            logs.update({id(item): item for item in items if type(item) in CONTAINERS})
        elif fills and None not in fills:
            logs[id(container)] = container
        else:
            used.add(id(container))
    return {key: log for key, log in logs.items() if key not in used}


class CalledCode:
    """The user's code that a call of a value may reach. A method counts once some code names it.

    Attributes:
        functions: The user's functions.
        names: The global names and attributes that they read.
        containers: The lists and dicts that they reach, each with its name, and with the function whose variable it
            is; None for an attribute.
        of_layers: The ids of the layers' attributes, which belong to the module's state.
        hooked: A layer or parameter has a user's hook.
    """

    def __init__(self, value: object, constructors: bool = False, methods: Iterable[str] = ()) -> None:
        self.functions: list[FunctionType] = []
        self.names = {*SPECIAL_METHODS, "forward", "backward", "build", *["__init__"] * constructors, *methods}
        self.containers: list[tuple[str, Any, FunctionType | None]] = []
        self.of_layers = set[int]()
        self.hooked = False
        self._members: list[dict[str, Any]] = []  # of classes, objects and Python modules, until code names them
        seen: dict[int, object] = {}
        pending = [value]
        while pending:
            value = pending.pop()
            if id(value) not in seen:
                seen[id(value)] = value
                pending += self._visit(value)
            if not pending:
                for members in self._members:
                    pending += self._note({name: members.pop(name) for name in members.keys() & self.names}, None)

    def _visit(self, value: Any) -> list[Any]:
        """Return the values to which this one leads."""
        kind, torch = type(value), sys.modules.get("torch")
        if kind is FunctionType:
            return self._visit_function(value)
        if kind is MethodType:
            return [value.__func__, value.__self__]
        if kind is partial:
            return self._visit_partial(value)
        if kind in (staticmethod, classmethod):
            return [value.__func__]
        if kind in (property, cached_property):
            return [value.fget if kind is property else value.func]
        if issubclass(kind, dict):
            return [*filter(callable, dict.values(value))]
        if kind in (list, tuple):
            return [*filter(callable, value)]
        if torch and issubclass(kind, torch.Tensor):
            return self._note_hooks([value._backward_hooks, value._post_accumulate_grad_hooks])
        if torch and issubclass(kind, torch.nn.Module):
            self._note_hooks([*map(vars(value).get, HOOK_TABLES)])
            self.of_layers.update(map(id, vars(value).values()))
            return [kind, *vars(value).values(), *value._parameters.values()]
        if issubclass(kind, type):
            # dsgd makes classes for the functions of `--model` and `--loss`, which no module has.
            if not own_code.is_importable(value):
                self._members.append(dict(vars(value)))
            return [*value.__bases__]
        if not kind.__dictoffset__:
            return []
        home = value.__name__ if kind is ModuleType else kind.__module__
        if not own_code.is_installed(home):
            self._members.append(dict(vars(value)))
        elif callable(value):  # a library's wrapper
            return [kind, vars(value)]
        return [kind]

    def _visit_function(self, function: FunctionType) -> list[Any]:
        code, variables = function.__code__, dict(enclosed_by(function))
        if own_code.is_installed(function.__globals__.get("__name__")):  # it may wrap a function of the user's
            return [variables]
        global_names = {*own_code.globals_read(code)}
        self.functions.append(function)
        self.names |= global_names | own_code.attributes_read(code)
        variables |= own_code.defaults_of(function)
        variables |= {name: function.__globals__[name] for name in global_names & function.__globals__.keys()}
        return self._note(variables, function)

    def _visit_partial(self, value: partial[Any]) -> list[Any]:
        if type(value.func) is FunctionType:
            arguments = dict(zip(value.func.__code__.co_varnames, value.args, strict=False))
            self._note(arguments | value.keywords, value.func)
        return [value.func, *value.args, *value.keywords.values()]

    def _note(self, named: dict[str, Any], function: FunctionType | None) -> list[Any]:
        for name, held in named.items():
            if type(held) in CONTAINERS:
                self.containers.append((name, held, function))
        return [*named.values()]

    def _note_hooks(self, tables: list[Any]) -> list[Any]:
        self.hooked |= _any_users(tables)
        return tables


class PrintSpy:
    """An output stream that passes everything on, and notes if the thread that has created it writes."""

    def __init__(self, stream: Any) -> None:
        self.has_printed = False
        self._stream = stream
        self._thread = get_ident()

    def write(self, text: str) -> Any:
        self.has_printed |= get_ident() == self._thread
        return self._stream and self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
