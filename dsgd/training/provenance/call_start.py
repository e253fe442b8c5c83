"""Settle which code a call runs: refuse modules that are older than their files, and take all digests at once."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from dsgd.errors import ConfigError
from dsgd.introspection.calls import CALL, new_call, once_per_call
from dsgd.introspection.digests import Reading, read
from dsgd.introspection.own_code import file_of
from dsgd.introspection.running_code import is_function_edited, is_module_edited, source_of_module
from dsgd.training.provenance.fingerprint import lazy_readings, own_modules
from dsgd.training.provenance.own_modules import ROOMS, Module, importable, module_of
from dsgd.training.provenance.own_parts import custom_code
from dsgd.training.run import Run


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


def settle_code(runs: Collection[Run], is_recorded: bool = True) -> None:
    """Read the user's code in these runs, before any of it is called.

    Raises:
        ConfigError: These are the first runs of the call, and a file has changed since it was imported.
    """
    readings: dict[int, Reading] = {}
    for run in runs:
        found = [*lazy_readings(run), *(part.read_now() for part in custom_code(run))]
        readings |= {id(reading): reading for reading in found}
        _names().update(module.name for module in own_modules((run, run.scheme)))
        if is_recorded:
            run.checks.numbers = None  # the trial of an earlier call has read other files
            for part in custom_code(run):
                part.read()
    functions = [function for reading in readings.values() for _, function in reading.functions]
    for name, used in (item for reading in readings.values() for item in reading.modules.items()):
        _names().add(name)
        taken = [getattr(sys.modules.get(name), "__dict__", {}).get(attribute) for attribute in used]
        functions += [function for _, function in read(taken, logs=False, entries=False).functions]
    _names().update(str(function.__globals__.get("__name__")) for function in functions)

    if (call := CALL.get()) and call.may_refuse:
        call.may_refuse = False
        for module in _running_modules():
            if is_module_edited(module.name):
                raise _edited(module.file, module.name)
        for function in functions:
            home = function.__globals__.get("__name__")
            if home != "__main__" and is_function_edited(function):
                raise _edited(function.__code__.co_filename, str(home))


def _edited(file: str, module: str) -> ConfigError:
    return ConfigError(
        f"{Path(file).name} changed since it was imported; reload it: restart Python, or call importlib.reload on "
        f"{module} and on the modules that import from it, and repeat your `from ... import` lines"
    )


class RunningCode:
    """Makes a worker that unpickles it import the modules that this call runs, whatever their files say by then."""

    def __reduce__(self) -> tuple[Callable[..., None], tuple[list[Module]]]:
        return _serve, ([module for module in _running_modules() if not module.name.startswith(ROOMS)],)


def _serve(modules: list[Module]) -> None:
    with importable(modules):
        pass
