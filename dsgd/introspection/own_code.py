"""Read a user's code without running it: which modules are the user's, what a function says, which names it uses."""

from __future__ import annotations

import ast
import dis
import hashlib
import inspect
import re
import sys
import sysconfig
from collections.abc import Iterator
from functools import cache, lru_cache
from importlib.machinery import PathFinder
from importlib.util import resolve_name
from itertools import pairwise
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Literal

DOCUMENTED = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
INSTALLED = ("site-packages", "dist-packages")
OURS = ("dsgd", "numpy", "topologies", "torch")  # also if they run from their sources
# A module of dsgd: alone, or before the name of a class or function
OUR_MODULES = re.compile(r"(?<=the module )(dsgd|topologies)\b.*|(?<![\w.])(dsgd|topologies)(\.[a-z_]\w*)*(?=\.\w)")
FILLING = ("add", "append", "appendleft", "extend", "insert", "setdefault", "update")  # methods of containers

# The instructions that follow a container in `.append(...)`, `[key] = ...` and `.setdefault(key, []).append(...)`
APPEND = r"LOAD_(ATTR|METHOD):(append|appendleft|extend|update)\b"
KEY = r"LOAD_(?!ATTR)\S+ (LOAD_ATTR\S+ )*"
FILLS_WHOLE = re.compile(rf"{APPEND}|{KEY}STORE_SUBSCR|\S+:setdefault {KEY}BUILD_LIST:0 (\w*CALL:2 )+{APPEND}")
FILLS_ITEM = re.compile(rf"{KEY}BINARY_\S+ {APPEND}")  # `[key].append(...)`
ENCLOSES = re.compile(r"(LOAD_FAST\S+ )*BUILD_TUPLE\S+ LOAD_CONST:<code")  # Python loads a closure like a value
LOADS = re.compile(r"LOAD_(\w*(GLOBAL|DEREF)|NAME)")  # of a global or enclosed variable
GET_ENDS = re.compile(r"(LOAD_(CONST|SMALL_INT) )?CALL\b")  # after the key of `.get("key")` or `.get("key", 0.5)`


def is_installed(module: str | None) -> bool:
    """True for Python's own modules and for installed ones."""
    package = (module or "").partition(".")[0]
    if package in OURS or package in sys.builtin_module_names:
        return True
    if package == "__main__":
        return False
    file = file_of(module or "") or file_of(package)
    return file is not None and is_installed_file(file)


def file_of(module: str) -> str | None:
    """Return a module's file. A lazy module would import on an unknown attribute, so none is asked for."""
    return vars(sys.modules[module]).get("__file__") if sys.modules.get(module) is not None else None


@cache
def is_installed_file(file: str | Path) -> bool:
    """True for a file or folder of an installed package, or of Python's standard library."""
    path = Path(file)
    if any(part in INSTALLED for part in path.parts):
        return True
    return any(path.is_relative_to(sysconfig.get_path(name)) for name in ("stdlib", "platstdlib"))


def is_importable(value: Any) -> bool:
    """True for a function or class that an installed module has under its name, which then identifies it."""
    if not is_installed(value.__module__):
        return False
    found: Any = sys.modules.get(value.__module__)
    for name in value.__qualname__.split("."):
        found = inspect.getattr_static(found, name, None)
    return found is value


def short_names(text: str) -> str:
    """Drop the modules from dsgd's dotted names in a text, so that no digest changes when a file of dsgd moves."""
    return OUR_MODULES.sub("dsgd", text)


def without_docstrings(tree: ast.AST) -> ast.AST:
    """Remove all docstrings from a syntax tree, and return it."""
    for node in ast.walk(tree):
        if isinstance(node, DOCUMENTED) and ast.get_docstring(node) is not None:
            del node.body[0]
    return tree


@lru_cache(maxsize=256)  # a sweep asks for each of its runs
def code_digest(source: bytes) -> str:
    """Return the SHA-256 of a file's code without comments, docstrings and layout; of its bytes if it is no Python."""
    try:
        tree = ast.parse(source)
        # Code that reads docstrings, as docopt does, depends on them.
        if not re.search(r"__doc__|getdoc", ast.unparse(tree)):
            without_docstrings(tree)
        source = ast.unparse(tree).encode()
    except SyntaxError, ValueError, RecursionError, MemoryError:
        pass
    return hashlib.sha256(source).hexdigest()


def bytecode_of(code: CodeType) -> str:
    """Return a function's instructions, names and constants, without its file, lines and docstring."""

    def spelled(constant: Any) -> str:
        if isinstance(constant, CodeType):
            return bytecode_of(constant)
        return repr(sorted(map(repr, constant)) if isinstance(constant, frozenset) else constant)

    arguments = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    names = (code.co_names, code.co_freevars, arguments)
    constants = [*code.co_consts]
    if _has_docstring(code):
        constants[0] = None
    return repr((code.co_code, code.co_exceptiontable, names, [*map(spelled, constants)]))


def _has_docstring(code: CodeType) -> bool:
    """Return True if a function's first constant is a text that it does not use."""
    is_text = bool(code.co_consts) and isinstance(code.co_consts[0], str)
    return is_text and not any(step.opcode in dis.hasconst and step.arg == 0 for step in dis.get_instructions(code))


def has_inner_docstring(code: CodeType) -> bool:
    """Return True if a function defines a function or a class with a docstring."""
    inner = (one for one in code.co_consts if isinstance(one, CodeType))
    return any(_has_docstring(one) or "__doc__" in one.co_names or has_inner_docstring(one) for one in inner)


def globals_read(code: CodeType) -> list[str]:
    """List the global names that a function reads. An attribute `self.model` is not the script's `model`."""
    return sorted({name for operation, name in _instructions(code) if operation in ("LOAD_GLOBAL", "LOAD_NAME")})


def finds_names_late(code: CodeType, loaders: set[str]) -> bool:
    """Return True if a function imports or evaluates code in its body, or reads one of the attributes `loaders`."""
    imports = any(operation == "IMPORT_NAME" for operation, _ in _instructions(code)) or loaders & attributes_read(code)
    return bool(imports) or not {"eval", "exec", "globals", "__import__"}.isdisjoint(globals_read(code))


def files_imported(code: CodeType, package: str | None) -> dict[str, str]:
    """Return the user's files that a function imports in its body, by module, whether it has run yet or not."""
    steps, names = _instructions(code), list[str]()
    for place, (operation, name) in enumerate(steps):
        if operation == "IMPORT_NAME":
            (_, level), (_, members) = [step for step in steps[:place] if step[0] != "EXTENDED_ARG"][-2:]
            if package or not level:
                module = resolve_name("." * level + name, package)
                names += [module, *(f"{module}.{member}" for member in members or ())]
    found = {name: _found(name) for name in sorted(names) if name.partition(".")[0] not in OURS}
    return {name: file for name, file in found.items() if file and not is_installed_file(file)}


def _found(module: str) -> str | None:
    """Return the file that an import would run, without running those of the packages above it."""
    folders, file = sys.path, None
    for name in module.split("."):
        if (spec := PathFinder.find_spec(name, folders)) is None:
            return None
        folders, file = [*(spec.submodule_search_locations or ())], spec.origin
    return file


def attributes_read(code: CodeType) -> set[str]:
    """Return the attributes that a function reads, of any object."""
    return {name for operation, name in _instructions(code) if operation in ("LOAD_ATTR", "LOAD_METHOD")}


def attributes_written(code: CodeType) -> set[str]:
    """Return the attributes that a function assigns, of any object."""
    return {name for operation, name in _instructions(code) if operation == "STORE_ATTR"}


def members_read(code: CodeType, variable: str) -> list[list[str]]:
    """List what each use of a variable selects: `[".opt", "[lr]"]` for `args.opt["lr"]`, and `[]` for `f(args)`."""
    steps = [step for step in _instructions(code) if step[0] not in ("EXTENDED_ARG", "PRECALL")]
    uses = [place for place, (operation, name) in enumerate(steps) if name == variable and LOADS.match(operation)]
    if not uses or not {"eval", "exec", "globals", "locals"}.isdisjoint(globals_read(code)):
        return [[]]
    return [[*_members(steps[place + 1 :])] for place in uses]


def _members(steps: list[tuple[str, Any]]) -> Iterator[str]:
    """Yield the attributes and constant keys that these instructions begin by reading, one inside the other."""
    match steps:
        case [("LOAD_CONST", str(key)), ("BINARY_SUBSCR" | "BINARY_OP", _), *rest] if key.isidentifier():
            yield f"[{key}]"
            yield from _members(rest)
        case [("LOAD_ATTR" | "LOAD_METHOD", "get"), ("LOAD_CONST", str(key)), *rest] if key.isidentifier():
            if GET_ENDS.match(" ".join(operation for operation, _ in rest[:2])):
                yield f"[{key}]"
        case [("LOAD_ATTR" | "LOAD_METHOD", attribute), *rest]:
            yield f".{attribute}"
            yield from _members(rest)


def names_written(code: CodeType) -> set[str]:
    """Return the global and enclosed names that a function assigns or fills, as it does a counter, a log or a cache."""
    steps = _instructions(code)
    written = {name for operation, name in steps if operation == "STORE_GLOBAL"}
    written |= {name for operation, name in steps if operation == "STORE_DEREF" and name in code.co_freevars}
    for (operation, name), following, third in zip(steps, steps[1:], steps[2:], strict=False):
        fills = following[0] in ("LOAD_ATTR", "LOAD_METHOD") and following[1] in FILLING
        stores = third[0] in ("STORE_SUBSCR", "COPY")  # `name[key] = ...` and `name[key] += ...`
        if operation in ("LOAD_GLOBAL", "LOAD_DEREF") and (fills or stores):
            written.add(name)
    return written


def keys_only_read(code: CodeType, variable: str) -> list[str]:
    """List the constant keys by which a function reads a dict, and never assigns to it."""
    steps = _instructions(code)
    stores = (key for (_, key), (then, _) in pairwise(steps) if then in ("STORE_SUBSCR", "COPY") and type(key) is str)
    read = {use[0][1:-1] for use in members_read(code, variable) if use and use[0].startswith("[")}
    return sorted(read - {*stores})


def fills(code: CodeType, name: str, attribute: bool) -> Iterator[Literal["whole", "items"] | None]:
    """Yield what each use of a variable or attribute fills: the container, or its items; None for any other use."""
    steps = []
    for operation, argument in _instructions(code):
        if "LOAD_FAST" in operation and isinstance(argument, tuple):  # Python joins two instructions
            steps += [("LOAD_FAST", variable) for variable in argument]
        else:
            steps.append((operation, argument))
    loads = ("LOAD_ATTR",) if attribute else ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST")
    for place, (operation, argument) in enumerate(steps):
        if not (operation.startswith(loads) and argument == name):
            continue
        following = " ".join(f"{step}:{value}" for step, value in steps[place + 1 : place + 9])
        if FILLS_WHOLE.match(following):
            yield "whole"
        elif FILLS_ITEM.match(following):
            yield "items"
        elif not (operation.startswith("LOAD_FAST") and ENCLOSES.match(following)):
            yield None


def defaults_of(function: FunctionType) -> dict[str, Any]:
    """Return the default arguments of a function by name."""
    code, defaults = function.__code__, function.__defaults__ or ()
    positional = dict(zip(code.co_varnames[: code.co_argcount][::-1], defaults[::-1], strict=False))
    return positional | (function.__kwdefaults__ or {})


@lru_cache(maxsize=1024)
def _instructions(code: CodeType) -> tuple[tuple[str, Any], ...]:
    def within(outer: CodeType) -> Iterator[tuple[str, Any]]:
        yield from ((one.opname, one.argval) for one in dis.get_instructions(outer))
        for inner in outer.co_consts:
            if isinstance(inner, CodeType):
                yield from within(inner)

    return tuple(within(code))
