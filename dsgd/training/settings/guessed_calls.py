"""Correct a call in Python whose arguments the function does not have."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import wraps
from inspect import signature
from pathlib import PurePath
from typing import Any, NamedTuple, cast

from dsgd.errors import problems_of
from dsgd.glossary import closest, rows_for
from dsgd.introspection.user_frames import ShortTraceback

BY_KEYWORD = "Pass each setting by its keyword, such as model=, task= or topology=."


class _Keyword(NamedTuple):
    """A keyword that a function has, the form of its value with {} for the given one, and the glossary's note."""

    name: str
    value: str = "{}"
    note: str = ""


def corrects_calls[**P, T](usage: str, run: type[Any]) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Add the corrected call to a function's errors about its arguments, and shorten those of a user's code.

    See `add_call` for `usage`.
    """

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        parameters = signature(function).parameters.values()
        own = [parameter.name for parameter in parameters if parameter.kind != parameter.VAR_KEYWORD]
        positional = [parameter.name for parameter in parameters if parameter.kind == parameter.POSITIONAL_OR_KEYWORD]

        @wraps(function)
        def checked(*values: P.args, **keywords: P.kwargs) -> T:
            try:
                with ShortTraceback():
                    return function(*values, **keywords)
            except (TypeError, ValueError) as error:
                given = dict(zip(positional, values, strict=False)) | keywords
                first = [given.pop(own[0])] if own[0] in given else []
                add_call(error, usage, [*first, *values[len(positional) :]], given, run, own[1:])
                raise

        return checked

    return decorate


# With a ParamSpec, mypy loses the default of a generic result.
def hints_calls[Method: Callable[..., Any]](instead: str = "") -> Callable[[Method], Method]:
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
        if meant is None or (meant.value != "{}" and value is not True):
            raise TypeError(f"{method}(): got the keyword {name!r}; expected one of {', '.join(known)}")
        if meant.value != "{}":
            value = meant.value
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
        call, notes = _corrected(usage, values, keywords, run, own)
        if isinstance(error, TypeError):
            message = vars(error).setdefault("without_call", message).replace("Run()", f"{name}()", 1)
            if call:
                message += f"; did you mean {call}?"
            elif notes:
                message += "."
            error.args = (" ".join([message, *notes]),)
        else:  # the command line shows this message too, but only a traceback shows notes
            error.__notes__ = [" ".join([f"In Python, did you mean {call}?", *notes])] if call else []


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
    similar = None if rows_for("settings", name) else closest(name, own)
    return _Keyword(similar) if similar else None


def _corrected(
    usage: str, values: Sequence[Any], keywords: Mapping[str, Any], run: type[Any], own: Collection[str]
) -> tuple[str, list[str]]:
    """Return the call with all its arguments in dsgd's spelling, empty if that changes nothing, and notes on it."""
    first = values[0] if values else None
    whole_run = _name_of_runs(first, run)
    is_file = isinstance(first, str | PurePath) and str(first).endswith((".yaml", ".yml"))
    is_mapping = isinstance(first, Mapping) and not whole_run
    if len(values) > 1 or not (first is None or whole_run or is_file or is_mapping):
        return "", [BY_KEYWORD]
    has_names = isinstance(first, Mapping) or hasattr(first, "names")
    takes_runs = usage.startswith("dsgd.sweep(") or (usage.startswith("dsgd.tune(") and has_names)
    if whole_run == "runs" and not takes_runs:
        return "", ["Pass one Run, and each setting by its keyword. dsgd.sweep and dsgd.tune also take named runs."]
    if is_file:
        whole_run = f"dsgd.load_config({str(first)!r})"
    if is_mapping:
        keywords = {**values[0], **keywords}

    arguments = _Arguments(keywords, signature(run).parameters, own, swept="{grid}" in usage)
    has_other_form = is_file or (is_mapping and usage.startswith("dsgd.train("))
    if arguments.has_twice or arguments.splits_mapping or not (arguments.is_changed or has_other_form):
        return "", arguments.notes
    return arguments.call(usage, whole_run), arguments.notes


class _Arguments:
    """The source of a call's keywords in dsgd's spelling: the function's `own` ones, and settings by dotted keys."""

    def __init__(self, keywords: Mapping[str, Any], keys: Collection[str], own: Collection[str], swept: bool) -> None:
        from dsgd.training.settings.guesses import Translation, flattened  # reading results must not load registries

        self.own, self.settings, self.dotted = dict[str, str](), dict[str, str](), list[str]()
        self.notes: list[str] = []
        flat: dict[str, Any] = {}
        for name, value in keywords.items():
            meant = _meant_keyword(name, own)
            if meant and (meant.name == name or (name not in keys and meant.name not in {*keywords, *self.own})):
                self.own[meant.name] = _literal(value)
                self.notes.append(meant.note.replace("--", ""))
            else:
                flat |= flattened({name: value})
        guessed = {key: _text(value, swept) for key, value in flat.items()}
        translation = Translation(guessed, [*keys, *own])
        self.notes = [*translation.notes, *filter(None, self.notes)]
        for key in translation.unknown:
            if key.partition(".")[0] not in keys:
                self.notes.append(f"{key} is no setting of a run; help(dsgd.Run) and help(dsgd.train) list all.")

        destinations = defaultdict(set)
        for typed, (key, text) in zip(guessed, translation.settings.items(), strict=True):
            name = {"--data": "task"}.get(key, key.removeprefix("--"))
            destinations[typed.partition(".")[0]].add(name.partition(".")[0])
            source = _literal(flat[typed]) if text == guessed[typed] else _source(text)
            self.settings[name] = f"[{source}]" if name == "track" and not source.startswith("[") else source
            # A list inside a component's mapping would not be swept, so only the user's own mappings stay such.
            if swept and "." in name and typed in keywords:
                self.dotted.append(name)
        self.splits_mapping = any(len(names) > 1 for names in destinations.values())
        self.has_twice = len({*self.own, *self.settings}) < len(self.own) + len(flat)
        typed_sources = {key: _literal(value) for key, value in flat.items()}
        self.is_changed = self.settings != typed_sources or not self.own.keys() <= {*keywords}

    def call(self, usage: str, run: str) -> str:
        """Write the call, which begins with `run` unless that is empty."""
        nested = _nested({key: text for key, text in self.settings.items() if key not in self.dotted})
        words = [run, *(f"{key}={text}" for key, text in nested.items())]
        if self.dotted:
            words.append(f"**{_dict({key: self.settings[key] for key in self.dotted})}")
        call = usage.replace("{grid}", "{settings}").format(
            settings=", ".join(filter(None, words)),
            own=", ".join(f"{key}={text}" for key, text in self.own.items()),
        )
        return call.replace("(, ", "(").replace(", )", ")")


def _literal(value: Any) -> str:
    """Write a value as Python, and an object as three dots."""
    if type(value) in (list, tuple, range) and len(value) <= 20:  # the list of `dsgd.named` would lose its names
        items = ", ".join(map(_literal, value))
        return f"({items}{',' * (len(value) == 1)})" if type(value) is tuple else f"[{items}]"
    if isinstance(value, Mapping):
        return _dict({key: _literal(one) for key, one in value.items()})
    return repr(value) if value is None or isinstance(value, str | int | float) else "..."


def _text(value: Any, swept: bool = False) -> str:
    """Write a value as on the command line."""
    if swept and type(value) in (list, range) and all(isinstance(one, str | int | float) for one in value):
        return ",".join(map(str, value))
    return value if isinstance(value, str) else _literal(value)


def _source(text: str) -> str:
    """Write the text of a value as Python."""
    if "," in text and not text.startswith("["):
        return f"[{', '.join(map(_source, text.split(',')))}]"
    try:
        ast.literal_eval(text)
    except ValueError, SyntaxError:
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
