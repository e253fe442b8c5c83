"""Read what a part declares beside the methods of its protocol.

Users' parts inherit from nothing: they declare by plain attributes or methods. Each kind of part lists these, with
types and defaults, in one frozen dataclass beside its protocol.
"""

from dataclasses import fields
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


_ABSENT = object()

# In the metadata of a field that stored digests lack: the value at which the field stays out of a digest
FIRST_VALUE = "dsgd_first_value"


def declared[T: "DataclassInstance"](traits: type[T], part: object) -> T:
    """Return `traits` filled with those of the part's attributes that exist.

    Args:
        traits: A frozen dataclass whose fields all have defaults, as `GradientTraits`.
        part: Any object. Every field is read from it, so properties are evaluated.
    """
    found = {}
    for name in _names(traits):
        if (value := getattr(part, name, _ABSENT)) is not _ABSENT:
            found[name] = value
    return traits(**found)


@cache
def _names(traits: type) -> tuple[str, ...]:
    return tuple(field.name for field in fields(traits))
