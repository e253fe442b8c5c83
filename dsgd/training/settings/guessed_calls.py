"""Correct a call in Python whose arguments the function does not have."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import wraps
from inspect import signature
from typing import Any, NamedTuple, ParamSpec, TypeVar, cast

from dsgd.errors import problems_of
from dsgd.glossary import closest, rows_for
from dsgd.introspection.user_frames import ShortTraceback

P = ParamSpec("P")
T = TypeVar("T")

DATA = "dsgd.data.from_torch(train, test)"
Method = TypeVar("Method", bound=Callable[..., Any])  # with a ParamSpec, mypy loses the default of a generic result


class _Keyword(NamedTuple):
    """A keyword that a function has, the form of its value with {} for the given one, and the glossary's note."""

    name: str
    value: str = "{}"
    note: str = ""


def corrects_calls(usage: str, run: type[Any], **examples: Any) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Add the corrected call to a function's errors about its arguments, and shorten those of a user's code.

    See `add_call` for `usage`. `examples` are values for the arguments that the function needs.
    """

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        own = [name for name, one in signature(function).parameters.items() if one.kind != one.VAR_KEYWORD]

        @wraps(function)
        def checked(*values: P.args, **keywords: P.kwargs) -> T:
            try:
                with ShortTraceback():
                    return function(*values, **keywords)
            except (TypeError, ValueError) as error:
                given = examples | keywords
                first = [given.pop(own[0])] if own[0] in given else []
                add_call(error, usage, [*first, *values], given, run, own[1:])
                raise

        return checked

    return decorate


def hints_calls(instead: str = "") -> Callable[[Method], Method]:
    """Give a method's TypeError for wrong arguments a hint: the call to use `instead`, or the corrected one."""

    def decorate(method: Method) -> Method:
        own = signature(method)
        known = [name for name, one in own.parameters.items() if one.kind is one.KEYWORD_ONLY]

        @wraps(method)
        def checked(*values: Any, **keywords: Any) -> Any:
            if not instead:
                check_keywords(method.__name__, keywords, known)
            try:
                own.bind(*values, **keywords)
            except TypeError as error:
                raise TypeError(f"{method.__name__}(): {error}; did you mean {instead}?") from None
            return method(*values, **keywords)

        return cast("Method", checked)

    return decorate


def check_keywords(method: str, keywords: Mapping[str, Any], known: Collection[str]) -> None:
    """Raise TypeError with the corrected call if a keyword is unknown. The metrics, `y`, are positional."""
    if not (wrong := [name for name in keywords if name not in known]):
        return
    metrics, options = list[str](), list[str]()
    for name, value in keywords.items():
        meant = _meant_keyword(name, [*known, "y"])
        if meant is None:
            raise TypeError(f"{method}(): got the keyword {name!r}; expected one of {', '.join(known)}")
        if meant.value != "{}":
            value = meant.value.format(value)
        if meant.name == "y":
            for metric in value if isinstance(value, list | tuple) else [value]:
                metrics.append(repr(next((row.ours for row in rows_for("columns", str(metric))), metric)))
        else:
            options.append(f"{meant.name}={value!r}")
    call = f"{method}({', '.join([*(metrics or ['...']), *options])})"
    raise TypeError(f"{method}(): got the keyword {wrong[0]!r}; did you mean {call}?")


def unexpected(problem: str, usage: str, values: Sequence[Any], keywords: Mapping[str, Any], run: type) -> TypeError:
    """Return the error for a wrong call, with the corrected call if there is one."""
    add_call(error := TypeError(problem), usage, values, keywords, run)
    return error


def add_call(
    error: Exception,
    usage: str,
    values: Sequence[Any],
    keywords: Mapping[str, Any],
    run: type[Any],
    own: Collection[str] = (),
) -> None:
    """Add the corrected call to an error about its arguments, in place of that of an inner call.

    Args:
        error: Any error of the call. One with another cause stays as it is.
        usage: The right call. In it {settings} stands for the run and its settings, {grid} for the same where lists
            are swept, and {own} for the function's other arguments.
        values: The positional arguments that were given.
        keywords: The keyword arguments that were given.
        run: The class `Run`.
        own: The names of the function's other arguments.
    """
    name, message = re.split(r"\W", usage)[1], str(error)
    is_own = message.startswith(f"{name}() ")  # Python's form for wrong arguments
    suggests_settings = any("=" in problem.meant for problem in problems_of(error))
    if not (is_own or suggests_settings or hasattr(error, "without_call")):
        return
    first = values[0] if values else None
    makes_runs = name == "tune" and callable(first) and not hasattr(first, "forward")
    only_runs = _name_of_runs(first, run) and keywords.keys() <= {*own}
    if makes_runs or (only_runs and not is_own):
        return  # the settings are not among the arguments
    with suppress(Exception):  # a correction that fails must not hide the error
        hint = _corrected(usage, values, keywords, run, own)
        if isinstance(error, TypeError):
            message = vars(error).setdefault("without_call", message).replace("Run()", f"{name}()", 1)
            error.args = (f"{message}; did you mean {hint}",)
        else:  # the command line shows this message too, but only a traceback shows notes
            error.__notes__ = [f"In Python, did you mean {hint}"]


def _name_of_runs(value: Any, run: type[Any]) -> str:
    """Return the variable by which a hint names a run or several; empty for any other value."""
    if isinstance(value, Mapping):
        value = [*value.values()]
    if isinstance(value, list | tuple) and any(isinstance(one, run) for one in value):
        return "runs"
    return "run" if isinstance(value, run) else ""


def _meant_keyword(name: str, own: Collection[str]) -> _Keyword | None:
    """Return the keyword of `own` that a name stands for: itself, its row in the glossary, or a similar spelling."""
    if name in own:
        return _Keyword(name)
    for row in rows_for("options", name):
        option, _, value = row.ours.removeprefix("--").partition(" ")
        if option in own:
            return _Keyword(option, value, row.note)
    similar = closest(name, own)
    return _Keyword(similar) if similar else None


def _corrected(
    usage: str, values: Sequence[Any], keywords: Mapping[str, Any], run: type[Any], own: Collection[str]
) -> str:
    """Return the corrected call as a question, with notes on it."""
    from dsgd.training.settings.guesses import Translation, flattened  # reading results must not load the registries

    keys = signature(run).parameters
    given, whole_run = dict[str, Any](), ""
    for index, value in enumerate(values):
        if variable := _name_of_runs(value, run):
            whole_run = variable
        elif isinstance(value, Mapping):
            given |= value
        elif str(value).endswith((".yaml", ".yml")):
            whole_run = f"dsgd.load_config({str(value)!r})"
        elif index and (whole_run or isinstance(values[0], Mapping)):
            keywords = {**keywords, "out": value}
        else:
            given["topology" if hasattr(value, "edges") else "model" if callable(value) else "task"] = value
    arguments, guessed, notes = dict[str, str](), dict[str, str](), list[str]()
    for name, value in (given | dict(keywords)).items():
        meant = _meant_keyword(name, own)
        if meant and (meant.name == name or name not in keys):
            arguments[meant.name] = _literal(value)
            notes.append(meant.note.replace("--", ""))
        elif not re.match("(test|val|eval)_?(data|set|loader)", name):  # DATA names the test set
            is_group = name in ("grid", "config", "params", "space") and isinstance(value, Mapping)
            inner = flattened(value if is_group else {name: value})
            guessed |= {key: _text(one, "{grid}" in usage) for key, one in inner.items()}
    found = Translation(guessed, keys)
    settings: dict[str, str] = {}
    for key, text in found.settings.items():
        name = {"--data": "task"}.get(key, key.removeprefix("--"))
        if name in own:
            arguments[name] = f"[{text!r}]" if name == "track" else _source(text)
        elif name.partition(".")[0] not in keys:
            notes.append(f"{name} is no setting of a run; help(dsgd.Run) and help(dsgd.train) list all.")
        else:
            settings[name] = DATA if (name, text) == ("task", "...") and name not in keywords else _source(text)
    if usage.startswith("dsgd.Run(") and any(key.startswith("task.") for key in settings):
        settings.setdefault("task", "'digits'")
    # A list inside a component's mapping would not be swept.
    dotted = {key: text for key, text in settings.items() if "." in key and "{grid}" in usage}
    nested = _nested({key: text for key, text in settings.items() if key not in dotted})
    words = [whole_run, *(f"{key}={text}" for key, text in nested.items())]
    if dotted:
        words.append(f"**{_dict(dotted)}")
    call = usage.replace("{grid}", "{settings}").format(
        settings=", ".join(filter(None, words)),
        own=", ".join(f"{key}={text}" for key, text in arguments.items()),
    )
    return " ".join(filter(None, [call.replace("(, ", "(").replace(", )", ")") + "?", *found.notes, *notes]))


def _literal(value: Any) -> str:
    """Write a value as Python, and an object as three dots."""
    if isinstance(value, list | tuple | range) and len(value) <= 20:
        return f"[{', '.join(map(_literal, value))}]"
    if isinstance(value, Mapping):
        return _dict({key: _literal(one) for key, one in value.items()})
    return repr(value) if value is None or isinstance(value, str | int | float) else "..."


def _text(value: Any, swept: bool = False) -> str:
    """Write a value as on the command line."""
    if swept and isinstance(value, list | range) and all(isinstance(one, str | int | float) for one in value):
        return ",".join(map(str, value))
    return value if isinstance(value, str) else _literal(value)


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
        name = settings.get(head, "")
        named = {"graph" if head == "topology" else "name": name} if name else {}
        nested[head] = _dict(_nested(named | inner)) if inner else name
    return nested
