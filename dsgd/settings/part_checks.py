"""Check that the objects in a run's fields are the parts that belong there."""

from __future__ import annotations

from dataclasses import MISSING, fields
from typing import Any

from dsgd.errors import KnobError
from dsgd.learning_task.losses import OfTask
from dsgd.settings.registry import KINDS
from dsgd.settings.run_fields import LISTS
from dsgd.settings.twins import OwnSpread, Rotated

HAS: dict[str, tuple[str, ...]] = {  # the attributes that a run needs of its parts; a field is named for its kind
    **{name: kind.members for name, kind in KINDS.items()},
    **{name: KINDS[kind].members for name, kind in LISTS.items()},
    "task": ("data", "partition"),
    "topology": ("__call__", "n"),
}


def check_parts(run: Any) -> None:
    """Raise KnobError for a field of a run that is not the required part."""
    for f in fields(run):
        if f.name in LISTS:
            _check_list(f.name, getattr(run, f.name))
        elif f.name in HAS and not is_part(f.name, value := getattr(run, f.name)):
            example = "Consensus()" if f.name == "algorithm" else "Wan()"
            if f.default_factory is not MISSING:
                example = f"{type(f.default_factory()).__name__}()"
            raise KnobError(
                f.name,
                f"got {in_words(value)}; expected a name, or an object such as {example}{_lacking(f.name, value)}",
            )
    if not is_part("partition", partition := run.task.partition):
        wanted = f"a name, or an object such as Dirichlet(){_lacking('partition', partition)}"
        raise KnobError("task.partition", f"got {in_words(partition)}; expected {wanted}")


def _check_list(name: str, given: Any) -> None:
    """Raise KnobError if a list of parts, such as the metrics, holds anything else."""
    example = f"{next(iter(KINDS[LISTS[name]].table.values())).__name__}()"
    for one in given if isinstance(given, tuple) else [given]:
        if not is_part(name, one):
            raise KnobError(
                name, f"got {in_words(one)}; expected names, or objects such as {example}{_lacking(name, one)}"
            )


def is_part(name: str, value: Any) -> bool:
    """True if the object can be used for this field.

    The default loss and two twins have no methods, and are recognised by their type; an algorithm may be a name.
    """
    named = (name == "loss" and isinstance(value, OfTask)) or (name == "algorithm" and isinstance(value, str))
    named |= name == "network" and value is None
    named |= name == "twins" and isinstance(value, Rotated | OwnSpread)
    return named or not (isinstance(value, type) or _lacking(name, value))


def _lacking(name: str, value: Any) -> str:
    """Describe what the value lacks for this field, and where names are allowed; empty if nothing is missing."""
    lacking = [] if isinstance(value, type) else [one for one in HAS[name] if not hasattr(value, one)]
    return f", which has {' and '.join(lacking)}" if lacking else ""


def in_words(value: Any) -> str:
    """Describe a value that is not a part, briefly."""
    if isinstance(value, type):
        return f"the class {value.__name__}"
    return repr(value) if isinstance(value, str | int | float | None) else f"an object of type {type(value).__name__}"
