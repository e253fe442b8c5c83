"""Find the source of the code that runs. After an edit it is no longer that of the file.

Python keeps no source of an imported module. So dsgd keeps the one that it first reads, until the module is reloaded,
and compares each function with it, since the file may have been edited even before that.
"""

from __future__ import annotations

import ast
import dis
import inspect
import linecache
import sys
import textwrap
from bisect import bisect_left
from collections import defaultdict
from functools import lru_cache
from importlib.machinery import SourceFileLoader
from importlib.util import decode_source, resolve_name
from io import StringIO
from pathlib import Path
from tokenize import TokenError
from types import CodeType, FunctionType
from typing import Any

from dsgd._imports import IMPORTED_AT
from dsgd.introspection.calls import once_per_call
from dsgd.introspection.own_code import code_digest, file_of, without_docstrings

KEPT = "__dsgd_source__"  # in a module: its spec, which a reload replaces, its source, and if that was edited
COMPILE = SourceFileLoader.source_to_code  # pytest's loader, for one, rewrites the code
CONSTANTS = (int, float, str, tuple, list, dict)
LAYOUT = ("NOP", "EXTENDED_ARG")  # instructions that depend on lines
OF_CLASS_TEXT = ("__doc__", "__firstlineno__")  # what the body of a class stores about its text


def source_of_module(name: str, file: str) -> bytes:
    """Return the source that a module of this file runs, or that an import would run."""
    if file_of(name) == file:
        return _kept_source(vars(sys.modules[name]))
    return _read(file)


@once_per_call
def _read(file: str) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError:  # an import reports it
        return b""


def _kept_source(namespace: dict[str, Any]) -> bytes:
    spec = namespace.get("__spec__")
    if KEPT not in namespace or namespace[KEPT][0] is not spec:
        given = getattr(namespace.get("__loader__"), "kept_source", None)  # dsgd's own loader has it
        source = _read(namespace["__file__"]) if given is None else given
        is_new_code = KEPT in namespace and code_digest(source) != code_digest(namespace[KEPT][1])
        namespace[KEPT] = spec, source, is_new_code
    return bytes(namespace[KEPT][1])


def is_module_edited(name: str) -> bool:
    """Return True if the file of an imported module now has other code."""
    file = file_of(name)
    if file is None or not Path(file).is_file():
        return False
    return code_digest(_read(file)) != code_digest(source_of_module(name, file))


def origin_of_old_value(name: str) -> str | None:
    """Return a module that was edited and reloaded, if this one still has a constant's old value from it."""
    namespace = vars(sys.modules[name])
    for module, member, alias in imported_names(name):
        origin = vars(sys.modules[module]) if file_of(module) else {}
        if KEPT in origin and origin[KEPT][2]:
            values = origin.get(member), namespace.get(alias)
            if all(isinstance(value, CONSTANTS) for value in values) and repr(values[0]) != repr(values[1]):
                return module
    return None


def imported_names(name: str) -> list[tuple[str, str, str]]:
    """List the module, the name and the alias of each `from ... import` at the top level of an imported module."""
    namespace = vars(sys.modules[name])
    return _imported_names(_kept_source(namespace), namespace.get("__package__") or "")


@lru_cache(maxsize=256)
def _imported_names(source: bytes, package: str) -> list[tuple[str, str, str]]:
    try:
        nodes = [node for node in ast.parse(source).body if isinstance(node, ast.ImportFrom)]
        modules = [resolve_name("." * node.level + (node.module or ""), package) for node in nodes]
    except SyntaxError, ValueError, ImportError:
        return []
    pairs = zip(modules, nodes, strict=True)
    return [(module, one.name, one.asname or one.name) for module, node in pairs for one in node.names]


def is_function_edited(function: FunctionType) -> bool:
    """Return True if a function is older than its file, as it also is after a reload without a new import."""
    file = Path(function.__code__.co_filename)
    # In an older file, a decorator must have rewritten the function.
    return file.is_file() and file.stat().st_mtime > IMPORTED_AT and _place_of(function)[1] is None


def source_of(function: FunctionType) -> str | None:
    """Return a function's source without comments, docstrings and layout; None if it has none of its own.

    Unlike bytecode, it is the same under another version of Python.
    """
    name = function.__code__.co_name
    if name == "<lambda>":  # its source is the whole statement around it
        return None
    source, line = _place_of(function)
    return None if line is None else _definition(source, line, name)


def _place_of(function: FunctionType) -> tuple[bytes, int | None]:
    """Return the source that defines a function, and its first line there; None if that source has other code."""
    code, namespace = function.__code__, function.__globals__
    if code.co_filename != namespace.get("__file__"):  # as in a notebook
        return "".join(linecache.getlines(code.co_filename, namespace)).encode(), code.co_firstlineno
    source = _kept_source(namespace)
    loader = namespace.get("__loader__")
    if loader and getattr(type(loader), "source_to_code", None) is not COMPILE:
        return source, code.co_firstlineno
    namesakes = _compiled(source).get(code.co_qualname, [])
    if code in namesakes:
        return source, code.co_firstlineno
    return source, next((one.co_firstlineno for one in namesakes if _steps(one) == _steps(code)), None)


@lru_cache(maxsize=1024)
def _definition(source: bytes, line: int, name: str) -> str | None:
    try:
        block = inspect.getblock(StringIO(decode_source(source)).readlines()[line - 1 :])
        (function,) = ast.parse(textwrap.dedent("".join(block))).body
    except SyntaxError, ValueError, TokenError:
        return None
    if not isinstance(function, ast.FunctionDef) or function.name != name:
        return None
    return ast.unparse(without_docstrings(function))


@lru_cache(maxsize=64)
def _compiled(source: bytes) -> dict[str, list[CodeType]]:
    """Return the code of all functions in a source by their qualified names."""
    found = defaultdict(list)
    try:
        waiting = [compile(source, "", "exec", dont_inherit=True)]
    except SyntaxError, ValueError:
        return {}
    for code in waiting:
        found[code.co_qualname].append(code)
        waiting += [inner for inner in code.co_consts if isinstance(inner, CodeType)]
    return found


def _steps(code: CodeType) -> list[tuple[str, object]]:
    """List a function's instructions in a form that no comment or docstring changes."""
    steps = list[dis.Instruction]()
    for step in dis.get_instructions(code):
        if step.opname == "STORE_NAME" and step.argval in OF_CLASS_TEXT:
            steps.pop()
        elif step.opname not in LAYOUT:
            steps.append(step)
    offsets = [step.offset for step in steps]

    def argument(step: dis.Instruction) -> object:
        if step.opcode in dis.hasjrel:
            return bisect_left(offsets, step.argval)
        value = code.co_consts[step.arg or 0] if step.opcode in dis.hasconst else step.argval
        return _steps(value) if isinstance(value, CodeType) else (type(value), value)

    return [(step.opname, argument(step)) for step in steps]
