"""Make a data set of a user's training and test examples: check that they fit, warn of likely mistakes, hash them."""

from __future__ import annotations

import hashlib
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np

from dsgd.data_arrays.conversion.labels import Kind, NameOf, converted, kind_of, padding_label
from dsgd.data_arrays.conversion.scales import large_labels, unscaled_inputs
from dsgd.data_arrays.described import Column, Description
from dsgd.data_arrays.encoding import NO_ENCODING, Encoding
from dsgd.data_arrays.examples import DataSet, Examples, Inputs, Labels
from dsgd.data_arrays.originals import SetAside
from dsgd.data_arrays.representatives import seeded_sample
from dsgd.ensemble.kernels.arguments import Argument
from dsgd.ensemble.kernels.criteria import BINARY, IGNORED
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError, bad_value

LISTED = 5  # labels in a warning
ANOTHER_SCALE = 50  # the ratio of the two splits' numbers that causes a warning
LOOKED_AT = 256  # training inputs, where they stay in a file or a sample is enough


@dataclass(frozen=True)
class Remedies:
    """The advice in warnings. Each reader has other settings, and a warning names only those that exist.

    Args:
        inputs: For inputs that are far from scaled; empty if the reader wants no such warning.
        labels: The same for a regression's large labels.
        gaps: For classes without examples, besides numbering them anew; `{classes}` stands for their number.
    """

    inputs: str = ""
    labels: str = ""
    gaps: str = ""


NO_REMEDIES = Remedies()


def assembled(
    train: Examples,
    test: Examples,
    labels: Kind,
    classes: int | None = None,
    *,
    names: Mapping[str, int] | None = None,
    tokens: bool = False,
    arguments: tuple[Argument, ...] = (),
    sha256: str = "",
    columns: Sequence[Column] = (),
    notes: Sequence[str] = (),
    encoding: Encoding = NO_ENCODING,
    remedies: Remedies = NO_REMEDIES,
    form: Mapping[str, Any] | None = None,
    name_of: tuple[NameOf, NameOf] = (None, None),
) -> DataSet:
    """Return the data set, with labels converted by their kind.

    `names` gives the number of each named class. They, `columns`, `notes` and `encoding` make the `Description`.
    `form` has further fields of the data set, those of padded texts. `name_of` names each split's examples in errors.

    Raises:
        ValueError: A label does not fit, or the splits do not fit each other.
    """
    kind, like = kind_of(train.y, labels), train.y
    label_shape = like.shape[1:] if like.ndim > 2 else ()
    # All counted pixels of a mini-batch weigh the same, as in torch.
    by_token = labels in ("tokens", "next_token") or (kind == "positions" and bool(label_shape))
    padding = padding_label(train.y, test.y) if kind == "positions" else IGNORED
    train = _rounded(train, converted(train.y, kind, "train, example", like, by_token, name_of[0]))
    test = _rounded(test, converted(test.y, kind, "test, example", like, by_token, name_of[1]))
    if train.shape != test.shape:
        raise InputError(f"test: got examples of shape {test.shape}; expected {train.shape}, as those of train")
    seen = train.x if train.in_memory else train.x[seeded_sample(len(train), LOOKED_AT)]
    least = train.y.shape[1] if train.y.dtype.kind == "f" else 1 + max(int(train.y.max()), int(test.y.max()))
    if train.y.dtype.kind == "f" and classes not in (None, least):
        raise bad_value("classes", classes, f"{least}, the numbers of a label; or labels='classes'")
    if classes is not None and classes < least:
        raise bad_value("classes", classes, f"at least {least}: there are labels up to {least - 1}")
    _warn_of_scales(seen, test.x)
    sample = seen[:: max(1, len(seen) // LOOKED_AT)]
    has_ids = tokens or bool(arguments) or (kind == "positions" and not label_shape and not (sample % 1).any())
    if remedies.inputs and not has_ids and (unscaled := unscaled_inputs(sample)):
        warnings.warn(f"train: {unscaled}; {remedies.inputs}", stacklevel=3)
    if remedies.labels and kind == "numbers" and (large := large_labels(train.y)):
        warnings.warn(f"train: {large}; {remedies.labels}", stacklevel=3)
    doubts: tuple[str, ...] = ()
    if kind == "classes":
        if classes is None:
            are_floats = labels == "auto" and like.dtype.kind == "f"
            doubts = _check_gaps(np.union1d(train.y, test.y), least, remedies.gaps, are_floats)
        _warn_of_labels(train.y, test.y, names or {})
    if kind == "positions" and not label_shape and seen.ndim == 2 and seen.shape[1] >= train.y.shape[1]:
        # A lower bound, which has decided the size of stored models.
        ids = seen if train.in_memory else train.x[:LOOKED_AT]
        least = max(least, _vocabulary(ids, train.y[: len(ids)], test.x))
    criterion = {"numbers": "mean_squared_error", "binary": BINARY}.get(kind, "cross_entropy")
    called = tuple(name for name, _ in sorted((names or {}).items(), key=lambda pair: pair[1]))
    description = Description(tuple(columns), called, tuple(notes), encoding=encoding, doubts=doubts)
    data = DataSet(
        train, test, classes or least, sha256, criterion, tokens, arguments, description, label_shape=label_shape
    )
    open_classes = classes is None and kind in ("classes", "positions")
    data = replace(data, by_token=by_token, open_classes=open_classes, **form or {})
    data = replace(data, padding_label=padding)
    return data if sha256 else replace(data, sha256=_digest(data))


def _rounded(given: Examples, y: Labels) -> Examples:
    """Return the examples with float32 inputs and the converted labels y. Set aside what rounding has changed."""
    found = replace(given, y=y)
    if given.in_memory and given.x.dtype != np.float32:
        found = replace(found, x=given.x.astype(np.float32))
        if not np.array_equal(found.x, given.x):
            found = found.with_original("x", SetAside(given.x))
    if y.dtype.kind == "f" and given.y.size == y.size and not np.array_equal(y.ravel(), given.y.ravel()):
        found = found.with_original("y", SetAside(given.y.reshape(y.shape).astype(np.float64)))
    return found


def with_float64_inputs(data: DataSet, read: Callable[[], DataSet]) -> DataSet:
    """Return a file's data set with the function that reads the file again in float64, for runs in that type."""
    train = data.train.with_original("x", partial(_inputs_of, read, "train"))
    return replace(data, train=train, test=data.test.with_original("x", partial(_inputs_of, read, "test")))


def _inputs_of(read: Callable[[], DataSet], split: str) -> Inputs:
    with filtered_warnings("ignore"):  # the first reading has shown them
        return getattr(read(), split).in_float64().x[:]


def _vocabulary(x: Inputs, y: Labels, test_x: Inputs) -> int:
    """Return the number of tokens if labels are the next tokens, else 0."""
    x, test_x = x[:, : y.shape[1]], test_x[:, : y.shape[1]]
    follow = ((x[:, 1:] == y[:, :-1]) | (y[:, :-1] == IGNORED)).all()
    return 1 + int(max(x.max(), test_x.max())) if follow else 0


def _digest(data: DataSet) -> str:
    """Hash all that a data set holds. Stored runs know one input with one class by its arrays alone."""
    found = hashlib.sha256(f"{data.classes}\n".encode())
    for array in (data.train.x, data.train.y, data.test.x, data.test.y, data.train.owners, data.test.owners):
        if array is not None:
            found.update(f"{array.shape}\n".encode())
            found.update(np.ascontiguousarray(array).data)
    if data.targets != "classes" or data.tokens or data.arguments:
        inputs = [(argument.name, argument.shape, argument.kind) for argument in data.arguments]
        found.update(f"{data.targets} {data.tokens} {inputs}".encode())
    if data.label_shape or data.criterion == BINARY:
        found.update(f"{data.label_shape} {data.criterion}".encode())
    flags = {"by token": data.by_token, "shifted": data.shifted, "open padding": data.open_padding, "trims": data.trims}
    found.update("".join(name for name, holds in flags.items() if holds).encode())
    if data.padding_label != IGNORED:
        found.update(f"padding label {data.padding_label}".encode())
    if data.tokens and data.pad_id is not None:
        found.update(f"pad id {data.pad_id}".encode())
    return found.hexdigest()


def _warn_of_scales(train: Inputs, test: Inputs) -> None:
    """Warn if one split seems to hold bytes and the other numbers up to 1: only bytes are scaled."""
    largest = [float(np.abs(x).max()) for x in (train, test)]
    if max(largest) > ANOTHER_SCALE * min(largest) > 0:
        warnings.warn(
            f"the inputs of train go up to {largest[0]:g}, those of test up to {largest[1]:g}; scale both alike",
            stacklevel=4,
        )


def _check_gaps(found: Labels, classes: int, remedy: str, are_floats: bool) -> tuple[str, ...]:
    """Warn of empty classes. Return a doubt instead if only the lack of fractions has made classes of floats."""
    empty = classes - len(found)
    advice = "number them from 0 on without gaps"
    if remedy:
        advice += f", or {remedy.format(classes=classes)}"
    # Classes are often counted from 1, or are two digits out of ten.
    if are_floats and empty > 1 and len(found) > 2:
        got = f"whole numbers as floats, which make {classes} classes, {empty} of them without examples"
        return (f"labels: got {got}; expected a sign that they are classes: give them as integers, {advice}",)
    if empty:
        warnings.warn(f"the labels make {classes} classes, {empty} of them without examples; {advice}", stacklevel=4)
    return ()


def _warn_of_labels(train: Labels, test: Labels, names: Mapping[str, int]) -> None:
    """Warn of test labels without a training example."""
    known, unseen = np.unique(train), np.setdiff1d(test, train)
    called = {number: name for name, number in names.items()}
    if len(unseen):
        new, old = (_listed(called.get(label, label) for label in some.tolist()) for some in (unseen, known))
        warnings.warn(
            f"test: got labels that no training example has, {new}; expected labels of train, {old}. No model can "
            "learn the others",
            stacklevel=4,
        )


def _listed(labels: Iterable[object]) -> str:
    shown = [*map(repr, labels)]
    return ", ".join(shown[:LISTED]) + (f" and {len(shown) - LISTED} more" if len(shown) > LISTED else "")
