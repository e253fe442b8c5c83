"""Hints for wrong arguments of the methods that plot and tabulate results."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import wraps
from inspect import signature
from typing import Any, ParamSpec, TypeVar

from dsgd.glossary import closest, rows_for

P = ParamSpec("P")
T = TypeVar("T")


def check_keywords(method: str, keywords: Mapping[str, Any], known: Collection[str]) -> None:
    """Raise TypeError with the corrected call if a keyword is unknown. The metrics, `y`, are positional."""
    if not (wrong := [name for name in keywords if name not in known]):
        return
    metrics, options, own = list[str](), list[str](), [*known, "y"]
    for name, value in keywords.items():
        rows = rows_for("options", name)
        meant = [f"{name} {{}}", *(row.ours[2:] for row in rows), f"{closest(name, own)} {{}}"]
        ours, _, text = next((one for one in meant if one.partition(" ")[0] in own), "").partition(" ")
        if not ours:
            raise TypeError(f"{method}(): got the keyword {name!r}; expected one of {', '.join(known)}")
        value = value if text == "{}" else text.format(value)
        if ours == "y":
            for metric in value if isinstance(value, list | tuple) else [value]:
                metrics.append(repr(next((row.ours for row in rows_for("columns", str(metric))), metric)))
        else:
            options.append(f"{ours}={value!r}")
    call = f"{method}({', '.join([*(metrics or ['...']), *options])})"
    raise TypeError(f"{method}(): got the keyword {wrong[0]!r}; did you mean {call}?")


def hints_calls(instead: str = "") -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Give a method's TypeError for wrong arguments a hint: the call to use `instead`, or the corrected one."""

    def decorate(method: Callable[P, T]) -> Callable[P, T]:
        own = signature(method)
        known = [name for name, one in own.parameters.items() if one.kind is one.KEYWORD_ONLY]

        @wraps(method)
        def checked(*values: P.args, **keywords: P.kwargs) -> T:
            if not instead:
                check_keywords(method.__name__, keywords, known)
            try:
                own.bind(*values, **keywords)
            except TypeError as error:
                raise TypeError(f"{method.__name__}(): {error}; did you mean {instead}?") from None
            return method(*values, **keywords)

        return checked

    return decorate
