"""Declare which values a setting of a run takes and when it may change, and derive the lists of settings."""

from collections.abc import Callable, Mapping
from dataclasses import field, fields, is_dataclass
from functools import lru_cache
from inspect import Parameter, signature
from typing import Any, Literal, TypedDict, Unpack

from dsgd.settings.run_arguments import Settings

FULL = "full"


class Setting(TypedDict, total=False):
    """The metadata of a field of `RunSpec`. Run `make reference` after a change."""

    read: Callable[[Any, str], Any]  # reads a configuration's value at a path, if type and choices do not suffice
    convert: Callable[[Any], Any]  # converts a Python object that stands for the value
    accepts: str  # the argument's type (of an item, for a tuple) if it is not the field's; components' names are added
    least: float
    choices: tuple[str, ...]
    boolean: bool
    # A resume may change the length, and the execution of a single run. Length and evaluation only extend a run.
    # Reports name the components that act on messages.
    role: Literal["length", "execution", "evaluation", "messages"]
    mixing: Literal[True]  # it decides the mixing matrices, or that there are none


def setting(default: Any, **metadata: Unpack[Setting]) -> Any:
    """Return a field of `RunSpec`. A callable default is a factory."""
    if callable(default):
        return field(default_factory=default, metadata=metadata)
    return field(default=default, metadata=metadata)


def completes_settings[Function: Callable[..., Any]](function: Function) -> Function:
    """List the settings in the signature of a function that ends in `**settings`, so that notebooks complete them."""
    declared = signature(function)
    *options, other_keywords = declared.parameters.values()
    names = [name for name in Settings.__annotations__ if name not in declared.parameters]
    settings = [Parameter(name, Parameter.KEYWORD_ONLY, default=...) for name in names]
    vars(function)["__signature__"] = declared.replace(parameters=[*options, *settings, other_keywords])
    return function


def spec_of(kind: type) -> type[Any]:
    """Return `RunSpec`, which lies above this module, from `Run`, which redefines some of its fields."""
    specs = (base for base in reversed(kind.__mro__) if base.__module__.startswith("dsgd.") and is_dataclass(base))
    return next(specs, kind)  # a dataclass that only stands for a run has no metadata


def _settings_with(kind: type, key: str) -> Mapping[str, Any]:
    """Return one key of the metadata by setting, for a run's class."""
    return {f.name: f.metadata[key] for f in fields(spec_of(kind)) if key in f.metadata}


settings_with: Callable[[type, str], Mapping[str, Any]] = lru_cache(maxsize=256)(_settings_with)
