"""Turn a component back into the mapping of its name and parameters, and change some of these."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import Field, fields, is_dataclass, replace
from functools import partial
from typing import Any

from dsgd.data.builtin.text import DOMAIN_WINDOWS, Text
from dsgd.data.download import Downloadable, may_download
from dsgd.errors import KnobError
from dsgd.models.own import Own as OwnModel
from dsgd.optim.lr_scaling import LrScaling
from dsgd.optim.torch_optim import OwnOptimizer, TorchOptimizer
from dsgd.optim.torch_scheduler import OwnScheduler, TorchScheduler
from dsgd.settings.dotted_keys import with_value
from dsgd.settings.early_stopping import EarlyStopping
from dsgd.settings.parts import PLAIN, default_of, part
from dsgd.settings.problems import refuse_key
from dsgd.settings.registry import PARTS, name_of
from dsgd.settings.user_arguments import BoundLoss, BoundModel
from topologies.arguments import about
from topologies.networks import Custom


def without(mapping: Mapping[str, Any], *keys: str) -> dict[str, Any]:
    return {key: value for key, value in mapping.items() if key not in keys}


def as_mapping(given: Any, bare: str = "name") -> dict[str, Any]:
    """Return a component's mapping. A name or an object that is given alone becomes the value of `bare`."""
    return dict(given) if isinstance(given, Mapping) else {bare: given}


def is_default(value: Any, parameter: Field[Any]) -> bool:
    """Return True if a value is the default. The type counts, as it does in a run's digest."""
    default = default_of(parameter)
    return type(value) is type(default) and (value == default) is True


def parameters_of(part: Any) -> dict[str, Any]:
    """Return the parameters of a dataclass that differ from their defaults."""
    values = {f: getattr(part, f.name) for f in fields(part) if f.init}
    return {f.name: value for f, value in values.items() if not is_default(value, f)}


def mapping_of(part: Any) -> dict[str, Any]:
    """Return a component's name and parameters. One that no mapping can create stands in the place of the name."""
    if type(part) in PARTS:
        return {"name": PARTS[type(part)]} | parameters_of(part)
    if isinstance(part, EarlyStopping | LrScaling):
        return parameters_of(part)
    if isinstance(part, BoundLoss):
        return {"name": part.function} | part.arguments
    if isinstance(part, BoundModel):
        return {"name": part.factory} | part.arguments
    if isinstance(part, OwnModel):
        return {"name": part.factory or part.module}
    if isinstance(part, OwnOptimizer):
        return {"name": part.create}
    if isinstance(part, OwnScheduler):
        return {"name": part.as_given}
    return {} if part is None else as_mapping(part)


def change_part(old: Any, given: Any, path: str) -> Any:
    """Return what `Run` takes for `given`, with the other parameters of `old` unless it names another component."""
    if not isinstance(given, Mapping):
        is_name = isinstance(given, str) or (isinstance(old, BoundModel | BoundLoss) and callable(given))
        if not (is_name and is_dataclass(old) and _is_named(old, given)):
            return given
    changes = as_mapping(given)
    if is_dataclass(type(changes.get("name"))):
        old = changes.pop("name")
    elif "name" in changes and not _is_named(old, changes["name"]):
        old = None
    elif not isinstance(old, LrScaling):
        changes.pop("name", None)
    if old is not None and not changes:
        return old
    if isinstance(old, tuple):
        raise KnobError(f"{path}.{min(changes)}", f"got it for a list; expected {path} as a whole")

    displaced = _displaced(old, changes)
    mapping = without(mapping_of(old), *displaced)
    if isinstance(old, Downloadable) and type(old) in PARTS and may_download(old):
        mapping["download"] = True
    if callable(function := changes.get("name", mapping.get("name"))) and not is_dataclass(type(function)):
        return _change_object(function, without(_merge(mapping, changes), "name"), path)
    for key, value in changes.items():
        inner = None if key in displaced else mapping.get(key, getattr(old, key, None))
        mapping[key] = value if empties(inner, value) else change_part(inner, value, f"{path}.{key}")
    is_users = not isinstance(mapping.get("name"), PLAIN)
    return _change_object(mapping["name"], without(mapping, "name"), path) if is_users else mapping


def with_preset_components(preset: Any, changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return changes of a study's preset, in which its components keep the parameters that are not named."""
    nested = {key: value for key, value in changes.items() if "." not in key}
    for path in sorted(changes.keys() - nested.keys()):
        nested = with_value(nested, path.split("."), changes[path])
    components = {field.name: getattr(preset, field.name) for field in fields(preset)}
    for key, value in nested.items():
        component = components.get(key)
        if isinstance(component, PLAIN) or not isinstance(value, str | Mapping):
            continue
        name = name_of(component)
        if as_mapping(value).get("name", name) == name:
            nested[key] = part({name: type(component)}, None, change_part(component, value, key), key)
    return nested


def empties(old: Any, new: Any) -> bool:
    """Return True for `{}` in place of a parameter's mapping that is no component, such as `options`."""
    return isinstance(old, Mapping) and "name" not in old and isinstance(new, Mapping) and not new


def has_other_kind(changes: Mapping[str, Any], kind: Any) -> bool:
    """Return True if changes name another class of torch than `kind`. Letter case does not count."""
    return str(changes.get("kind", kind)).lower() != str(kind).lower()


def _displaced(old: Any, changes: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the parameters of a component that do not outlast the changes of others."""
    if isinstance(old, TorchOptimizer | TorchScheduler) and has_other_kind(changes, old.kind):
        return ("options",)
    times = ("step_time", "gradient_time")
    if isinstance(old, Custom) and any(changes.get(name) is not None for name in times):
        return times
    if isinstance(old, Text) and old.file is None and old.train_size == DOMAIN_WINDOWS and changes.get("file"):
        return ("train_size",)
    return ()


def _merge(old: Any, new: Any) -> Any:
    """Merge the arguments of a user's function, in which a mapping is no component."""
    if not (isinstance(old, Mapping) and isinstance(new, Mapping) and new):
        return new
    return {**old, **{key: _merge(old.get(key), value) for key, value in new.items()}}


def _is_named(part: Any, name: Any) -> bool:
    if isinstance(part, LrScaling):  # all its rules have the same parameters
        return isinstance(name, str)
    own = mapping_of(part).get("name")
    if isinstance(name, PLAIN):
        return isinstance(own, str) and name == own
    return name is own or (isinstance(own, partial) and name is own.func and isinstance(part, BoundModel | BoundLoss))


def _change_object(part: Any, changes: dict[str, Any], path: str) -> Any:
    """Set parameters of a user's class, function or unregistered component."""
    if not changes:
        return part
    if is_dataclass(type(part)) and not hasattr(part, "sha256"):
        names = [f.name for f in fields(part) if f.init]
        for key, value in changes.items():
            if key not in names:
                refuse_key(f"{path}.{key}", names, name_of(part), of_run=False)
            if is_dataclass(getattr(part, key)) and isinstance(value, str | Mapping):
                raise KnobError(f"{path}.{key}", f"got settings inside the custom {name_of(part)}; expected an object")
        with about(path):
            return replace(part, **changes)
    if callable(part) and not is_dataclass(type(part)):
        if path in ("model", "loss"):
            return {"name": part} | changes
        if path.partition(".")[0] in ("optimizer", "learning_rate"):
            if isinstance(part, partial):  # a nested one would have another digest
                return partial(part.func, *part.args, **part.keywords | changes)
            return partial(part, **changes)
    wanted = f"the class or function that creates it too, as {path}="
    raise KnobError(f"{path}.{min(changes)}", f"got it for an object that is already built; expected {wanted}")
