"""Find the user's own modules that a plug-in imports, and send them to the processes that train.

Results depend on these modules as on the plug-in itself. Their bytes are therefore hashed, and the same bytes run here
and in every other process. Modules of dsgd and installed ones are left out. Every import in the source counts, also one
inside a function. If a name is computed, as in `import_module(f"nets.{name}")`, all modules that it could mean count.
"""

from __future__ import annotations

import ast
import hashlib
import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache
from importlib.abc import MetaPathFinder, SourceLoader
from importlib.machinery import ModuleSpec, PathFinder
from importlib.readers import FileReader
from importlib.util import spec_from_file_location, spec_from_loader
from pathlib import Path
from pkgutil import iter_modules
from types import ModuleType
from typing import TYPE_CHECKING, Any, cast

from dsgd.introspection.own_code import code_digest, is_installed_file
from dsgd.introspection.running_code import source_of_module

if TYPE_CHECKING:
    from importlib.abc import FileLoader

KNOWN = ("dsgd", "topologies", "torch", "numpy")  # also if they run from their sources
ROOMS = ("dsgd_plugins", "dsgd_experiments")  # packages that dsgd creates for files which the user names
LOADERS = ("import_module", "__import__")  # functions whose first argument names an import


@dataclass(frozen=True)
class Module:
    """A module of the user. `source` is None if it only counts for the hash: it is compiled, or another loader runs it.

    `named` is False if no import has its name, but a computed name could mean it, or a string names its file.
    `code_sha256` ignores comments.
    """

    name: str
    file: str
    sha256: str
    source: bytes | None = None
    named: bool = True
    code_sha256: str = ""

    @property
    def in_use(self) -> bool:
        """True if an import of its name must give this file, because the source has one or one has already run."""
        return self.named or getattr(sys.modules.get(self.name), "__file__", None) == self.file


_READ: dict[str, Module] = {}  # the module that an import of each name runs


class Loader(SourceLoader):
    """Run bytes that were read before, without reading the file again. A package's data files are read from disk."""

    def __init__(self, path: str, source: bytes) -> None:
        self.path, self.kept_source = path, source

    def get_filename(self, fullname: str) -> str:
        return self.path

    def get_data(self, path: str) -> bytes:
        return self.kept_source if path == self.path else Path(path).read_bytes()

    def get_resource_reader(self, fullname: str) -> FileReader:
        return FileReader(cast("FileLoader", self))  # it uses the path alone


class _Finder(MetaPathFinder):
    """Find the modules in `_READ`; a reload reads the file again."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        module = _READ.get(fullname)
        if module is None or module.source is None:
            inside = any(name.startswith(f"{fullname}.") for name in _READ)  # a folder without __init__.py
            return (PathFinder.find_spec(fullname, path) or _folder(fullname)) if inside else None
        if target is not None and Path(module.file).is_file():
            module = _READ[fullname] = _read(fullname, module.file)
        return spec_from_loader(fullname, Loader(module.file, module.source or b""))


_FINDER = _Finder()


def package_of(file: str | Path, source: bytes) -> tuple[Path, str]:
    """Return the folder of a file's outermost package, and the package of its relative imports; empty without any."""
    level = max((node.level for node in _nodes(source) if isinstance(node, ast.ImportFrom)), default=0)
    top = folder = Path(os.path.abspath(file)).parent
    for depth, above in enumerate(folder.parents, start=2):
        if depth > level and not (above / "__init__.py").is_file():
            break
        top = above
    return top, ".".join(folder.relative_to(top.parent).parts) if level else ""


def modules_of(
    name: str, file: str | Path, source: bytes, top: Path | None = None, as_they_run: bool = False
) -> tuple[Module, ...]:
    """Return the user's own modules that module `name` imports, directly or indirectly, sorted by name.

    Run none of them. With `top`, from `package_of`, also search the file's project, which may import the file again.
    They have the bytes of their files, or `as_they_run` those of the modules that are imported already.
    """
    start = Path(file).absolute()
    folders = [start.parent]
    if top:  # other folders, such as /tmp above the project or a run as the working directory, may be a stranger's
        folders += [top.parent] * (top / "__init__.py").is_file()
        folders += [Path.cwd()] * Path(os.path.abspath(file)).is_relative_to(Path.cwd())

    def home(wanted: str) -> list[str]:
        first, second, *_ = f"{wanted}.".split(".")
        if top and first == top.name and second and PathFinder.find_spec(second, [str(top)]):
            return [str(top.parent)]  # unet.blocks is in the folder unet, even if that has a unet.py
        return [*map(str, folders)]

    found: dict[str, Module] = {}
    waiting, possible = [(name, start, source)], list[tuple[str, Path, bytes]]()
    while waiting or possible:
        named = bool(waiting)  # certain imports come first, with their own imports
        importing, path, text = (waiting or possible).pop()
        package = importing if path.name == "__init__.py" else importing.rpartition(".")[0]
        wanted = (module for one in _imported(text, package) for module in _along(one, home(one), path.parent))
        for module in (*wanted, *_opened(text, path.parent, start.parent)):
            if as_they_run:
                running = source_of_module(module.name, module.file)
                module = replace(module_of(module.name, module.file, running), named=module.named)
            surely = named and module.named
            known = module.name in found and (found[module.name].named or not surely)
            if not known and ((top and surely) or (module.name != name and Path(module.file) != start)):
                found[module.name] = replace(module, named=surely)
                if module.file.endswith(".py"):
                    more = waiting if surely else possible
                    more.append((module.name, Path(module.file), module.source or _bytes(module.file)))
    return tuple(found[one] for one in sorted(found))


@contextmanager
def importable(modules: Iterable[Module]) -> Iterator[None]:
    """Let imports run these bytes from now on. Reload modules that have other bytes, or that import such a module.

    If the block raises an error, everything is restored.
    """
    if _FINDER not in sys.meta_path:
        sys.meta_path.insert(0, _FINDER)
    given = {module.name: _served(module) for module in modules if module.source is not None}
    read, edited = dict(_READ), {name for name in given if _loaded_otherwise(given[name])}
    _READ.update(given)
    while more := {name for name, module in _READ.items() if name not in edited and _imports_any(module, edited)}:
        edited |= more
    before = {name: sys.modules[name] for name in edited if name in sys.modules}
    for name in before:
        _replace(name, None)
    try:
        yield
    except BaseException:
        _READ.clear()
        _READ.update(read)
        for name, module in before.items():
            _replace(name, module)
        raise


@contextmanager
def temporary_imports() -> Iterator[None]:
    """End the effect of `importable` with the block. Its modules stay imported, until the next such block."""
    for name, module in [*sys.modules.items()]:
        is_ours = type(module) is ModuleType and isinstance(_loader_of(module), Loader)
        if is_ours and name not in _READ and name.partition(".")[0] not in ROOMS:
            del sys.modules[name]  # another project may have a file of that name
    read = dict(_READ)
    try:
        yield
    finally:
        _READ.clear()
        _READ.update(read)


def _served(module: Module) -> Module:
    """Return the module that an import of its name runs. If two files compete and none is in use, Python decides."""
    there = _READ.get(module.name, module)
    if module.in_use or there.file == module.file:
        return module
    return there if there.in_use else replace(there, file="", source=None)


def _imports_any(module: Module, names: set[str]) -> bool:
    package = module.name if module.file.endswith("__init__.py") else module.name.rpartition(".")[0]
    wanted = _imported(module.source or b"", package)
    return any(f"{one}.".startswith(f"{name}.") or _could_be(one, name) for one in wanted for name in names)


def _could_be(pattern: str, name: str) -> bool:
    return pattern.endswith("*") and name.startswith(pattern[:-1])


def _loaded_otherwise(module: Module) -> bool:
    """True if the module was loaded from other bytes.

    For another loader's module, compare with the first bytes read.
    """
    loaded = sys.modules.get(module.name)
    if isinstance(loader := _loader_of(loaded), Loader):
        return (loader.path, loader.kept_source) != (module.file, module.source)
    return loaded is not None and _READ.get(module.name, module) != module


def _loader_of(loaded: ModuleType | None) -> Any:
    return getattr(getattr(loaded, "__spec__", None), "loader", None)


def _replace(name: str, module: ModuleType | None) -> None:
    """Set or remove a module in `sys.modules` and in its package."""
    room, _, last = name.rpartition(".")
    if module is None:
        if getattr(sys.modules.get(room), last, None) is sys.modules.pop(name):
            delattr(sys.modules[room], last)
        return
    sys.modules[name] = module
    if room in sys.modules:
        setattr(sys.modules[room], last, module)


def _along(wanted: str, home: Sequence[str], beside: Path) -> Iterator[Module]:
    """Yield the user's modules that importing `wanted` runs: its packages and itself.

    A last part `*` means all modules of the package, or in the folder `beside`.
    """
    name, within = "", None
    for part in wanted.split("."):
        if part == "*":
            for inside in iter_modules([str(beside)] if within is None else within):
                more = ".*" if inside.ispkg and within is not None else ""
                possible = _along(f"{name}.{inside.name}{more}".lstrip("."), home, beside)
                yield from (replace(module, named=False) for module in possible)
            return
        name = f"{name}.{part}".lstrip(".")
        spec = _found(name, within, home)
        if spec is None or not _is_users(spec):
            return
        if spec.has_location and spec.origin:
            ran = spec.loader.kept_source if isinstance(spec.loader, Loader) and name.startswith(ROOMS) else None
            yield _read(name, spec.origin, ran)
        within = spec.submodule_search_locations
        if within is None:
            return


def _found(name: str, within: Sequence[str] | None, home: Sequence[str]) -> ModuleSpec | None:
    """Find a module as Python does, else in the folders `home`; a loaded module is where it was found before."""
    loaded = sys.modules.get(name)
    if loaded is not None and not (name in _READ and isinstance(_loader_of(loaded), Loader)):
        return getattr(loaded, "__spec__", None) or _folder(name)
    finders = (getattr(finder, "find_spec", None) for finder in sys.meta_path if finder is not _FINDER)
    try:
        found = next((spec for find in finders if find and (spec := find(name, within))), None)
    except KeyError:  # Python finds a folder without __init__.py only once its parent is imported
        found = _folder(name)
        found.submodule_search_locations = [str(Path(parent, name.rpartition(".")[2])) for parent in within or ()]
    if found is None and within is None:
        found = PathFinder.find_spec(name, home)
    if found is None and name in _READ and Path(_READ[name].file).is_file():  # it was on a path that has been removed
        found = spec_from_file_location(name, _READ[name].file)
    return found


def _folder(name: str) -> ModuleSpec:
    """Return a package of which only the modules inside are known."""
    return ModuleSpec(name, None, is_package=True)


def _is_users(spec: ModuleSpec) -> bool:
    """True if the module belongs neither to dsgd nor to Python nor to an installed package."""
    if spec.name.partition(".")[0] in KNOWN or (spec.origin and not spec.has_location):
        return False
    paths = [Path(path) for path in ([spec.origin] if spec.origin else spec.submodule_search_locations or ())]
    return not paths or not all(is_installed_file(path) for path in paths)


def _read(name: str, file: str, source: bytes | None = None) -> Module:
    """Return a module with the current bytes of its file, or with those that dsgd ran, given as `source`."""
    if source is not None:
        return replace(module_of(name, file, source), source=None)
    return module_of(name, file, _bytes(file))


def module_of(name: str, file: str, content: bytes) -> Module:
    """Return the module of a file with this content."""
    source = content if file.endswith(".py") else None
    return Module(name, file, hashlib.sha256(content).hexdigest(), source, code_sha256=code_digest(content))


def _bytes(file: str) -> bytes:
    """Return a file's bytes; empty if it cannot be read, which the import will report."""
    try:
        return Path(file).read_bytes()
    except OSError:
        return b""


def _opened(source: bytes, folder: Path, home: Path) -> Iterator[Module]:
    """Yield Python files that a source names as strings, for `runpy` or a loader.

    Look in its `folder` and in the working folder.
    """
    for text in _texts(source):
        path = next((path for path in (folder / text, Path(text).absolute()) if path.is_file()), None)
        if path is not None and not is_installed_file(path):
            yield replace(_read(_relative(path, home), str(path)), source=None, named=False)


def _relative(path: Path, home: Path) -> str:
    try:
        return os.path.relpath(path, home)
    except ValueError:  # on Windows no relative path leads to another drive
        return str(path)


@cache
def _texts(source: bytes) -> tuple[str, ...]:
    """Return the strings in a source that could name a Python file."""
    strings = (node.value for node in _nodes(source) if isinstance(node, ast.Constant) and isinstance(node.value, str))
    return tuple({text for text in strings if text.endswith(".py") and len(text) < 200 and text.isprintable()})


@cache
def _imported(source: bytes, package: str) -> tuple[str, ...]:
    """Return the full names that a source imports, modules or their contents; `*` is a last part that is computed."""
    found = dict[str, None]()
    for node in _nodes(source):
        if isinstance(node, ast.Import):
            found |= dict.fromkeys(one.name for one in node.names)
        elif isinstance(node, ast.ImportFrom):
            start = _absolute("." * node.level + (node.module or ""), package)
            found |= dict.fromkeys(f"{start}.{one.name}".lstrip(".") for one in node.names)
        elif isinstance(node, ast.Call) and node.args and _last_name(node.func) in LOADERS:
            found[_absolute(_named(node.args[0], package), package)] = None
    return tuple(found)


def _nodes(source: bytes) -> Iterator[ast.AST]:
    """Yield all syntax nodes of a source; none for invalid syntax, which running it will report."""
    try:
        return ast.walk(ast.parse(source))
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return iter(())


def _absolute(name: str, package: str) -> str:
    """Return the full name of a relative import in a module of `package`."""
    level = len(name) - len(name.lstrip("."))
    rooms = package.split(".")
    return ".".join([*rooms[: len(rooms) - level + 1], name.lstrip(".")]).strip(".") if level else name


def _named(node: ast.expr, package: str) -> str:
    """Return the module that an expression names, as far as the source shows it."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return node.value
    while not isinstance(node, ast.Constant):
        match node:
            case ast.JoinedStr(values=[first, *_]) | ast.BinOp(left=first):
                node = first
            case ast.Call(func=ast.Attribute(value=first, attr="format")):
                node = first
            case _:
                break
    text = re.split("[%{]", node.value)[0] if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""
    top = package.partition(".")[0]
    return f"{text.rpartition('.')[0]}.*" if "." in text else f"{top}.*" if top and top not in ROOMS else "*"


def _last_name(node: ast.expr) -> str:
    return node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
