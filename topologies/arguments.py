"""Check arguments, and raise errors of one form: `parameter: got VALUE; expected WHAT`."""

from __future__ import annotations

import difflib
import math
import operator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

LONGEST = 60  # characters of a given value that a message repeats


class UserError(Exception):
    """A mistake that the user can correct. The message says what was given and what is expected."""


class InputError(UserError, ValueError):
    """A value, file or data set that cannot be used. `knob` is the parameter's dotted name, empty if there is none."""

    knob = ""

    @property
    def sentence(self) -> str:
        """Return the message without the parameter's name."""
        return str(self.args[-1]) if self.args else ""

    def __str__(self) -> str:
        return f"{self.knob}: {self.sentence}" if self.knob else self.sentence


class KnobError(InputError):
    """A value that is not allowed for the parameter `knob`."""

    def __init__(self, knob: str, sentence: str) -> None:
        super().__init__(knob, sentence)  # all arguments, so that it can be pickled
        self.knob = knob


def bad_value(knob: str, given: Any, expected: str) -> KnobError:
    """Return the error for a parameter's value, with what is `expected` instead."""
    return KnobError(knob, f"got {shown(given)}; expected {expected}")


def shown(given: Any) -> str:
    """Return a value as Python writes it, shortened if it is long."""
    text = str(given) if hasattr(given, "item") else repr(given)
    return text if len(text) <= LONGEST else f"{text[: LONGEST - 3]}..."


@contextmanager
def about(knob: str) -> Iterator[None]:
    """Name the parameter `knob` in every error of the block, or the one inside `knob` that the error names already."""
    try:
        yield
    except Exception as error:
        vars(error)["knob"] = ".".join(filter(None, (knob, knob_of(error))))
        raise


def knob_of(error: BaseException) -> str:
    """Return the dotted name of the parameter that an error is about; empty if it names none."""
    return str(getattr(error, "knob", ""))


def check_name(kind: str, name: object, allowed: Iterable[str], knob: str | None = None) -> None:
    """Raise KnobError unless `name` is one of `allowed`; the message suggests the closest one.

    `knob` is the parameter's name if it differs from `kind`.
    """
    names = list(allowed)
    if isinstance(name, str) and name in names:
        return
    close = difflib.get_close_matches(str(name), names, n=1)
    hint = f" (did you mean {close[0]!r}?)" if close else ""
    raise KnobError(knob or kind, f"got {name!r}{hint}; expected one of {', '.join(names) or 'none'}")


def whole_number(what: str, value: object, least: int | None = None) -> int:
    """Return `value` as an int. Raise KnobError naming `what` for a bool, a fraction or a number below `least`."""
    bound = "" if least is None else f" of at least {least}"
    try:
        number = operator.index(value)  # type: ignore[arg-type]  # the check is for values of any type
    except TypeError:
        number = None
    if number is None or isinstance(value, bool) or (least is not None and number < least):
        raise bad_value(what, value, f"a whole number{bound}")
    return number


def finite_number(what: str, value: object) -> float:
    """Return `value` as a float. Raise KnobError naming `what` for a bool, infinity, NaN or anything but a number."""
    if isinstance(value, bool) or not hasattr(value, "__float__"):
        raise bad_value(what, value, "a number")
    try:
        number = float(value)
    except OverflowError:  # a whole number beyond 1e308
        number = math.inf
    if not math.isfinite(number):
        raise bad_value(what, value, "a finite number")
    return number
