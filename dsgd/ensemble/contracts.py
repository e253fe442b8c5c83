"""Check the values that a component passes to a step, or returns from a method."""

from __future__ import annotations

from inspect import isfunction, ismethod, unwrap

from dsgd.ensemble.params import Params, Scaled
from dsgd.errors import InputError, KnobError
from dsgd.introspection.user_frames import USER_FILES


def materialize(p: Params) -> Params:
    """Return a vector whose matrix is in memory: the product of a `Scaled`, and any other vector itself."""
    if type(p) is Scaled:
        return p.like(p.matrix)
    if not isinstance(p, Params):
        wanted = "a vector, such as state.params.like(matrix) or dsgd.ensemble.as_rows(tensor)"
        raise InputError(f"vector: got {type(p).__name__}; expected {wanted}")
    return p


def is_vector_like(value: object, p: Params) -> bool:
    """True if a value is a vector with the shape of the parameters, or with one row for all replicas."""
    return isinstance(value, Params) and (value.shape == p.shape or value.shape == (1, p.layout.d))


def bad_return(key: str, component: object, method: str, value: object, expected: str) -> KnobError:
    """Return the error for a `value` from a method of the component that the setting `key` holds.

    The method's frame is gone by then, so the message names its file and line.
    """
    source = f"{type(component).__name__}.{method}"
    bound = getattr(component, method)
    function = unwrap(bound.__func__ if ismethod(bound) else bound)
    if isfunction(function):
        code = function.__code__
        source += f" ({USER_FILES.get(code.co_filename, code.co_filename)}, line {code.co_firstlineno})"
    hint = ". Is a return missing?" if value is None else ""
    return KnobError(key, f"got {_describe(value)} from {source}; expected {expected}{hint}")


def _describe(value: object) -> str:
    if isinstance(value, Params):
        return f"a vector {value.shape}"
    if isinstance(value, tuple):
        return f"({', '.join(map(_describe, value))})"
    return "None" if value is None else type(value).__name__
