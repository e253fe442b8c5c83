"""Correct a call in Python whose arguments the function does not have."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import wraps
from inspect import signature
from typing import Any, ParamSpec, TypeVar

from dsgd.glossary import closest, rows_for
from dsgd.training.settings.guesses import Translation, flattened

P = ParamSpec("P")
T = TypeVar("T")

DATA = "dsgd.data.from_torch(train, test)"


def corrects_calls(usage: str, run: type[Any], **examples: Any) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Give a function's TypeError for wrong arguments the corrected call.

    See `unexpected` for `usage`. `examples` are values for the arguments that the function needs.
    """

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        own = signature(function)

        @wraps(function)
        def checked(*values: P.args, **keywords: P.kwargs) -> T:
            try:
                own.bind(*values, **keywords)
            except TypeError as error:
                problem = f"{function.__name__}(): {error}"
                raise unexpected(problem, usage, values, examples | keywords, run, own.parameters) from None
            return function(*values, **keywords)

        return checked

    return decorate


def unexpected(
    problem: str,
    usage: str,
    values: Sequence[Any],
    keywords: Mapping[str, Any],
    run: type[Any],
    own: Collection[str] = (),
) -> TypeError:
    """Return the error for a wrong call, with the corrected call if there is one.

    Args:
        problem: The start of the message.
        usage: The right call. In it {settings} stands for the run's settings as keywords, {grid} for them as a dict of
            lists, and {own} for the function's other arguments.
        values: The positional arguments that were given.
        keywords: The keyword arguments that were given.
        run: The class `Run`.
        own: The names of the function's other arguments.
    """
    keys = signature(run).parameters
    given: dict[str, Any] = {}
    for value in values:
        if isinstance(value, Mapping):
            given |= {key: one for key, one in value.items() if isinstance(key, str)}
        elif not isinstance(value, run):
            given["topology" if hasattr(value, "edges") else "model" if callable(value) else "task"] = value
    arguments, guessed = dict[str, str](), dict[str, str]()
    for name, value in (given | dict(keywords)).items():
        meant = [name, *(row.ours[2:].partition(" ")[0] for row in rows_for("options", name)), closest(name, own)]
        if argument := next((one for one in meant[: 1 if name in keys else None] if one in own), None):
            arguments[argument] = _source(_text(value))
        elif not re.match("(test|val|eval)_?(data|set|loader)", name):  # DATA names the test set
            inner = (
                value if name in ("grid", "config", "params", "space") and isinstance(value, Mapping) else {name: value}
            )
            guessed |= {key: _text(one, "{grid}" in usage) for key, one in flattened(inner).items()}
    found = Translation(guessed, keys)
    settings: dict[str, str] = {}
    for key, text in found.settings.items():
        name = {"--data": "task"}.get(key, key.removeprefix("--"))
        if name in own:
            arguments[name] = f"[{text!r}]" if name == "track" else _source(text)
        elif name.partition(".")[0] not in keys:
            found.notes.append(f"{name} is no setting of a run; help(dsgd.Run) and help(dsgd.train) list all.")
        else:
            settings[name] = DATA if (name, text) == ("task", "...") else _source(text)
    call = usage.format(
        settings=", ".join(f"{key}={text}" for key, text in _nested(settings).items()),
        grid=_dict(settings),
        own=", ".join(f"{key}={text}" for key, text in arguments.items()),
    )
    call = call.replace("dsgd.Run()", "run").replace("(, ", "(").replace(", )", ")")
    return TypeError(" ".join([f"{problem}; did you mean {call}?", *found.notes]))


def _text(value: Any, swept: bool = False) -> str:
    """Write a value as on the command line, and an object as three dots."""
    if isinstance(value, list | tuple | range) and len(value) <= 20:
        return ",".join(map(_text, value)) if swept else f"[{', '.join(_source(_text(one)) for one in value)}]"
    return str(value) if value is None or isinstance(value, str | int | float) else "..."


def _source(text: str) -> str:
    """Write the text of a value as Python."""
    if "," in text and not text.startswith("["):
        return f"[{', '.join(map(_source, text.split(',')))}]"
    try:
        ast.literal_eval(text)
    except (ValueError, SyntaxError):
        return text.title() if text in ("true", "false") else repr(text)
    return text


def _dict(items: Mapping[str, str]) -> str:
    return "{" + ", ".join(f"{key!r}: {text}" for key, text in items.items()) + "}"


def _nested(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the source of each setting, with the dotted ones as dicts inside their components."""
    nested = {}
    for head in dict.fromkeys(key.partition(".")[0] for key in settings):
        inner = {key.removeprefix(f"{head}."): text for key, text in settings.items() if key.startswith(f"{head}.")}
        name = settings.get(head, "'digits'" if head == "task" else "")
        if name == DATA and "partition" in inner:
            kind = inner.pop("partition").strip("'").title().replace("_", "")
            parameters = ", ".join(f"{key.rpartition('.')[2]}={text}" for key, text in inner.items())
            nested[head] = f"dsgd.Task({DATA}, dsgd.data.{kind}({parameters}))"
        else:
            named = {"graph" if head == "topology" else "name": name} if name else {}
            nested[head] = _dict(_nested(named | inner)) if inner else name
    return nested
