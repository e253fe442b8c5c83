"""Refuse the settings of a study that it would silently replace, ignore, or fail on after the training.

Call these functions in `__post_init__` of the settings. Each raises a ValueError that names the setting.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields
from typing import Any

from dsgd.data import DataSource, Digits
from dsgd.errors import bad_value


def check_distinct(**lists: Sequence[Any]) -> None:
    """Refuse an empty list, and one with a value twice, whose runs would have the same key."""
    for name, values in lists.items():
        if not values or len(set(values)) < len(values):
            raise bad_value(name, list(values), "at least one value, and each value once")


def check_ascending(**lists: Sequence[float]) -> None:
    """Refuse a list that is empty or does not ascend, where claims take its ends as the least and the largest."""
    for name, values in lists.items():
        if not values or list(values) != sorted(set(values)):
            raise bad_value(name, list(values), "at least one value, in ascending order")


def check_shared_batch(batch_size: int, n: int) -> None:
    """Refuse a total batch that n replicas cannot share equally: they would see fewer examples than one model."""
    if n < 2:
        raise bad_value("n", n, "at least 2, because the study compares replicas with one model")
    if batch_size < n or batch_size % n:
        raise bad_value("batch_size", batch_size, f"a multiple of n = {n}, because the replicas share it equally")


def check_unset(path: str, part: Any, names: Sequence[str], reason: str) -> None:
    """Refuse values for those parameters of a part that the study sets itself.

    Args:
        path: The name of the setting that holds the part.
        part: A dataclass.
        names: The parameters that must have their defaults.
        reason: Why the study sets them.
    """
    for field in fields(part):
        if field.name in names and (value := getattr(part, field.name)) != field.default:
            raise bad_value(f"{path}.{field.name}", value, f"no value, because {reason}")


def check_own_split(path: str, data: DataSource) -> None:
    """Refuse a split of the digits that `own_split` would replace."""
    if isinstance(data, Digits):
        check_unset(path, data, ["split"], "each seed has its own split")
