"""Error messages for configurations, in the form `dotted.path: got VALUE; expected WHAT`."""

from __future__ import annotations

import re
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Any, Literal, NoReturn, Union, get_args, get_origin

from dsgd.errors import ConfigError as ConfigError
from dsgd.errors import InputError, MissingFile, Problem, UnknownKey, dotted, lacks_file, problems_of
from dsgd.errors import one_line as one_line
from dsgd.glossary import hint_for, option_rows
from topologies.arguments import knob_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

LONGEST = 60  # characters of the given value that a message repeats
REFUSALS = (ValueError, OSError, ImportError, ArithmeticError, MemoryError)  # raised by parts, files and graphs

_PHRASES: dict[Any, tuple[str, str]] = {
    int: ("a whole number", "whole numbers"),
    float: ("a finite number", "finite numbers"),
    bool: ("true or false", "true or false"),
    str: ("a string", "strings"),
    str | int: ("a name or a whole number", "names or whole numbers"),
    tuple[int, ...]: ("a list of whole numbers", "lists of whole numbers"),
    tuple[int | str, ...]: ("a list of names or whole numbers", "lists of names or whole numbers"),
    NoneType: ("null", "null"),
}


def attempted(readers: Mapping[str, Callable[[], Any]]) -> tuple[dict[str, Any], list[str]]:
    """Call all readers; return their results by name, and the problems of those that raised ConfigError."""
    values, errors = _read_all(readers)
    return values, _problems_in(errors)


def _problems_in(errors: Iterable[ConfigError]) -> list[str]:
    return [problem for error in errors for problem in error.problems]


def _read_all(readers: Mapping[str, Callable[[], Any]]) -> tuple[dict[str, Any], list[ConfigError]]:
    values: dict[str, Any] = {}
    errors: list[ConfigError] = []
    for name, read in readers.items():
        try:
            values[name] = read()
        except ConfigError as error:
            errors.append(error)
    return values, errors


def collected(readers: Mapping[str, Callable[[], Any]]) -> dict[str, Any]:
    """Call all readers; return their results by name. Raise ConfigError with the problems of all."""
    values, errors = _read_all(readers)
    if errors:
        raise ConfigError(*_problems_in(errors)) from errors[0].__cause__
    return values


def refuse(path: str, sentence: str) -> NoReturn:
    raise ConfigError(f"{path}: {sentence}")


def refuse_key(
    path: str, allowed: Iterable[str], part: str = "", value: Any = None, of_run: bool = True, cause: str = ""
) -> NoReturn:
    """Raise ConfigError for an unknown key, with the setting that may be meant. A study's key is not `of_run`."""
    allowed, key = tuple(allowed), path.rpartition(".")[2]
    listed = f"expected one of {', '.join(allowed)}" if allowed else f"{part} has no parameters"
    if of_run and key == path:
        listed = "see dsgd run --help or help(dsgd.Run)"
    if cause:
        listed += f"; {cause}"
    from dsgd.settings.hints import key_hint  # reading results must not load the registry

    hint = key_hint(path, allowed, value) if of_run else hint_for(key, allowed)
    raise ConfigError(UnknownKey(f"{path}: unknown key{hint}; {listed}").suggesting(hint.meant))


def check_keywords(function: str, keywords: Iterable[str], known: Collection[str]) -> None:
    """Raise TypeError for the first keyword that a function lacks, with the one that may be meant."""
    for keyword in keywords:
        if keyword.partition(".")[0] in known:
            continue
        options = {f"--{name}": name for name in known}
        rows = [row._replace(ours=options.get(row.name, "")) for row in option_rows(keyword, options)]
        hint = hint_for(keyword, known, rows)
        if not rows and "topology" in known:  # the function takes a run's settings
            from dsgd.settings.hints import key_hint

            hint = key_hint(keyword, known)
            hint = hint._replace(meant=" or ".join(map(_as_keyword, hint.meant.split(" or "))))
        raise TypeError(f"{function}() got an unexpected argument {keyword!r}{hint}")


def _as_keyword(key: str) -> str:
    """Write a dotted key as `Run` takes it, such as `optimizer={'momentum': ...}`."""
    keyword, *inner = key.split(".")
    value = "..."
    for name in reversed(inner):
        value = f"{{{name!r}: {value}}}"
    return f"{keyword}={value}" if inner else keyword


def refuse_type(given: Any, hint: Any, path: str) -> NoReturn:
    """Raise ConfigError for a value that is not of the type `hint`."""
    per_cent = isinstance(given, str) and given.endswith("%") and float in (hint, *get_args(hint))
    refuse(path, f"got {shown(given)}; expected {phrase(hint)}{', such as 0.1 for 10 %' * per_cent}")


def refused(error: BaseException, path: str, keys: Iterable[str] = ()) -> ConfigError:
    """Turn a part's error into a ConfigError at the parameter that it names. `keys` may start its message instead."""
    sentence = (error.sentence if isinstance(error, InputError) else str(error)) or type(error).__name__
    start = re.match(r"(\w+)(?: is | are | = |=| )", sentence)
    first = start[1] if start else ""
    knob = knob_of(error) or (first if first in keys else "")
    at = dotted(path, knob) if knob else path
    said = sentence[start.end() :] if start and knob and first == knob.rpartition(".")[2] else sentence
    problem = MissingFile(error) if lacks_file(error) else problems_of(error)[0]
    return ConfigError(problem.reworded(f"{at}: {said}" if at else said))


def choice(allowed: Iterable[str], given: Any, path: str, also: str = "") -> str:
    """Return `given` if it is an allowed name. Else raise ConfigError with the allowed names and the closest one.

    `also` says what else is allowed.
    """
    allowed = tuple(allowed)
    listed = ", ".join(allowed) + (f", or {also}" if also else "")
    if not isinstance(given, str):
        refuse(path, f"got {shown(given)}; expected a name, one of {listed}")
    if given not in allowed:
        from dsgd.settings.hints import name_hint

        hint = name_hint(path, allowed, given)
        problem = Problem(f"{path}: got {shown(given)}{hint}; expected one of {listed}")
        raise ConfigError(problem.suggesting(hint.meant))
    return given


def phrase(hint: Any) -> str:
    """Describe a type in words, such as "a list of whole numbers"."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return " or ".join(map(phrase, arguments))
    if origin is Literal:
        return " or ".join(map(str, arguments))
    if origin is dict:
        return "a mapping of names to numbers, strings or lists of numbers"
    if origin is tuple:
        return f"a list of {_PHRASES[arguments[0]][1]}"
    return _PHRASES[hint][0]


def sayable(hint: Any) -> bool:
    """True if `phrase` can describe the type."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return all(map(sayable, arguments))
    return origin in (Literal, dict) or (arguments[0] if origin is tuple else hint) in _PHRASES


def shown(given: Any) -> str:
    """Return a value as the user wrote it, shortened if it is long."""
    spelled = {True: "true", False: "false"}[given] if isinstance(given, bool) else repr(given)
    text = "null" if given is None else spelled
    return text if len(text) <= LONGEST else f"{text[: LONGEST - 3]}..."
