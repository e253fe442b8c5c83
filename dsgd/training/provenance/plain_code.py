"""Register a class or function of a plain PyTorch file as a model or a task, for `--model` and `--data`."""

from __future__ import annotations

import inspect
import random
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, redirect_stdout
from dataclasses import MISSING, field, fields, make_dataclass
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np

from dsgd.data.adapters.returned import data_set_of
from dsgd.data.examples import DataSet
from dsgd.ensemble.kernels.draws import own_draws
from dsgd.ensemble.process_state import PROCESS_STATE
from dsgd.errors import ConfigError, InputError, describe_error, with_place
from dsgd.introspection.signatures import signature
from dsgd.models.model import ModelTraits
from dsgd.models.own import BESIDE, model_class
from dsgd.training.settings.parts import plain
from dsgd.training.settings.registry import KINDS, PARTS

CLASSES, SHAPES = ("num_classes", "n_classes", "classes"), ("shape", "input_shape")  # arguments that the data fill in
ANY = bool | int | float | str | tuple[int, ...] | tuple[float, ...] | tuple[str, ...] | None
HINTS: dict[type, Any] = {bool: bool, int: int | float, float: float}  # by the default's type; dropout=0 may become 0.5


def run_and_register(
    file: str, parts: Iterable[tuple[str, str, str]], module: ModuleType, execute: Callable[[ModuleType], None]
) -> None:
    """Run the file with seeded generators, so that every command gets the same random data, and register its parts.

    Each part is its option (model or data), its name in the file, and the name to register.
    """
    import torch

    with own_draws(torch.device("cpu")) as seed, _as_script():
        seed(0)
        execute(module)
        generators = torch.get_rng_state(), random.getstate(), np.random.get_state()  # noqa: NPY002  # the global one
    vars(module).update(__dsgd_generators__=generators, __dsgd_data__={})
    for option, name, label in parts:
        function = vars(module).get(name)
        if not callable(function) or isinstance(function, torch.nn.Module):
            defined = inspect.getmembers(module, lambda one: inspect.isclass(one) or inspect.isfunction(one))
            names = ", ".join(key for key, one in defined if one.__module__ == module.__name__) or "it has none"
            got = "which is not defined" if function is None else f"an instance of {type(function).__name__}"
            raise ConfigError(f"--{option}: got {name}, {got}; expected a class or function of {file}: {names}")
        kind, part = ("model", _model(function, label)) if option == "model" else ("task", _task(function, label))
        # Pickle and the fingerprint find the class in the plug-in. The colon keeps it apart from all other names.
        part.__module__, part.__qualname__ = module.__name__, f"{option}:{name}"
        vars(module)[part.__qualname__] = KINDS[kind].table[label] = part
        PARTS[part] = label


def _model(function: Callable[..., Any], label: str) -> type:
    knobs = _fields(function, label, (*BESIDE, "module", *(trait.name for trait in fields(ModelTraits))))
    filled = [name for name, _, knob in knobs if name in (*CLASSES, *SHAPES) and knob.default is MISSING]
    knobs = [(knob[0], ANY, field(default=None)) if knob[0] in filled else knob for knob in knobs]

    def build(shape: tuple[int, ...], classes: int, /, **values: Any) -> Any:
        of_data = {name: classes if name in CLASSES else shape for name in filled if values[name] is None}
        with _calling(label):
            return function(**_arguments(function, values) | of_data)

    return model_class(build, label, knobs)


def _task(function: Callable[..., Any], label: str) -> type:
    def load(self: Any) -> DataSet:
        import torch

        home = sys.modules[self.__module__]
        if self not in home.__dsgd_data__:
            with own_draws(torch.device("cpu")), _calling(label):
                # As in a script, the function continues the random numbers of its file, which may have set a seed.
                setters: Any = torch.set_rng_state, random.setstate, np.random.set_state  # as above
                for restore, state in zip(setters, home.__dsgd_generators__, strict=True):
                    restore(state)
                home.__dsgd_data__[self] = data_set_of(function(**_arguments(function, vars(self))))
        return home.__dsgd_data__[self]

    # The examples travel with the run, since other nodes may lack the files that the function reads.
    methods = {"load": load, "__reduce__": lambda self: (_received, (type(self), vars(self), self.load()))}
    knobs = _fields(function, label, ("load", "partition", "files", "alike"))
    return make_dataclass(label, knobs, frozen=True, namespace=methods)


@contextmanager
def _as_script() -> Iterator[None]:
    """Hide dsgd's arguments from the user's argparse, and keep prints off stdout, which may have to be JSON."""
    with PROCESS_STATE, redirect_stdout(sys.stderr):
        arguments, sys.argv = sys.argv, sys.argv[:1]
        try:
            yield
        finally:
            sys.argv = arguments


@contextmanager
def _calling(label: str) -> Iterator[None]:
    """Run the user's function as in a script, and name the part and the user's line in errors."""
    try:
        with _as_script():
            yield
    except (Exception, SystemExit) as error:
        said = with_place(str(error), error) if isinstance(error, InputError) else describe_error(error)
        raise InputError(f"{label}: {said}") from error


def _received(kind: type, values: Mapping[str, Any], data: DataSet) -> Any:
    sys.modules[kind.__module__].__dsgd_data__[source := kind(**values)] = data
    return source


def _fields(function: Callable[..., Any], label: str, reserved: Collection[str]) -> list[Any]:
    """Return a dataclass field for each argument that a configuration can set."""
    knobs = []
    for one in signature(function).parameters.values():
        if one.name in ("name", *reserved):
            if one.default is one.empty:
                raise ConfigError(f"{label}: got the argument {one.name}, a name that dsgd uses; expected another")
        elif one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            default = _default(one)
            knobs.append((one.name, HINTS.get(type(default), ANY), field(default=default, kw_only=True)))
    return knobs


def _default(argument: inspect.Parameter) -> Any:
    """Return an argument's default as a configuration has it. None stands for an object, such as nn.ReLU."""
    try:
        return MISSING if argument.default is argument.empty else plain(ANY, argument.default, "")
    except ConfigError:
        return None


def _arguments(function: Callable[..., Any], values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values that differ from the function's defaults, as lists and paths where it expects these."""
    arguments = {}
    for one in signature(function).parameters.values():
        if one.name in values and (value := values[one.name]) != _default(one):
            if isinstance(value, tuple) and not isinstance(one.default, tuple):
                value = [*value]
            is_path = isinstance(one.default, Path) or one.annotation in (Path, "Path")
            arguments[one.name] = Path(value) if is_path else value
    return arguments
