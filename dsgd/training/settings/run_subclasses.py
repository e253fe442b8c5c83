"""Let a subclass of `Run` keep a field or attribute whose name a later release has given to a setting.

A program for dsgd 0.2 may have its own `attack` or `seconds`. Its run then has no such setting of dsgd's.
"""

from __future__ import annotations

from dataclasses import is_dataclass
from dis import get_instructions
from inspect import get_annotations, isfunction
from typing import Any, ClassVar

from dsgd.declarations import declared
from dsgd.gossip.attacks.attack import AttackTraits
from dsgd.training.settings.choices import settings_with, spec_of
from dsgd.training.settings.parts import default_of, type_hints
from dsgd.training.settings.registry import KINDS


def _is_setting(spec: type[Any], name: str, value: object) -> bool:
    """True if a subclass has only changed the setting's default. A number does not tell, and is the subclass's."""
    if name == "evaluation":  # a subclass's own may well be "light" or "full"
        return False
    if name == "attack":
        traits = declared(AttackTraits, value)
        return hasattr(value, "attackers") and bool(traits.forge or traits.relabel)
    if name in KINDS:
        return all(hasattr(value, member) for member in KINDS[name].members)
    if isinstance(value, str):
        return value in settings_with(spec, "choices").get(name, ())
    return is_dataclass(value) and isinstance(value, type_hints(spec)[name])


def redefined(run: object) -> frozenset[str]:
    """Return the later settings whose names the run's class defines anew."""
    bases = type(run).__mro__[:-1]  # all but `object`
    subclasses = (base for base in bases if not base.__module__.startswith("dsgd."))
    names = {name for base in subclasses for name in (*vars(base), *get_annotations(base))}
    return frozenset(names & settings_with(type(run), "yields_name").keys())


def is_namesake(run: object, name: str) -> bool:
    """True if this attribute of the run is its subclass's own affair."""
    if not is_dataclass(run) or type(run).__module__.startswith("dsgd.") or name not in redefined(run):
        return False
    return not _is_setting(spec_of(type(run)), name, getattr(run, name))


def later_setting(run: object, name: str) -> Any:
    """Return a setting in dsgd's sense: its default, if the run's subclass uses the name for something else."""
    if is_namesake(run, name):
        return default_of(spec_of(type(run)).__dataclass_fields__[name])
    return getattr(run, name)


def keep_attributes(kind: type[Any]) -> None:
    """Drop the fields that would hide a new subclass's plain attributes and properties of the same names."""
    _declare_assigned(kind)
    own = settings_with(kind, "yields_name").keys() & vars(kind).keys()
    # The decorator `dataclass`, if it follows, collects the fields again by these annotations.
    kind.__annotations__ = kind.__annotations__ | dict.fromkeys(own - kind.__annotations__.keys(), ClassVar[Any])
    kind.__dataclass_fields__ = {name: one for name, one in kind.__dataclass_fields__.items() if name not in own}


def _declare_assigned(kind: Any) -> None:
    """Make the settings since dsgd 0.6 attributes of a subclass that assigns them to itself, as dsgd 0.5 allowed."""
    if "__dataclass_params__" in vars(kind):  # `slots=True` creates a class again, with a generated constructor
        return
    assigned, forced = _assignments(kind)
    own = (assigned | forced) & {"rounds", "local_epochs", "evaluation", "tokens"}
    for name in own - {*vars(kind), *get_annotations(kind)}:
        setattr(kind, name, None)
    inherited = kind.__setattr__

    def assign(run: object, name: str, value: object) -> None:
        (object.__setattr__ if name in own else inherited)(run, name, value)

    if own & assigned:  # `Run` refuses to assign its fields
        kind.__setattr__ = assign


def _assignments(kind: type[Any]) -> tuple[set[str], set[str]]:
    """Return the names in `self.NAME = ...` of a class's constructors, and those in `__setattr__(self, NAME, ...)`."""
    assigned, forced = set[str](), set[str]()
    for method in map(vars(kind).get, ("__init__", "__post_init__")):
        if not isfunction(method):
            continue
        steps = [*get_instructions(method)]
        for call, owner, step in zip(steps, steps[1:], steps[2:], strict=False):
            if owner.argrepr.rpartition(" ")[2] != "self":  # one instruction may load two names
                continue
            if step.opname == "STORE_ATTR":
                assigned.add(step.argval)
            elif step.opname == "LOAD_CONST" and call.argval == "__setattr__":
                forced.add(step.argval)
    return assigned, forced
