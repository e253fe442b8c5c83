"""Read the signature of a user's function."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return a function's signature, also if its annotations name what only a type checker imports."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def required_arguments(function: Callable[..., Any]) -> list[str]:
    """Return the names of the arguments without a default."""
    named = (
        one for one in signature(function).parameters.values() if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
    )
    return [one.name for one in named if one.default is one.empty]
