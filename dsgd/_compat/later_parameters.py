"""Add parameters to a released algorithm without changing its stored runs, or subclasses that use the same names."""

from dataclasses import Field, fields
from inspect import get_annotations, isfunction
from typing import Any, ClassVar

LATER = {"dsgd.later": True}  # the metadata of such a parameter, which is keyword-only


def recorded_fields(part: Any) -> list[Field[Any]]:
    """Return the fields that enter configurations and digests. A later parameter does so only if it is set."""
    return [f for f in fields(part) if f.metadata != LATER or getattr(part, f.name) != f.default]


class LaterParameters:
    """Lets a subclass keep a field or attribute that has the name of a later parameter."""

    def __init_subclass__(cls: Any, **options: Any) -> None:
        super().__init_subclass__(**options)
        known, typed = getattr(cls, "__dataclass_fields__", {}), get_annotations(cls)
        # A frozen class sets an attribute by object.__setattr__(self, "name", value).
        code = (one.__code__ for one in vars(cls).values() if isfunction(one))
        names = [*vars(cls), *(name for one in code if "__setattr__" in one.co_names for name in one.co_consts)]
        own = {name for name, f in known.items() if f.metadata == LATER and name in names}
        if own and "__dataclass_fields__" not in vars(cls):  # `slots=True` creates a finished dataclass again
            # The decorator `dataclass`, if it follows, collects the fields again by these annotations.
            cls.__annotations__ = typed | dict.fromkeys(own - typed.keys(), ClassVar[Any])
            cls.__dataclass_fields__ = {name: f for name, f in known.items() if name not in own}

    def _later(self: Any, name: str) -> Any:
        """Return a later parameter; None if a subclass defines that name for a step of its own."""
        if not (found := [f for f in fields(self) if f.name == name]):
            if sum(name in vars(base) for base in type(self).__mro__) > 1 and not vars(self).get(name):
                vars(self).pop(name, None)  # the default of an inherited __init__ hides the subclass's attribute
            return None
        own = (vars(base).keys() for base in type(self).__mro__ if not base.__module__.startswith("dsgd."))
        namesake = found[0].metadata != LATER and any(names & {"init", "advance", "_step"} for names in own)
        return None if namesake else getattr(self, name)
