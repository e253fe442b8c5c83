"""Recognise the kind of a user's labels, and convert them: classes, soft labels, numbers, or a class a position."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, get_args

import numpy as np
import numpy.typing as npt

from dsgd.data.conversion.values import MOST_CLASSES, read_label
from dsgd.ensemble.kernels.criteria import IGNORED, Targets
from dsgd.errors import InputError, bad_value

ArrayKind = Literal["auto", "classes", "soft", "numbers", "positions", "tokens"]
Kind = Literal[ArrayKind, "next_token"]  # which makes labels of the inputs
Array = npt.NDArray[Any]

SUM_TOLERANCE = 1e-2  # of probabilities that were saved in 16 bits
UNLABELLED = -1  # in the data sets of Hugging Face


def check_kind(kind: str, kinds: object = Kind) -> None:
    """Raise ValueError for an unknown kind of labels."""
    if kind not in get_args(kinds):
        raise bad_value("labels", kind, f"one of {', '.join(get_args(kinds))}")


def stacked(labels: Sequence[Any], at: str) -> Array:
    """Return labels as one array (N,) or (N, k). Raise InputError for one that is unlike the first, or no number."""
    arrays = [np.asarray(label).squeeze() for label in labels]
    for i, array in enumerate(arrays):
        if array.dtype.kind not in "buif":
            raise InputError(f"{at} {i}: got the label {array.tolist()!r}; expected a class by its number, or numbers")
        if array.shape != arrays[0].shape:
            raise InputError(f"{at} {i}: got a label of shape {array.shape}; expected {arrays[0].shape}, as the first")
    return np.stack(arrays)


def kind_of(y: Array, kind: Kind) -> Targets:
    """Return the kind that was named, or else the one that the training labels show."""
    if kind == "tokens" or kind == "next_token":
        return "positions"
    if kind != "auto":
        return kind
    if y.ndim == 1:
        return "numbers" if y.dtype.kind == "f" and np.mean(np.nan_to_num(y) % 1 != 0) > 0.5 else "classes"
    if y.ndim == 2 and np.mean(_are_probabilities(y)) > 0.9:  # a few wrong rows are named, not taken for a regression
        return "soft"
    if np.isin(y, (0, 1)).all():
        raise InputError("labels: got rows of 0 and 1; expected labels='positions', or 'numbers' with a loss for them")
    return "numbers" if y.dtype.kind == "f" else "positions"


def converted(y: Array, kind: Targets, at: str, like: Array, by_token: bool = False) -> Array:
    """Return labels of a kind as a data set holds them; `like` are those of training. Errors name the example.

    Where tokens weigh equally (`by_token`), some examples may have no label that counts.
    """
    if kind == "soft" and y.ndim == 1 and like.ndim == 2:  # trained on a teacher's predictions, tested on classes
        y = converted(y, "classes", at, y)[:, None] == np.arange(like.shape[1])
    axes = {"classes": (1,), "numbers": (1, 2)}.get(kind, (2,))
    if y.ndim not in axes or not y.size or y.shape[1:] != like.shape[1:]:
        shapes = " or ".join(("one number", "a row of numbers")[count - 1] for count in axes)
        wanted = f"{like.shape[1:]}, as in training" if y.shape[1:] != like.shape[1:] else shapes
        raise InputError(f"{at} 0: got a label of shape {y.shape[1:]}; expected {wanted}, for labels that are {kind}")
    with np.errstate(over="ignore", invalid="ignore"):
        rows = y.reshape(len(y), -1).astype(np.float32)
        are_classes = (rows >= 0) & (rows < MOST_CLASSES) & (rows % 1 == 0)
    fine, wanted = {
        "classes": (are_classes[:, 0], "the number of a class"),
        "soft": (_are_probabilities(rows), "probabilities whose sum is 1"),
        "numbers": (np.isfinite(rows).all(axis=1), "finite numbers"),
        "positions": (
            (are_classes | (rows == IGNORED)).all(axis=1) & are_classes.any(axis=None if by_token else 1),
            f"at each position the number of a class, or at some {IGNORED}",
        ),
    }[kind]
    if kind == "classes" and (y == UNLABELLED).all() and not (like == UNLABELLED).all() and len(y) > 1:
        raise unlabelled(at.split(",")[0])
    if not fine.all():
        first = int(fine.argmin())
        raise InputError(f"{at} {first}: {_refusal(y[first], kind, wanted)}")
    return rows if kind in ("soft", "numbers") else y.astype(np.int64)


def unlabelled(split: str) -> InputError:
    """Return the refusal of a test split whose labels are kept secret."""
    wanted = "a split with labels, such as test='validation' in from_hugging_face"
    return InputError(f"{split}: got -1 for every label, as the test splits of GLUE have; expected {wanted}")


def _refusal(label: Array, kind: Targets, wanted: str) -> str:
    if kind == "classes":
        try:
            read_label(label.item())
        except InputError as error:
            remedy = ": filter the rows in which -1 means no label" if label.item() == UNLABELLED else ""
            return f"{error}{remedy}; or labels='numbers' for a regression"
    return f"got the label {np.array2string(label, threshold=8)}; expected {wanted}"


def _are_probabilities(rows: Array) -> Array:
    return (rows >= 0).all(axis=1) & (np.abs(rows.sum(axis=1, dtype=np.float64) - 1) < SUM_TOLERANCE)
