"""Recognise the kind of a user's labels, and convert them: classes, soft labels, numbers, or a class a position."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Literal, get_args

import numpy as np
import numpy.typing as npt

from dsgd.data_arrays.conversion.values import MOST_CLASSES, read_label
from dsgd.ensemble.kernels.criteria import IGNORED, Targets
from dsgd.errors import InputError, bad_value

Kind = Literal["auto", "classes", "soft", "numbers", "positions", "tokens", "binary", "next_token"]
Array = npt.NDArray[Any]

SUM_TOLERANCE = 1e-2  # of probabilities that were saved in 16 bits
UNLABELLED = -1  # in the data sets of Hugging Face


def check_kind(kind: str) -> None:
    """Raise ValueError for an unknown kind of labels."""
    if kind not in get_args(Kind):
        raise bad_value("labels", kind, f"one of {', '.join(get_args(Kind))}")


def label_array(label: Any) -> Array:
    """Return one label as an array. One number and one row lose their axes of length 1; an image keeps them."""
    array = np.asarray(label)
    return array if array.squeeze().ndim > 1 else array.squeeze()


def stacked(labels: Sequence[Any], at: str) -> Array:
    """Return labels as one array (N, ...). Raise InputError for one that is unlike the first, or no number."""
    arrays = [label_array(label) for label in labels]
    for i, array in enumerate(arrays):
        if array.dtype.kind not in "buif":
            raise InputError(f"{at} {i}: got the label {array.tolist()!r}; expected a class by its number, or numbers")
        if array.shape != arrays[0].shape:
            raise InputError(f"{at} {i}: got a label of shape {array.shape}; expected {arrays[0].shape}, as the first")
    return np.stack(arrays)


def kind_of(y: Array, kind: Kind) -> Targets | Literal["binary"]:
    """Return the kind that was named, or else the one that the training labels show."""
    if kind == "tokens" or kind == "next_token":
        return "positions"
    if kind != "auto":
        return kind
    if y.ndim == 1:
        return "numbers" if y.dtype.kind == "f" and np.mean(np.nan_to_num(y) % 1 != 0) > 0.5 else "classes"
    if y.ndim == 2 and np.mean(_are_probabilities(y)) > 0.9:  # a few wrong rows are named, not taken for a regression
        return "soft"
    # As in torch, a mask of whole numbers has two classes, and one of floats has a logit per pixel.
    if (y.ndim == 2 or y.dtype.kind == "f") and ((y == 0) | (y == 1)).all():
        return "binary"
    return "numbers" if y.dtype.kind == "f" else "positions"


def padding_label(*splits: Array) -> int:
    """Return the negative number that pads rows of labels (N, T). Readers may have added -100 beside it."""
    found = [y[(y <= -1) & (y > -MOST_CLASSES) & (y != IGNORED)] for y in splits if y.ndim == 2]
    return next((int(labels[0]) for labels in found if labels.size), IGNORED)


NameOf = Callable[[int], str] | None  # names the example of a row, if the rows are joined from several sources


def converted(
    y: Array, kind: Targets | Literal["binary"], at: str, like: Array, by_token: bool = False, name_of: NameOf = None
) -> Array:
    """Return labels of a kind as a data set holds them; `like` are those of training. Errors name the example.

    Where tokens weigh equally (`by_token`), some examples may have no label that counts.
    """
    if kind == "soft" and y.ndim == 1 and like.ndim == 2:  # trained on a teacher's predictions, tested on classes
        y = converted(y, "classes", at, y, name_of=name_of)[:, None] == np.arange(like.shape[1])
    fits = {"classes": y.ndim == 1, "soft": y.ndim == 2, "positions": y.ndim > 1}.get(kind, True)
    if not fits or not y.size or y.shape[1:] != like.shape[1:]:
        shapes = "one number" if kind == "classes" else "a row of numbers"
        wanted = f"{like.shape[1:]}, as in training" if y.shape[1:] != like.shape[1:] else shapes
        raise InputError(f"{at} 0: got a label of shape {y.shape[1:]}; expected {wanted}, for labels that are {kind}")
    if kind == "positions" and (padding := padding_label(y)) != IGNORED:
        y = np.where(y == padding, IGNORED, y)
    with np.errstate(over="ignore", invalid="ignore"):
        rows = y.reshape(len(y), -1).astype(np.float32)
        are_classes = (rows >= 0) & (rows < MOST_CLASSES) & (rows % 1 == 0)
    fine, wanted = {
        "classes": (are_classes[:, 0], "the number of a class"),
        "soft": (_are_probabilities(rows), "probabilities whose sum is 1"),
        "numbers": (np.isfinite(rows).all(axis=1), "finite numbers"),
        "binary": (((rows == 0) | (rows == 1)).all(axis=1), "only 0 and 1"),
        "positions": (
            (are_classes | (rows == IGNORED)).all(axis=1) & are_classes.any(axis=None if by_token else 1),
            f"at each position the number of a class, or at some {IGNORED} (in rows, any one negative number)",
        ),
    }[kind]
    if kind == "classes" and (y == UNLABELLED).all() and not (like == UNLABELLED).all() and len(y) > 1:
        raise unlabelled(at.split(",")[0])
    if not fine.all():
        first = int(fine.argmin())
        example = name_of(first) if name_of else f"{at} {first}"
        raise InputError(f"{example}: {_refusal(y[first], kind, wanted)}")
    if kind == "positions":
        return y.reshape(rows.shape).astype(np.int64)
    return y.astype(np.int64) if kind == "classes" else rows


def unlabelled(split: str) -> InputError:
    """Return the refusal of a test split whose labels are kept secret."""
    wanted = "a split with labels, such as test='validation' in from_hugging_face, or task.test=validation"
    return InputError(f"{split}: got -1 for every label, as the test splits of GLUE have; expected {wanted}")


def _refusal(label: Array, kind: str, wanted: str) -> str:
    if kind == "classes":
        try:
            read_label(label.item())
        except InputError as error:
            remedy = ": filter the rows in which -1 means no label" if label.item() == UNLABELLED else ""
            return f"{error}{remedy}; or labels='numbers' for a regression"
    if kind == "soft" and np.isin(label, (0, 1)).all():
        wanted += "; or labels='binary' for multi-label classification"
    return f"got the label {np.array2string(label.ravel(), threshold=8)}; expected {wanted}"


def _are_probabilities(rows: Array) -> Array:
    return (rows >= 0).all(axis=1) & (np.abs(rows.sum(axis=1, dtype=np.float64) - 1) < SUM_TOLERANCE)
