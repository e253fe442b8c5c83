"""Load plug-ins: the user's own Python files with models, metrics and other parts.

A plug-in runs only if the user names it on the command line or in code. A configuration only records which files it
needs. Processes on other machines receive the bytes of the files (`carried`) and of the user's modules that they
import. A cluster's nodes therefore need no copies, and the classes exist there before a run arrives.
"""

from __future__ import annotations

import hashlib
import sys
from bdb import BdbQuit
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from importlib.util import module_from_spec, spec_from_loader
from pathlib import Path
from traceback import extract_tb
from types import ModuleType
from typing import Any

from dsgd.errors import ConfigError, InputError
from dsgd.introspection.own_code import code_digest
from dsgd.introspection.user_frames import USER_FILES, describe_error
from dsgd.provenance.own_modules import Loader, Module, importable, modules_of, package_of
from dsgd.storage.files import check_plain

ROOM = "dsgd_plugins."  # the prefix of their module names
SETTINGS = {"model": "model", "data": "task", "loss": "loss"}  # the setting that each option chooses
EXAMPLES = {"model": "model.py:Net", "data": "data.py:load", "loss": "loss.py:FocalLoss"}
Parts = tuple[tuple[str, str], ...]

MOST_BYTES = 2**24
_CARRIED: dict[str, Plugin] = {}


@dataclass(frozen=True)
class Plugin:
    """A plug-in `file`, loaded as the module `name`, with the user's modules that it imports.

    Unpickling it runs the file. `parts` has ("model", "Net") for `--model FILE:Net`, and likewise for `--data`.
    """

    name: str
    file: str
    source: bytes
    imports: tuple[Module, ...] = ()
    parts: Parts = ()
    package: str = ""  # of its relative imports; a worker may lack the folders that decide it

    @classmethod
    def read(cls, name: str, file: str | Path, parts: Parts = ()) -> Plugin:
        """Read the file and its imports as they are now. Raise ValueError if that fails."""
        try:
            check_plain(Path(file))
            if (size := Path(file).stat().st_size) > MOST_BYTES:
                raise InputError(f"{file}: got {size:,} bytes; expected a Python file of at most {MOST_BYTES:,}")
            return cls(name, str(file), Path(file).read_bytes(), (), parts).with_imports()
        except FileNotFoundError:
            raise InputError(f"{file} cannot be read (No such file or directory); give a Python file") from None
        except OSError as error:
            raise InputError(f"{file} cannot be read ({error.strerror or error}); give a Python file") from None

    @property
    def sha256(self) -> str:
        return hashlib.sha256(self.source).hexdigest()

    @property
    def code_sha256(self) -> str:
        """Return one digest of the file and its imports, which ignores comments."""
        digests = [code_digest(self.source), *(module.code_sha256 for module in self.imports)]
        return hashlib.sha256(" ".join(digests).encode()).hexdigest()

    def record(self) -> dict[str, Any]:
        """Return the plug-in's entry in a configuration."""
        entry: dict[str, Any] = {"file": self.file, "sha256": self.sha256, **dict(self.parts)}
        if self.imports:
            entry["imports"] = {module.name: module.sha256 for module in self.imports}
        return entry | {"code_sha256": self.code_sha256}

    def with_imports(self) -> Plugin:
        """Return the plug-in with its current imports: after it has run, more modules may be found."""
        if not self.parts:
            return replace(self, imports=modules_of(self.name, self.file, self.source))
        # models/net.py may import its sibling as blocks, models.blocks or .blocks
        (top, package), stem = package_of(self.file, self.source), Path(self.file).stem
        name = package if stem == "__init__" else f"{package}.{stem}"
        return replace(self, package=package, imports=modules_of(name, self.file, self.source, top))

    def __reduce__(self) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        return _arrived, (self.name, self.file, self.source, self.imports, self.parts, self.package)


def load(file: str | Path, parts: Parts = ()) -> ModuleType:
    """Run a plug-in, once for each content, so that configurations can use the parts that it registers.

    Raises:
        ValueError: The file cannot be run.
    """
    path = Path(file)
    if path.suffix != ".py":
        raise InputError(f"{file}: expected a plug-in, a Python file whose name ends in .py")
    plugin = Plugin.read(f"{ROOM}{path.stem}", file, parts)
    known = _CARRIED.get(plugin.name)
    if known and Path(known.file).resolve() != path.resolve():
        raise InputError(f"{file}: got the name of another plug-in, {known.file}; expected another")
    return sys.modules[plugin.name] if known == plugin else run(plugin)


def run(plugin: Plugin, carry: bool = True) -> ModuleType:
    """Run a plug-in and return its module. If it raises an error, restore all modules and raise ValueError."""
    _refuse_two_of_one_name(plugin)
    module = _run(plugin)
    if carry:
        _CARRIED[plugin.name] = plugin = plugin.with_imports()
        _note_files(plugin)
        with importable(plugin.imports):
            pass
    return module


def files_of(references: Mapping[str, str]) -> list[tuple[Path, Parts]]:
    """Return each file with its parts, for FILE.py:NAME by option. Raise ConfigError for any other text."""
    files: dict[Path, tuple[Path, Parts]] = {}
    for option, value in references.items():
        file, _, name = value.rpartition(":")
        if not (file.endswith(".py") and name.isidentifier()) or ".py:" in file:
            wanted = f"FILE.py:NAME of your code, such as {EXAMPLES[option]}"
            raise ConfigError(f"--{option}: got {value!r}; expected {wanted}; a built-in is {SETTINGS[option]}=NAME")
        path, parts = files.get(Path(file).resolve(), (Path(file), ()))  # a file with several parts runs once
        files[path.resolve()] = path, (*parts, (option, name))
    return [*files.values()]


def import_file(file: str | Path, parts: Parts = ()) -> tuple[Plugin, ModuleType]:
    """Run a file for a program, as an import does: later runs of this process neither record nor carry it."""
    plugin = Plugin.read(f"{ROOM}{Path(file).stem}", file, parts)
    if parts:  # many projects have a model.py
        plugin = replace(plugin, name=f"{plugin.name}_{plugin.sha256[:8]}")
    module = _run(plugin, registers=False)
    return plugin.with_imports(), module


def _run(plugin: Plugin, registers: bool = True) -> ModuleType:
    loader = Loader(str(Path(plugin.file).absolute()), plugin.source)
    _note_files(plugin)
    spec = spec_from_loader(plugin.name, loader)
    assert spec is not None
    room = plugin.name.rpartition(".")[0]
    sys.modules.setdefault(room, ModuleType(room))  # pickle imports it before the classes inside
    before = sys.modules.get(plugin.name)
    module = module_from_spec(spec)
    try:
        with importable(plugin.imports):
            sys.modules[plugin.name] = module  # before it runs, because dataclasses look up their module
            if plugin.parts:
                from dsgd.provenance.plain_code import register_part, run_seeded  # too slow for `dsgd --help`

                module.__package__, module.__spec__ = plugin.package, None
                run_seeded(module, loader.exec_module)
                for option, name in plugin.parts if registers else ():
                    register_part(module, plugin.file, option, name, part_name(plugin.file, name))
            else:
                loader.exec_module(module)
    except KeyboardInterrupt, BdbQuit:
        raise
    except BaseException as error:  # a file may raise something that is no Exception, as sys.exit() does
        del sys.modules[plugin.name]
        sys.modules |= {plugin.name: before} if before else {}
        if plugin.parts and isinstance(error, ConfigError):
            raise
        said = describe_error(error) if plugin.parts else _said(error, loader.path)
        raise InputError(f"{plugin.file} cannot be loaded: {said}") from error
    return module


def _refuse_two_of_one_name(plugin: Plugin) -> None:
    """Raise ValueError if a module that it imports has the name of another plug-in's module."""
    others = (module for other in _CARRIED.values() if other.name != plugin.name for module in other.imports)
    there = {module.name: module for module in others if module.in_use}
    for module in plugin.imports:
        if module.named and (other := there.get(module.name, module)).file != module.file:
            raise InputError(f"{module.file}: got the name of another module, {other.file}; expected another")


def loaded() -> tuple[Plugin, ...]:
    """Return the plug-ins of this process."""
    return tuple(plugin for plugin in _CARRIED.values() if plugin.name.startswith(ROOM))


def carried() -> tuple[Plugin, ...]:
    """Return all user files that another process needs before it receives a run: plug-ins and a study's own file."""
    return tuple(_CARRIED.values())


def recorded() -> dict[str, Any]:
    """Return what a full configuration records of the plug-ins: names and hashes of the files and of their imports.

    It is empty if there are no plug-ins.
    """
    plugins = [plugin.record() for plugin in loaded()]
    return {"plugins": plugins} if plugins else {}


def named() -> list[str]:
    """Return the command-line arguments that load the plug-ins of this process."""
    return [word for plugin in loaded() for word in options_for(plugin.file, plugin.parts)]


def options_for(file: str, parts: Iterable[tuple[str, str]]) -> list[str]:
    """Return the command-line arguments that load one file."""
    return [word for option, name in parts for word in (f"--{option}", f"{file}:{name}")] or ["--plugin", file]


def part_name(file: str, name: str) -> str:
    """Return the registered name of a file's class or function. It omits the folder, so that the file can move."""
    return f"{Path(file).name}:{name}"


def _note_files(plugin: Plugin) -> None:
    USER_FILES.update({module.file: _told(module, plugin) for module in plugin.imports})
    USER_FILES[str(Path(plugin.file).absolute())] = plugin.file


def _arrived(name: str, *fields: Any) -> Plugin:
    plugin = Plugin(name, *fields)
    if _CARRIED.get(name) != plugin:
        _run(plugin)
        _CARRIED[name] = plugin
    return plugin


def _told(module: Module, plugin: Plugin) -> str:
    """Return the path of a module as a user would write it, relative to the plug-in that imports it."""
    folder = Path(plugin.file).parent
    inside = Path(module.file).is_relative_to(folder.absolute())
    return str(folder / Path(module.file).relative_to(folder.absolute())) if inside else module.file


def _said(error: BaseException, path: str) -> str:
    """Describe the error in one line, with the last line of the user's file; for a syntax error Python names it."""
    lines = [frame.lineno for frame in extract_tb(error.__traceback__) if frame.filename == path]
    return f"{type(error).__name__}: {' '.join(str(error).split())}{f' (line {lines[-1]})' if lines else ''}"
