"""Say in one line what a data set holds: rows, inputs, classes, and the shares of classes and replicas."""

from __future__ import annotations

from collections.abc import Sequence, Sized

import numpy as np

from dsgd.data.files.table_files import column_spellings
from dsgd.data_arrays.described import Column
from dsgd.data_arrays.examples import DataSet
from dsgd.ensemble.kernels.criteria import BINARY
from dsgd.errors import one_line

NAMED, LONGEST_NAME = 6, 24  # names in a list, and letters of a name
KINDS = {"float": "number", "long": "whole number", "bool": "truth value"}


def overview(data: DataSet, shards: Sequence[Sized] | None = None, by: str | None = None) -> str:
    """Return the line. It looks at labels and shapes alone, so inputs in a file stay unread.

    Args:
        data: The data set.
        shards: The training rows of each replica; None if all draw from the whole set.
        by: The column that the partition reads, if any.

    >>> from dsgd.data import Digits
    >>> overview(Digits().load()).split("; ")[:2]
    ['1,437 training and 360 test rows', 'inputs: 1 x 8 x 8 numbers']
    """
    if data.criterion == "output":
        return "none"
    validation = "" if data.validation is None else f", {len(data.validation):,} validation"
    parts = [f"{len(data.train):,} training{validation} and {_counted(len(data.test), 'test row')}"]
    parts += [f"inputs: {_inputs(data)}", _labels(data)]
    if shards is not None:
        least, most = min(map(len, shards)), max(map(len, shards))
        parts.append(f"{f'{least:,} to ' * (least < most)}{_counted(most, 'row')} a replica")
    parts += data.description.notes
    note = column_spellings(data.train.columns, by).note
    if note and note not in parts:
        parts.append(note)
    return one_line("; ".join(parts))


def _inputs(data: DataSet) -> str:
    if columns := data.description.columns:
        return _columns(columns)
    if data.arguments:
        named = ((_short(one.name), _shaped(one.shape, KINDS[one.kind])) for one in data.arguments)
        return _listed([f"{name} ({kind})" if name else kind for name, kind in named])
    return _shaped(data.train.shape, "token" if data.tokens else "number")


def _columns(columns: Sequence[Column]) -> str:
    numbers = [_short(column.name) for column in columns if column.categories is None]
    # Those with the most values come first: a column of numbers that was taken for text is among them.
    others = sorted((one for one in columns if one.categories is not None), key=lambda one: -(one.categories or 0))
    categories = [f"{_short(one.name)}: {_counted(one.categories or 0, 'value')}" for one in others]
    kinds = (numbers, "number", "numbers"), (categories, "category", "categories")
    return " and ".join(f"{_counted(len(names), *words)} ({_listed(names)})" for names, *words in kinds if names)


def _labels(data: DataSet) -> str:
    classes = _counted(data.classes, "class", "classes")
    if names := data.description.classes:
        classes += f" ({_listed([*map(_short, names)])})"
    if data.targets == "numbers":
        kind = "binary label" if data.criterion == BINARY else "number"
        return f"{_shaped(data.label_shape or (data.classes,), kind)} to predict"
    if data.targets == "soft":
        return f"probabilities of {classes}"
    if data.targets == "positions":
        positions = _shaped(data.label_shape or data.train.y.shape[1:], "position")
        return f"{'the next token' if data.shifted else classes} at {positions}"
    # Not bincount: a data set that a user built for a loss of their own may have any numbers as labels.
    counts = np.unique(data.train.y, return_counts=True)[1]
    rarest = counts.min() if len(counts) >= data.classes else 0
    shares = dict.fromkeys(_percent(count / len(data.train)) for count in (rarest, counts.max()))
    return f"{classes} of {' to '.join(shares)} each"


def _percent(share: float) -> str:
    """Return a share with two digits, or more where it would otherwise look like all."""
    digits = 2 if share < 0.995 else 6
    return f"{np.format_float_positional(100 * share, digits, fractional=False, trim='-')}%"


def _shaped(shape: tuple[int, ...], kind: str) -> str:
    if len(shape) > 1:
        return f"{' x '.join(f'{size:,}' for size in shape)} {kind}s"
    return _counted(shape[0] if shape else 1, kind)


def _counted(count: int, one: str, several: str = "") -> str:
    return f"{count:,} {one if count == 1 else several or f'{one}s'}"


def _short(name: str) -> str:
    return name if len(name) <= LONGEST_NAME else f"{name[: LONGEST_NAME - 3]}..."


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names if len(names) <= NAMED else [*names[: NAMED - 2], "...", names[-1]])
