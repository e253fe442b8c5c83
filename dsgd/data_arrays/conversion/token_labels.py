"""Find what the labels of tokenised texts mean, and make those for the next token as Hugging Face does."""

from __future__ import annotations

import hashlib
import math
import warnings
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from dsgd.data_arrays.conversion.labels import Array, Kind
from dsgd.data_arrays.conversion.token_rows import TokenRow, TokenRows
from dsgd.data_arrays.examples import DataSet
from dsgd.ensemble.kernels.arguments import IDS, MASK
from dsgd.ensemble.kernels.criteria import IGNORED
from dsgd.errors import InputError, bad_value

DECODER_IDS = "decoder_input_ids"
ANSWERS = ("completion_mask", "assistant_masks")  # of TRL and of chat templates: 1 for the tokens to learn
LOOKED_AT = 16  # examples that stay unread otherwise
SHIFTED_UNASKED = "labels that are the input tokens taken as labels='next_token'"
SAME_TOKENS = "labels that are the input tokens, without a shift"  # the note of a reader that was told so


def kind_of_labels(rows: Sequence[TokenRow], asked: Kind) -> Kind:
    """Return the kind that was asked for, or else "next_token" or "tokens" if the training texts show it."""
    if asked != "auto" or not all(map(has_positions, rows)):
        return asked
    if any(row.label.dtype.kind not in "iu" for row in rows) or max(row.label.size for row in rows) < 2:
        return "auto"
    aligned = all(row.label.shape == row.numbers[IDS].shape for row in rows)
    # A masked language model's labels are also tokens of the text, but most of them are hidden in its inputs.
    if aligned and DECODER_IDS not in rows[0].numbers:
        copies = all(((row.label == row.numbers[IDS]) | (row.label == IGNORED)).all() for row in rows)
        if copies and any((row.label != IGNORED).any() for row in rows):
            return "next_token"
    several_classes = len({row.label.shape for row in rows}) == 1 and all(np.isin(r.label, (0, 1)).all() for r in rows)
    return "auto" if several_classes and not aligned else "tokens"


def with_next_tokens(data: DataSet, asked: Kind) -> DataSet:
    """Shift labels that are the input tokens, unless another kind was `asked` for.

    A reader does not know the model. It leaves a note, by which a run refuses a model that may not be causal.
    """
    if data.shifted:
        return data
    if not copies_tokens(data):
        if asked == "next_token":
            raise bad_value("labels", asked, "it only for labels that are the input tokens, or for texts in memory")
        return data
    if asked not in ("auto", "next_token"):
        return data.with_notes(SAME_TOKENS)

    train, test = (replace(split, y=shifted_left(split.y)) for split in (data.train, data.test))
    classes = data.classes
    if data.open_classes:  # the tokens of a prompt are no labels
        classes = 1 + int(max(input_tokens(data, split.x[:]).max() for split in (train, test)))
    sha256 = hashlib.sha256(f"{data.sha256} shifted".encode()).hexdigest()
    data = replace(data, train=train, test=test, classes=classes, sha256=sha256)
    data = replace(data, tokens=not data.arguments, by_token=True, shifted=True)
    return data.with_notes(SHIFTED_UNASKED) if asked == "auto" else data


def copies_tokens(data: DataSet) -> bool:
    """True if every counted label is the input token at its position, as Hugging Face's unshifted labels are."""
    if data.targets != "positions" or data.label_shape or DECODER_IDS in input_names(data):
        return False
    for split in (data.train.subset(slice(LOOKED_AT)), data.train, data.test):
        ids = input_tokens(data, split.x[:])
        if ids.shape != split.y.shape or not ((ids == split.y) | (split.y == IGNORED)).all():
            return False
    return True


def input_tokens(data: DataSet, x: Array) -> Array:
    """Return the `input_ids` of some inputs x, or else their first input."""
    names = input_names(data)
    return input_called(data, x, IDS if IDS in names else names[0]) if names else x


def input_names(data: DataSet) -> list[str]:
    return [argument.name for argument in data.arguments]


def input_called(data: DataSet, x: Array, name: str) -> Array:
    """Return one of the several inputs that stand side by side in the rows of x."""
    place, sizes = input_names(data).index(name), [math.prod(argument.shape) for argument in data.arguments]
    return x[:, sum(sizes[:place]) : sum(sizes[: place + 1])].reshape(len(x), *data.arguments[place].shape)


def shifted_left(labels: Array) -> Array:
    """Return labels (N, T) in which each position has the label of the next, and the last has none."""
    return np.pad(labels[:, 1:], ((0, 0), (0, 1)), constant_values=IGNORED)


def has_positions(row: TokenRow) -> bool:
    """True if the text's label is a row of numbers."""
    return isinstance(row.label, np.ndarray) and row.label.ndim == 1


def check_labelled(split: TokenRows, kind: Kind) -> None:
    """Raise InputError for the first text whose label is missing, or cannot be of this kind."""
    for i, row in enumerate(split.rows):
        ids = row.numbers[IDS]
        if kind == "next_token":
            if ids.ndim > 1:
                raise InputError(f"{split.at} {i}: got tokens of shape {ids.shape}; expected one text, not a batch")
            if (labels_of(row) is None) != (labels_of(split.rows[0]) is None):
                raise InputError(f"{split.at} {i}: got labels for some texts only; expected them for all or none")
            if has_positions(row) and row.label.shape != ids.shape:
                wanted = "one for each, and -100 for those of a prompt; or labels='tokens' for an encoder and decoder"
                raise InputError(
                    f"{split.at} {i}: got {len(row.label)} labels for {len(ids)} tokens; expected {wanted}"
                )
        elif row.label is None:
            keys = ", ".join(dict.fromkeys([*row.numbers, *row.values]))
            wanted = "one called label or labels (from_hugging_face takes any as y=), or labels='next_token'"
            raise InputError(f"{split.at} {i}: got no label among {keys}; expected {wanted} for a language model")
        elif kind in ("tokens", "positions") and not has_positions(row):
            raise InputError(f"{split.at} {i}: got the label {row.label}; expected a row, for labels that are {kind}")


def labels_of(row: TokenRow) -> Array | None:
    """Return a text's own labels for a language model, or those that a mask of its answer makes; None without either.

    One class for the text, as a corpus of reviews has, is no such label.
    """
    if has_positions(row):
        return np.asarray(row.label)
    ids = row.numbers[IDS]
    masks = [row.numbers[name] != 0 for name in ANSWERS if name in row.numbers]
    if any(mask.shape != ids.shape for mask in masks):
        raise InputError(f"got a {' or '.join(ANSWERS)} of another length than its {len(ids)} tokens; expected as many")
    return np.where(np.all(masks, axis=0), ids.astype(np.int64), IGNORED) if masks else None


def next_tokens(ids: Array, mask: Array, labels: Array | None, at: str) -> Array:
    """Return the label of each position, (N, T): the token that follows, or -100.

    Args:
        ids: The padded tokens, (N, T).
        mask: False where they are padding.
        labels: The user's labels, padded with -100; by default the tokens that are no padding.
        at: The name of the split.
    """
    if labels is None:
        labels = np.where(mask, ids, IGNORED)
    counted = labels != IGNORED
    differ, follow = (labels != ids)[counted], (labels[:, :-1] == ids[:, 1:])[counted[:, :-1] & mask[:, 1:]]
    if differ.any() and follow.size and follow.all():
        raise InputError(f"{at}: got labels that are shifted already; expected labels='tokens' for them")
    if differ.sum() > differ.size / 2:
        wanted = "the tokens, or -100; labels='tokens' takes others, such as a masked language model's, unshifted"
        raise InputError(f"{at}: got labels that mostly differ from the tokens; expected {wanted}")
    if padding := int((counted & ~mask).sum()):
        warnings.warn(
            f"{at}: got {padding:,} labels where {MASK} is 0, which count, as in Hugging Face; set them to -100, "
            "or remove the labels and say labels='next_token'",
            stacklevel=2,
        )
    return shifted_left(labels)
