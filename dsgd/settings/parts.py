"""Create the parts of a run (model, gradient, metrics, ...) from their names and parameters in a configuration."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING, Field, fields
from functools import cache, lru_cache, partial
from pathlib import PurePath
from types import UnionType
from typing import TYPE_CHECKING, Any, NoReturn, Union, get_args, get_origin, get_type_hints

from dsgd.data.download import Downloadable, has_own_download, takes_download, with_download
from dsgd.errors import MAX_DIGITS, dotted
from dsgd.gossip.compression import Compressor
from dsgd.learning_task.task import TASKS
from dsgd.settings.problems import (
    REFUSALS,
    choice,
    collected,
    refuse,
    refuse_key,
    refuse_type,
    refused,
    sayable,
    shown,
)
from dsgd.settings.registry import KINDS, PARTS, TABLES, name_of
from dsgd.storage.first_defaults import REMOVED

if TYPE_CHECKING:
    from pydantic import TypeAdapter

Read = Callable[[Any, str], Any]

PLAIN = (str, int, float, type(None), Mapping, list, tuple)  # what configurations hold

UNKNOWN_KEYS = "__dsgd_unknown_keys__"  # of a part's class: why it lacks keys that its user expects


def part(table: Mapping[str, type[Any]], default: str | None, given: Any, path: str) -> Any:
    """Create the part that `given` names, alone or with parameters. Without a name it is the `default` part.

    A number sets the default part's only numeric parameter, as a learning rate does. Any other object is the part.
    """
    if not isinstance(given, PLAIN):
        return given
    name, knobs = named(table, default, given, path)
    return built(table[name], knobs, path)


def part_list(table: Mapping[str, type[Any]], given: Any, path: str) -> tuple[Any, ...]:
    if isinstance(given, str | Mapping):
        given = [given]
    if not isinstance(given, list | tuple):
        refuse(path, f"got {shown(given)}; expected a list of names, such as [{next(iter(table))}]")
    paths = [f"{path}[{i}]" for i in range(len(given))]
    return tuple(
        collected({at: partial(part, table, None, item, at) for at, item in zip(paths, given, strict=True)}).values()
    )


def named(table: Mapping[str, Any], default: str | None, given: Any, path: str) -> tuple[str, dict[str, Any]]:
    """Split {name: ..., parameters}, or a name alone, into name and parameters."""
    if not isinstance(given, Mapping):
        if default and type(given) in (int, float) and (knob := _only_number(table[default])):
            return default, {knob: given}
        return choice(table, given, path), {}
    knobs = dict(given)
    if "name" not in knobs and default is None:
        refuse(path, f"got no name; expected one of {', '.join(table)}")
    return choice(table, knobs.pop("name", default), dotted(path, "name")), knobs


def built(
    kind: type[Any],
    given: Mapping[str, Any],
    path: str,
    special: Mapping[str, Read] | None = None,
    fixed: Mapping[str, Any] | None = None,
    also: Sequence[str] = (),
) -> Any:
    """Create a `kind` from its parameters, those given and those `fixed`.

    `special` reads some of the parameters; `also` are keys that are read elsewhere.
    """
    given = _without_removed(kind, given, path)
    if "download" in given and kind in TASKS.values() and takes_download(kind):
        others = dict(given)
        download = plain(bool, others.pop("download"), dotted(path, "download"))
        return with_download(built(kind, others, path, special, fixed, also), download)
    if issubclass(kind, Downloadable) and not has_own_download(kind):
        also = (*also, "download")
    fixed = fixed or {}
    values = collected(knob_readers(kind, given, path, special or {}, tuple(fixed), also))
    try:
        return kind(**values, **fixed)
    except REFUSALS as error:
        raise refused(error, path, values) from None


# The types of a part's or a run's fields. Evaluating them takes half as long as creating a run.
type_hints: Callable[..., Mapping[str, Any]] = lru_cache(maxsize=256)(get_type_hints)


def _without_removed(kind: type[Any], given: Mapping[str, Any], path: str) -> dict[str, Any]:
    """Drop the parameters that only stored configurations have. Raise ConfigError for one that is switched on."""
    removed = [name for name in REMOVED if name in given and name not in _names(kind)]
    for name in removed:
        if given[name] is not False:
            wanted = "no such setting, since dsgd reads files in one way: remove it, and correct a file that is refused"
            refuse(dotted(path, name), f"got {shown(given[name])}; expected {wanted}")
    return {name: value for name, value in given.items() if name not in removed}


def knob_readers(
    kind: type[Any],
    given: Mapping[str, Any],
    path: str,
    special: Mapping[str, Read],
    fixed: Sequence[str],
    also: Sequence[str],
) -> dict[str, Callable[[], Any]]:
    """Return a reader for each key given, and for each missing parameter one that raises the error."""
    knobs = {f.name: f for f in fields(kind) if f.name not in fixed}
    hints = type_hints(kind)
    readers: dict[str, Callable[[], Any]] = {}
    for key in (k for k in knobs if k not in given and default_of(knobs[k]) is MISSING):
        named = _table(hints[key])
        what = f"a name, one of {', '.join(named)}" if named else key
        readers[key] = partial(refuse, dotted(path, key), f"missing; give {what}")
    for key, value in given.items():
        at = dotted(path, str(key))
        if key not in knobs:
            of_run = hasattr(kind, "describe") or path.partition(".")[0] in (*KINDS, "topology", "backend")
            cause = vars(kind).get(UNKNOWN_KEYS, "")
            readers[at] = partial(refuse_key, at, (*knobs, *also), name_of(kind), value, of_run, cause)
        else:
            readers[key] = partial(special.get(key) or reader(hints[key], knobs[key]), value, at)
    return readers


def _only_number(kind: type[Any]) -> str:
    """Return the name of the part's only numeric parameter; empty if it has none or several."""
    numbers = [knob for knob, hint in type_hints(kind).items() if hint in (int, float) and knob in _names(kind)]
    return numbers[0] if len(numbers) == 1 else ""


def _names(kind: type[Any]) -> list[str]:
    return [knob.name for knob in fields(kind)]


def reader(hint: Any, knob: Field[Any]) -> Read:
    """Return the function that reads a value of the type `hint`."""
    if hint is Compressor and type(default := default_of(knob)) in PARTS:
        return partial(_changed_part, TABLES[hint], default)
    if table := _table(hint):
        return partial(part, table, PARTS.get(type(default_of(knob))))
    if get_origin(hint) is tuple and (table := _table(get_args(hint)[0])):
        return partial(part_list, table)
    return partial(plain, hint) if sayable(hint) else _refuse_object


def _changed_part(table: Mapping[str, type[Any]], default: Any, given: Any, path: str) -> Any:
    """Create a part. A mapping without a name changes the `default`, whose parameters may not be those of its class."""
    if not isinstance(given, Mapping) or "name" in given:
        return part(table, PARTS[type(default)], given, path)
    kept = {knob.name: getattr(default, knob.name) for knob in fields(default) if knob.name not in given}
    # A part inside it is changed likewise.
    inner = {
        name: partial(_changed_part, table, getattr(default, name))
        for name in given
        if name in _names(type(default)) and type(getattr(default, name)) in table.values()
    }
    return built(type(default), given, path, inner, kept, also=tuple(kept))


def _table(hint: Any) -> Mapping[str, type[Any]] | None:
    """Return the table of parts, by name, that the type `hint` allows; None if it is not a part."""
    if hint in TABLES:
        return TABLES[hint]
    kinds = get_args(hint) if get_origin(hint) in (Union, UnionType) else (hint,)
    return {PARTS[kind]: kind for kind in kinds} if all(kind in PARTS for kind in kinds) else None


def _refuse_object(given: Any, path: str) -> NoReturn:
    """Refuse to set a study's setting that is an object of the study's own."""
    allowed = "numbers, strings, components, and lists of one kind of these"
    refuse(path, f"got {shown(given)}; expected {allowed}: change this setting in the study's file")


def default_of(knob: Field[Any]) -> Any:
    return knob.default if knob.default_factory is MISSING else knob.default_factory()


def plain(hint: Any, given: Any, path: str) -> Any:
    """Read a number, a string, true, false, null or a list of them. 1e3 is an integer, and a path a string."""
    from pydantic import ValidationError

    if type(given) is float and given.is_integer() and hint is int:
        if abs(given) >= 10**MAX_DIGITS:  # a configuration could not hold it
            refuse(path, f"got {shown(given)}; expected a number below 1e{MAX_DIGITS}")
        given = int(given)
    if isinstance(given, PurePath) and str in (hint, *get_args(hint)):
        given = str(given)
    try:
        return _adapter(hint).validate_python(_as_tuples(given))
    except ValidationError:
        refuse_type(given, hint, path)


def _as_tuples(given: Any) -> Any:
    """Return a list as a tuple, and likewise the rows of a table."""
    if not isinstance(given, list):
        return given
    return tuple(tuple(one) if isinstance(one, list) else one for one in given)


@cache
def _adapter(hint: Any) -> TypeAdapter[Any]:
    from pydantic import ConfigDict, TypeAdapter

    return TypeAdapter(hint, config=ConfigDict(strict=True, allow_inf_nan=False))
