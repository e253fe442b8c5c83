"""Check the settings of a study before it trains. Call these functions in `__post_init__` of the settings.

A value on which the study would fail, or report something false, raises a ValueError. A value that it rounds, skips or
replaces gives a warning that says what is used instead.
"""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from dataclasses import fields
from typing import Any

from dsgd.data import DataSource, Digits
from dsgd.errors import bad_value


def warn_of(name: str, value: Any, instead: str) -> None:
    """Warn that the study does not use a setting as it is given, and say what it does instead."""
    warnings.warn(f"{name}: got {value!r}; {instead}", stacklevel=1)  # the command shows warnings from dsgd once


def check_lists(**lists: Sequence[Any]) -> None:
    """Refuse an empty list. Warn of one with a value twice, whose runs have the same key."""
    for name, values in lists.items():
        if not values:
            raise bad_value(name, [], "at least one value")
        if len(set(values)) < len(values):
            warn_of(name, list(values), "a repeated value is trained once, as its last entry says")


def check_order(descending: bool = False, **lists: Sequence[float]) -> None:
    """As `check_lists`, and warn of a list out of order, where claims take its entries by their places."""
    check_lists(**lists)
    for name, values in lists.items():
        if list(values) != sorted(values, reverse=descending):
            order = "descending" if descending else "ascending"
            warn_of(name, list(values), f"the claims take these by their places, as if they were in {order} order")


def check_replicas(**counts: int) -> None:
    """Refuse a number of replicas below 1. Warn of 1, which has no spread."""
    for name, n in counts.items():
        if n < 1:
            raise bad_value(name, n, "at least 1")
        if n == 1:
            warn_of(name, n, "one model stands for the replicas, so claims about gossip say nothing")


def check_shared_batch(batch_size: int, n: int) -> None:
    """Refuse a total batch that leaves n replicas without an example. Warn if their shares are rounded down."""
    check_replicas(n=n)
    if batch_size < n:
        raise bad_value("batch_size", batch_size, f"at least n = {n}, because the replicas share it")
    if left := batch_size % n:
        instead = f"the {n} replicas use a total batch of {batch_size - left}, and one model all {batch_size}"
        warn_of("batch_size", batch_size, instead)


def changed(part: Any, names: Sequence[str]) -> dict[str, Any]:
    """Return those of the named parameters of a dataclass that do not have their defaults."""
    values = {field: getattr(part, field.name) for field in fields(part) if field.name in names}
    return {field.name: value for field, value in values.items() if value != field.default}


def check_replaced(path: str, part: Any, names: Sequence[str], instead: str) -> None:
    """Warn of values for those parameters of a part that the study sets itself.

    Args:
        path: The name of the setting that holds the part.
        part: A dataclass.
        names: The parameters that the study sets.
        instead: What it uses instead.
    """
    for name, value in changed(part, names).items():
        warn_of(f"{path}.{name}", value, instead)


def check_own_split(path: str, data: DataSource, instead: str = "each seed uses its own split instead") -> None:
    """Warn of a split of the digits that `own_split` replaces."""
    if isinstance(data, Digits):
        check_replaced(path, data, ["split"], instead)
