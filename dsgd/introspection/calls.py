"""Remember what a call such as `dsgd.sweep` has read at its start, so that a later edit does not reach it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import wraps
from typing import Any, cast
from uuid import uuid4


@dataclass
class Call:
    """A user's call that trains.

    Args:
        may_refuse: True until it has compared the imported code with its files.
        answers: The results of the functions with `once_per_call`, each with its arguments.
    """

    may_refuse: bool
    answers: dict[object, tuple[Any, tuple[Any, ...]]] = field(default_factory=dict)


CALL: ContextVar[Call | None] = ContextVar("dsgd_call", default=None)


@contextmanager
def new_call(may_refuse: bool) -> Iterator[None]:
    """Make the block one call. A call inside another, as in a callback, never refuses: that would stop both."""
    token = CALL.set(Call(may_refuse and CALL.get() is None))
    try:
        yield
    finally:
        CALL.reset(token)


def once_per_call[Function: Callable[..., Any]](function: Function) -> Function:
    """Keep a function's first answer until the call ends. Texts count by value, and other arguments by identity."""

    @wraps(function)
    def remembering(*arguments: Any) -> Any:
        if (call := CALL.get()) is None:
            return function(*arguments)
        key = function, *(one if isinstance(one, str) else id(one) for one in arguments)
        if key not in call.answers:
            call.answers[key] = function(*arguments), arguments  # holding them keeps their ids from being reused
        return call.answers[key][0]

    return cast("Function", remembering)


@once_per_call
def call_name() -> str:
    """Return a random name, by which the folders of one call know each other."""
    return uuid4().hex[:12]
