"""Settle which code a call runs: refuse modules that are older than their files, and take all digests at once."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FunctionType

from dsgd.errors import ConfigError
from dsgd.introspection.calls import CALL, new_call, once_per_call
from dsgd.introspection.digests import Reading, read
from dsgd.introspection.own_code import file_of, is_installed
from dsgd.introspection.running_code import (
    KEPT,
    imported_names,
    is_function_edited,
    is_module_edited,
    origin_of_old_value,
    source_of_module,
)
from dsgd.provenance.fingerprint import lazy_readings, own_modules
from dsgd.provenance.own_modules import ROOMS, Loader, Module, importable, module_of
from dsgd.provenance.own_parts import custom_code
from dsgd.settings.spec import RunSpec


@contextmanager
def one_call(may_refuse: bool = True) -> Iterator[None]:
    """Make the block a call that trains. A command need not refuse, since it has only just read its files."""
    with new_call(may_refuse):
        try:
            yield
        finally:
            _running_modules()  # keeps the sources of those that a function has imported in its body


@once_per_call
def _names() -> set[str]:
    """Return the names of the user's modules that the runs of this call use."""
    return set()


def _running_modules() -> list[Module]:
    """List the user's modules that this call has imported, as they run, except the main script."""
    files = {name: file_of(name) for name in sorted(_names() - {"__main__"})}
    return [module_of(name, file, source_of_module(name, file)) for name, file in files.items() if file]


def settle_code(runs: Collection[RunSpec], is_recorded: bool = True) -> None:
    """Read the user's code in these runs, before any of it is called.

    Raises:
        ConfigError: These are the first runs of the call, and a file has changed since it was imported.
    """
    readings: dict[int, Reading] = {}
    for run in runs:
        found = [*lazy_readings(run), *(part.read_now() for part in custom_code(run))]
        readings |= {id(reading): reading for reading in found}
        if is_recorded:  # to follow all imports of a large project takes seconds
            _names().update(module.name for module in own_modules((run, run.scheme)))
            run.checks.numbers = None  # the trial of an earlier call has read other files
            for part in custom_code(run):
                part.read()
    functions = [function for reading in readings.values() for _, function in reading.functions]
    for name, used in (item for reading in readings.values() for item in reading.modules.items()):
        _names().add(name)
        taken = [getattr(sys.modules.get(name), "__dict__", {}).get(attribute) for attribute in used]
        functions += [function for _, function in read(taken, logs=False, entries=False).functions]
    _names().update(str(function.__globals__.get("__name__")) for function in functions)
    for name in filter(file_of, [*_names()]):  # the homes of imported constants
        _names().update(module for module, _, _ in imported_names(name) if not is_installed(module))

    if (call := CALL.get()) and call.may_refuse:
        call.may_refuse = False
        _refuse_old_code(functions)


def _refuse_old_code(functions: list[FunctionType]) -> None:
    modules = _running_modules()
    for module in modules:
        if is_module_edited(module.name):
            raise _edited(module.file, f"call importlib.reload on {module.name} and on the modules that import from it")
    for module in modules:
        if origin := origin_of_old_value(module.name):
            raise _edited(str(file_of(origin)), f"also call importlib.reload on {module.name}, which imports from it")
    for function in functions:
        home = function.__globals__.get("__name__")
        if home != "__main__" and is_function_edited(function):
            remedy = f"call importlib.reload on {home}, if you have not, and then on each module that imports from it"
            raise _edited(function.__code__.co_filename, f"the run has the old {function.__qualname__}, so {remedy}")


def _edited(file: str, remedy: str) -> ConfigError:
    return ConfigError(
        f"{Path(file).name} changed since it was imported; reload it: {remedy}. Then repeat your `from ... import` "
        "lines, and create the run again; or restart Python"
    )


class RunningCode:
    """Makes a worker that unpickles it import the modules that this call runs, whatever their files say by then."""

    def __reduce__(self) -> tuple[Callable[..., None], tuple[object, ...]]:
        modules = [module for module in _running_modules() if not module.name.startswith(ROOMS)]
        script = file_of("__main__") if "__main__" in _names() else None
        return _serve, (modules, script and module_of("__main__", script, source_of_module("__main__", script)))


def _serve(modules: list[Module], script: Module | None) -> None:
    """Replace what a new process has imported from edited files: it begins by running the script and its imports."""
    edited = [one for one in modules if one.name in sys.modules and not _is_running(one)]
    for module in modules if edited else ():
        sys.modules.pop(module.name, None)
    with importable(modules):
        pass
    if script and script.source and file_of("__main__") and (edited or not _is_running(script)):
        main = sys.modules["__main__"]
        vars(main).pop(KEPT, None)
        main.__loader__ = loader = Loader(script.file, script.source)
        loader.exec_module(main)  # under the name __mp_main__


def _is_running(module: Module) -> bool:
    return source_of_module(module.name, module.file) == module.source
