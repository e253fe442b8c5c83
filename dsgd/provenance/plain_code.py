"""Register a class or function of a plain PyTorch file as a part, for `--model`, `--data` and `--loss`."""

from __future__ import annotations

import inspect
import random
import sys
from bdb import BdbQuit
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, redirect_stdout
from dataclasses import MISSING, field, fields, make_dataclass
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np

from dsgd.data.returned import data_set_of
from dsgd.data_arrays.examples import DataSet
from dsgd.ensemble.kernels.draws import own_draws
from dsgd.ensemble.process_state import PROCESS_STATE
from dsgd.errors import ConfigError, InputError
from dsgd.introspection.signatures import required_arguments, signature
from dsgd.introspection.user_frames import describe_error, with_place
from dsgd.models.model import ModelTraits
from dsgd.models.own import BESIDE, CLASSES, SHAPES, call_factory, model_class
from dsgd.settings.parts import UNKNOWN_KEYS, plain
from dsgd.settings.registry import KINDS, PARTS
from dsgd.settings.user_arguments import bind
from dsgd.settings.user_objects import creates_loss, loss_of

ANY = bool | int | float | str | tuple[int, ...] | tuple[float, ...] | tuple[str, ...] | None
HINTS: dict[type, Any] = {bool: bool, int: int | float, float: float}  # by the default's type; dropout=0 may become 0.5


def run_seeded(module: ModuleType, execute: Callable[[ModuleType], None]) -> None:
    """Run a file with seeded generators, so that every command gets the same random data."""
    import torch

    with own_draws(torch.device("cpu")) as seed, _as_script():
        seed(0)
        execute(module)
        generators = torch.get_rng_state(), random.getstate(), np.random.get_state()  # noqa: NPY002  # the global one
    vars(module).update(__dsgd_generators__=generators, __dsgd_data__={})


def object_in(module: ModuleType, file: str, option: str, name: str) -> Callable[..., Any]:
    """Return the class or function that an option (model, data or loss) names. A loss may be an instance."""
    import torch

    function: Callable[..., Any] | None = vars(module).get(name)
    if callable(function) and (option == "loss" or not isinstance(function, torch.nn.Module)):
        return function
    defined = inspect.getmembers(module, lambda one: inspect.isclass(one) or inspect.isfunction(one))
    names = ", ".join(key for key, one in defined if one.__module__ == module.__name__) or "it has none"
    got = "which is not defined" if function is None else f"an instance of {type(function).__name__}"
    raise ConfigError(f"--{option}: got {name}, {got}; expected a class or function of {file}: {names}")


def register_part(module: ModuleType, file: str, option: str, name: str, label: str) -> None:
    """Register a file's class or function as a part whose parameters are its arguments."""
    kind, create = {"model": ("model", _model), "data": ("task", _task), "loss": ("loss", _loss)}[option]
    function = object_in(module, file, option, name)
    part = create(function, label)
    for one in signature(function).parameters.values():
        if one.kind is one.VAR_KEYWORD:
            setattr(part, UNKNOWN_KEYS, f"dsgd passes nothing to **{one.name}, so name the argument in {name}")
    # Pickle and the fingerprint find the class in the plug-in. The colon keeps it apart from all other names.
    part.__module__, part.__qualname__ = module.__name__, f"{option}:{name}"
    vars(module)[part.__qualname__] = KINDS[kind].table[label] = part
    PARTS[part] = label


def _model(function: Callable[..., Any], label: str) -> type:
    knobs = _fields(function, label, (*BESIDE, "module", *(trait.name for trait in fields(ModelTraits))))
    filled = [name for name, _, knob in knobs if name in (*CLASSES, *SHAPES) and knob.default is MISSING]
    knobs = [(knob[0], ANY, field(default=None)) if knob[0] in filled else knob for knob in knobs]

    def build(shape: tuple[int, ...], classes: int, /, **values: Any) -> Any:
        with _calling(label):
            return call_factory(model_factory(function, values), shape, classes)

    return model_class(build, label, knobs)


def model_factory(function: Callable[..., Any], values: Mapping[str, Any]) -> Callable[..., Any]:
    """Bind a model's settings to its class or function, except for those that the data fill in."""
    of_data = {*CLASSES, *SHAPES} & {*required_arguments(function)}
    given = {name: value for name, value in values.items() if name not in of_data or value is not None}
    return _bound(function, given)


def _task(function: Callable[..., Any], label: str) -> type:
    knobs = _fields(function, label, ("load", "partition", "files", "alike"))
    if "reader" not in signature(function).parameters:
        knobs.append(("reader", dict[str, Any] | None, field(default=None, kw_only=True, hash=False)))

    def load(self: Any) -> DataSet:
        home = sys.modules[self.__module__]
        if self not in home.__dsgd_data__:
            home.__dsgd_data__[self] = load_data(function, label, vars(self), home)
        return home.__dsgd_data__[self]

    # The examples travel with the run, since other nodes may lack the files that the function reads.
    methods = {"load": load, "__reduce__": lambda self: (_received, (type(self), vars(self), self.load()))}
    return make_dataclass(label, knobs, frozen=True, namespace=methods)


def load_data(function: Callable[..., Any], label: str, values: Mapping[str, Any], home: ModuleType | None) -> DataSet:
    """Call a data function. As in a script, it continues the random numbers of its file, which may have set a seed."""
    import torch

    reader = None if "reader" in signature(function).parameters else values.get("reader")
    with own_draws(torch.device("cpu")) as seed, _calling(label):
        seed(0)
        if home:
            setters: Any = torch.set_rng_state, random.setstate, np.random.set_state  # as above
            for restore, state in zip(setters, home.__dsgd_generators__, strict=True):
                restore(state)
        return data_set_of(_bound(function, values)(), reader)


def _loss(function: Callable[..., Any], label: str) -> type:
    knobs = _fields(function, label, ())
    if not creates_loss(function):
        knobs = knobs[2:]  # those of outputs and labels

    @cache
    def create(self: Any) -> Any:
        with _calling(label):
            return create_loss(function, vars(self))

    methods = {"__dsgd_loss__": create, "__call__": lambda self, outputs, y: create(self)(outputs, y)}
    return make_dataclass(label, knobs, frozen=True, namespace=methods)


def create_loss(function: Callable[..., Any], values: Mapping[str, Any]) -> Any:
    """Return the loss of a class or function with these settings."""
    return loss_of(_bound(function, values))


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
    except BdbQuit:
        raise
    except (Exception, SystemExit) as error:
        said = with_place(str(error), error) if isinstance(error, InputError) else describe_error(error)
        raise InputError(f"{label}: {said}") from error


def _received(kind: type, values: Mapping[str, Any], data: DataSet) -> Any:
    source = kind(**{name: value for name, value in values.items() if name != "load"})
    if "load" in values:  # a stored pickle's own, whose data an equal task must not get
        vars(source)["load"] = values["load"]
    else:
        sys.modules[kind.__module__].__dsgd_data__[source] = data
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
            hint = HINTS.get(type(default), ANY | dict[str, Any])
            knobs.append((one.name, hint, field(default=default, kw_only=True, hash=False)))  # a dict has no hash
    return knobs


def _default(argument: inspect.Parameter) -> Any:
    """Return an argument's default as a configuration has it. None stands for an object, such as nn.ReLU."""
    try:
        return MISSING if argument.default is argument.empty else plain(ANY, argument.default, "")
    except ConfigError:
        return None


def _bound(function: Callable[..., Any], values: Mapping[str, Any]) -> Callable[..., Any]:
    """Bind the values that differ from the function's defaults, as lists and paths where it expects these."""
    arguments = {}
    for one in signature(function).parameters.values():
        if one.name in values and (value := values[one.name]) != _default(one):
            if isinstance(value, tuple) and not isinstance(one.default, tuple):
                value = [*value]
            is_path = isinstance(one.default, Path) or one.annotation in (Path, "Path")
            arguments[one.name] = Path(value) if is_path else value
    return bind(function, arguments)
