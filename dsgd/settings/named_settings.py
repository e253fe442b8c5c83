"""Remember which settings and parameters the user has named, since only the others may keep a folder's defaults."""

from collections.abc import Iterator, Mapping
from dataclasses import fields, is_dataclass
from numbers import Real
from typing import Any

from dsgd.settings.optimizer_rate import with_optimizers_rate
from dsgd.settings.registry import OURS, PARTS

NAMED = "_named"  # the attribute of a run with its `named_paths`
SHORT_FORMS = {"n": "topology.n", "lr": "learning_rate.lr"}


def named_in(run: object) -> tuple[str, ...]:
    """Return the `named_paths` of a run. One from a pickle that lacks them names all."""
    return tuple(vars(run).get(NAMED, ["*"]))


def named_paths(settings: Mapping[str, Any], kept: tuple[str, ...] = ()) -> tuple[str, ...]:
    """Return patterns for the dotted paths that these keywords name, together with the `kept` ones.

    A parameter counts wherever it stands in its setting, since a setting has several spellings.
    """
    paths = set(kept)
    for key, value in with_optimizers_rate(settings).items():
        setting, *words = SHORT_FORMS.get(key, key).split(".")
        if key == "topology":  # a bare name may be either
            words += ["graph", "schedule"]
        for item in value if isinstance(value, list | tuple) and key != "task" else [value]:
            words += _parameters(item)
        paths |= {setting, *(f"{setting}*.{word}" for word in words)}
        if isinstance(value, Real):  # as in learning_rate=0.1
            paths.add(f"{key}.*")
    return tuple(sorted(paths))


def _parameters(value: Any) -> Iterator[str]:
    """Yield the names of the parameters in a value. An object such as `Sam()` names all that it has."""
    kind = type(value)
    if is_dataclass(kind) and (kind in PARTS or kind.__module__.startswith(OURS)):
        value = {f.name: getattr(value, f.name) for f in fields(value) if f.repr}
    if isinstance(value, Mapping):
        for name, item in value.items():
            yield str(name)
            yield from [f"{name}.*"] if isinstance(item, Real) else _parameters(item)
