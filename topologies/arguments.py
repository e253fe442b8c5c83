"""Check arguments, and raise errors of one form: `parameter: got VALUE; expected WHAT`."""

from __future__ import annotations

import difflib
import math
import operator
import re
from contextlib import contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any, Self

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

LONGEST = 60  # characters of a given value that a message repeats


class Problem(str):
    """A message of the form `key: reason`. A subclass marks a kind of problem that code must tell from others.

    Attributes:
        key: The dotted setting or the argument; empty if the message begins with none.
        reason: The message without the key.
        setting: The first name of the key, such as metrics for `metrics[0].name`.
        meant: The suggested correction, a name or `key=value`; empty if there is none.
    """

    KEY = re.compile(r"([\w.\[\]-]+): ")
    meant = ""

    def __init__(self, message: object) -> None:
        start = self.KEY.match(self)
        self.key = start[1] if start else ""
        self.reason = self[start.end() if start else 0 :]
        self.setting = re.split(r"[.\[]", self.key)[0]

    def reworded(self, message: str) -> Self:
        """Return a problem of the same kind and with the same correction, in other words."""
        return type(self)(message).suggesting(self.meant)

    def suggesting(self, meant: str) -> Self:
        """Set the correction, and return the problem."""
        self.meant = meant
        return self


class UserError(Exception):
    """The base class of errors that you can correct, such as an invalid setting.

    The message says what was given and what is expected. Catch this class for its subclasses too, such as `InputError`,
    `BackendError` and `StudyError`.

    Attributes:
        key: The dotted setting or the argument that is invalid; empty if the error names none.
        reason: The message without the key. Of several problems, `key` and `reason` describe the first.

    >>> import dsgd
    >>> try:
    ...     dsgd.train(batch_size=0)
    ... except dsgd.UserError as error:
    ...     print(error.key)
    batch_size
    """

    @cached_property  # unlike a property, it lets a user's subclass assign the name
    def key(self) -> str:
        """Return the dotted setting or the argument that is wrong; empty if the error names none."""
        return problems_of(self)[0].key

    @cached_property
    def reason(self) -> str:
        """Return the message without the key. Of several problems, both describe the first."""
        return problems_of(self)[0].reason


def problems_of(error: BaseException) -> tuple[Problem, ...]:
    """Return the problems of any error, at least one. An error that was raised with a `Problem` keeps its kind."""
    if isinstance(error, UserError) and (problems := vars(error).get("problems")):
        return tuple(problems)
    if error.args and isinstance(error.args[-1], Problem):
        return (error.args[-1].reworded(str(error)),)
    return (Problem(error),)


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
        for cached in ("key", "reason") if isinstance(error, InputError) else ():
            vars(error).pop(cached, None)
        raise


def knob_of(error: BaseException) -> str:
    """Return the dotted name of the parameter that an error is about; empty if it names none."""
    return str(getattr(error, "knob", ""))


def closest(word: str, names: Iterable[str]) -> str | None:
    """Return the name of which the word is a misspelling, if there is one. Merely similar words do not count."""
    word = word[:LONGEST].lower()
    spellings = {name.lower(): name for name in names}
    for name in difflib.get_close_matches(word, spellings):
        numbers = [re.findall(r"\d+", spelling) for spelling in (word, name)]
        if all(numbers) and numbers[0] != numbers[1]:  # resnet34 is not resnet32
            continue
        if word != name and (word.endswith(name) or word.startswith(f"{name}_")):  # femnist, eval_batch_size
            continue
        least = 0.65 if word[:2] == name[:2] != "--" and abs(len(word) - len(name)) < 2 else 0.8
        if sorted(word) == sorted(name) or difflib.SequenceMatcher(None, word, name).ratio() >= least:
            return spellings[name]
    return None


def check_name(kind: str, name: object, allowed: Iterable[str], knob: str | None = None) -> None:
    """Raise KnobError unless `name` is one of `allowed`; the message suggests the closest one.

    `knob` is the parameter's name if it differs from `kind`.
    """
    names = list(allowed)
    if isinstance(name, str) and name in names:
        return
    close = closest(str(name), names)
    hint = f" (did you mean {close!r}?)" if close else ""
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
