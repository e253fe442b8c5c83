"""Make examples of tokenised texts: choose the model's inputs, and pad all splits on the right to one length.

Padding on the right moves no token, so a model that heeds the mask computes what it would for the texts as they came.
"""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from dsgd.data_arrays.columns import columns_of
from dsgd.data_arrays.conversion.items import Several
from dsgd.data_arrays.conversion.labels import Array, Kind, stacked
from dsgd.data_arrays.conversion.spellings import LetterCase
from dsgd.data_arrays.conversion.stacking import Read, by_column, read_examples, room_for_rows
from dsgd.data_arrays.conversion.text_labels import TextLabels, text_labels
from dsgd.data_arrays.conversion.token_labels import (
    ANSWERS,
    DECODER_IDS,
    SHIFTED_UNASKED,
    check_labelled,
    kind_of_labels,
    labels_of,
    next_tokens,
)
from dsgd.data_arrays.conversion.token_rows import TokenRow, TokenRows
from dsgd.data_arrays.conversion.values import check_ids, read_input
from dsgd.data_arrays.examples import Examples
from dsgd.ensemble.kernels.arguments import IDS, MASK, Argument
from dsgd.ensemble.kernels.criteria import IGNORED
from dsgd.errors import InputError, bad_value
from topologies.arguments import check_name
from topologies.formats.named_edges import LETTER_CASES

# What tokenizers and collators make for a model. Other columns of a table are no inputs, unless they are named.
MODEL_INPUTS = (
    *(IDS, MASK, "token_type_ids", "position_ids", "global_attention_mask", "bbox", "pixel_values"),
    *(DECODER_IDS, "decoder_attention_mask"),
)
BOOKKEEPING = ("special_tokens_mask", "offset_mapping", "word_ids", "overflowing_tokens", "length", *ANSWERS)
NO_ID = -1  # as the pad id of texts without padding


@dataclass(frozen=True)
class TextSettings:
    """The user's arguments for tokenised texts.

    Args:
        labels: The kind of the labels.
        inputs: The keys that the model gets; by default they are found.
        pad_id: The id that pads; by default it is found.
        of_table: True for the columns of a table, False for items that were written for a model.
        longest: The most tokens of a validation text, which must not widen the other splits; None for no limit.
        letter_case: The spellings of a label that are one class.
    """

    labels: Kind
    inputs: Sequence[str] | None = None
    pad_id: int | None = None
    of_table: bool = False
    longest: int | None = None
    letter_case: LetterCase = field(default="auto", compare=False)

    def __post_init__(self) -> None:
        check_name("letter_case", self.letter_case, LETTER_CASES)
        if self.pad_id is not None and not (isinstance(self.pad_id, int | np.integer) and self.pad_id >= 0):
            raise bad_value("pad_id", self.pad_id, "the id of a token, as in tokenizer.pad_token_id")


@dataclass(frozen=True)
class TextForm:
    """What became of the texts, beside their arrays. `DataSet` explains the fields from `pad_id` on."""

    labels: Kind
    classes: TextLabels = field(default_factory=TextLabels)
    notes: tuple[str, ...] = ()
    pad_id: int | None = None
    open_padding: bool = False
    trims: bool = False
    shifted: bool = False


def padded_texts(splits: Sequence[TokenRows], trained: int, settings: TextSettings) -> tuple[list[Read], TextForm]:
    """Return the examples of each split, and their form. The first `trained` splits decide the kind of the labels.

    Raises:
        ValueError: A text lacks an input or its label, or the labels are not of their kind.
    """
    rows = [row for split in splits for row in split.rows]
    kind = kind_of_labels([row for split in splits[:trained] for row in split.rows], settings.labels)
    for split in splits:
        check_labelled(split, kind)
    if _are_ready(splits, kind, settings):
        items = ([(Several(tuple(row.numbers.items())), row.label, row.values) for row in one.rows] for one in splits)
        form = TextForm(settings.labels)
        return [read_examples(some, one.at) for some, one in zip(items, splits, strict=True)], form

    names = _inputs(rows[0], settings)
    _check_inputs(splits, names)
    _check_room(rows, len(names))
    lengthened = len({row.numbers[IDS].shape for row in rows}) > 1
    pad_id = _pad_id(splits, settings.pad_id)
    fills = {IDS: pad_id or 0, DECODER_IDS: pad_id or 0}
    inputs = {name: _padded([_input(row, name) for row in rows], fills.get(name, 0)) for name in names}
    # In texts of one length without a mask, only the user's word tells padding from tokens.
    mask = _padded([_mask_of(row, None if lengthened else settings.pad_id) for row in rows], False)
    ends = np.cumsum([len(split.rows) for split in splits])
    parts = [slice(end - len(split.rows), end) for split, end in zip(splits, ends, strict=True)]
    by_position = kind in ("positions", "tokens", "next_token")
    classes = TextLabels() if by_position else _text_classes(splits, trained, settings.letter_case)
    y = _labels(splits, parts, kind, inputs[IDS], mask, classes.numbers)
    _check_padding(splits, parts, kind, mask)

    if by_position and DECODER_IDS not in names and _are_translations(rows):
        # The model makes its decoder's inputs of the labels. If they are tags that were not aligned with the tokens,
        # another width makes a model without a decoder fail.
        y = np.pad(y, ((0, 0), (0, int(y.shape[1] == mask.shape[-1]))), constant_values=IGNORED)
        inputs["labels"] = y
    inputs, marks = _with_mask(inputs, mask, pad_id, kind)
    # The last columns of a mini-batch can be left out if every input is cut with them, and no label there counts.
    trims = MASK in inputs and mask.ndim == 2 and all(one.shape == mask.shape for one in inputs.values())
    trims &= DECODER_IDS not in inputs and "labels" not in inputs
    if trims and by_position:
        trims = not (np.roll(y, int(kind == "next_token"), axis=1) != IGNORED)[_is_behind(mask)].any()

    aside = [
        name for name in dict.fromkeys([*rows[0].numbers, *rows[0].values]) if name not in (*inputs, MASK, "label")
    ]
    notes = [SHIFTED_UNASKED] * (kind == "next_token" != settings.labels)
    notes += [f"padded to {mask.shape[-1]:,} tokens"] * lengthened
    notes += [f"no inputs: {', '.join(aside)}"] * bool(aside)
    guessed = lengthened and pad_id is None and MASK in inputs
    form = TextForm(kind, classes, tuple(notes), marks, guessed, trims, shifted=kind == "next_token")
    return [_read(split, inputs, y, part) for split, part in zip(splits, parts, strict=True)], form


def _are_ready(splits: Sequence[TokenRows], kind: Kind, settings: TextSettings) -> bool:
    """True for examples that torch could stack and a model take as they are. They are read as any other mappings."""
    if settings != TextSettings(settings.labels) or kind == "next_token" or settings.labels == "tokens":
        return False
    rows = [row for split in splits for row in split.rows]
    if any(row.others or not isinstance(row.label, np.ndarray) for row in rows):
        return False
    forms = {tuple((key, cell.shape) for key, cell in row.numbers.items()) for row in rows}
    labels = [{row.label.squeeze().shape for row in split.rows} for split in splits]
    if kind != "tokens" and labels[-1] == {()}:  # soft labels may be tested on classes
        labels = labels[:-1]
    empty = any(row.label.ndim and (row.label == IGNORED).all() for row in rows)
    return len(forms) == len(set().union(*labels)) == 1 and not empty


def _inputs(first: TokenRow, settings: TextSettings) -> list[str]:
    """Return the keys that the model gets, the tokens first."""
    if settings.inputs is not None:
        names = list(settings.inputs)
    elif settings.of_table:
        names = [name for name in MODEL_INPUTS if name in first.numbers]
    else:
        names = [name for name, cell in first.numbers.items() if cell.ndim and name not in BOOKKEEPING]
    return [IDS, *(name for name in names if name != IDS)]


def _check_inputs(splits: Sequence[TokenRows], names: Sequence[str]) -> None:
    """Raise InputError for an input that is missing, or whose shape differs in a way that padding does not mend."""
    first = splits[0].rows[0].numbers
    for split in splits:
        for i, row in enumerate(split.rows):
            ids = row.numbers[IDS]
            if ids.dtype.kind == "f" and (ids % 1).any():
                raise InputError(f"{split.at} {i}: got fractions as tokens; expected whole numbers")
            for name in (*names, *([MASK] if MASK in row.numbers else [])):
                if (cell := row.numbers.get(name)) is None:
                    given = f"numbers for {', '.join(row.numbers)}"
                    raise InputError(f"{split.at} {i}: got {given}; expected some for the input {name!r} too")
                like, by_token = first.get(name, cell), cell.shape[: ids.ndim] == ids.shape
                if name == MASK and cell.shape != ids.shape:
                    raise InputError(
                        f"{split.at} {i}: got a mask of shape {cell.shape}; expected {ids.shape}, as {IDS}"
                    )
                if cell.ndim != like.ndim or not (by_token or cell.shape == like.shape or name.startswith("decoder_")):
                    wanted = f"{like.shape}, as the first, or an entry for each token"
                    raise InputError(f"{split.at} {i}: got {name} of shape {cell.shape}; expected {wanted}")


def _check_room(rows: Sequence[TokenRow], inputs: int) -> None:
    """Raise InputError if the padded inputs and labels would not fit into memory, as with one very long text."""
    longest = max(row.numbers[IDS].size for row in rows)
    if len(rows) * longest * (inputs + 1) * np.int64().nbytes > room_for_rows():
        remedy = "fewer or shorter ones: tokenise with truncation=True and a max_length"
        raise InputError(f"got {len(rows):,} texts of up to {longest:,} tokens, too many for memory; expected {remedy}")


def _input(row: TokenRow, name: str) -> Array:
    """Return one input of a text; an image of bytes beside it is scaled, as any other is."""
    cell = row.numbers[name]
    return read_input(cell) if cell.dtype == np.uint8 and cell.ndim > row.numbers[IDS].ndim else cell


def _pad_id(splits: Sequence[TokenRows], given: int | None) -> int | None:
    """Return the id that pads: the user's, that of padding in the texts, or a collator's; None if nothing tells."""
    if given is not None:
        return int(given)
    masked = (row.numbers for split in splits for row in split.rows if MASK in row.numbers)
    found = next((cells[IDS][cells[MASK] == 0][-1] for cells in masked if not cells[MASK].all()), None)
    return next((split.pad_id for split in splits if split.pad_id is not None), None) if found is None else int(found)


def _mask_of(row: TokenRow, pad_id: int | None) -> Array:
    if MASK in row.numbers:
        return row.numbers[MASK].astype(bool)
    return np.asarray(row.numbers[IDS] != (NO_ID if pad_id is None else pad_id))


def _padded(cells: Sequence[Array], fill: int) -> Array:
    """Stack arrays, each filled up at the end of every axis."""
    shape = [max(sizes) for sizes in zip(*{cell.shape for cell in cells}, strict=True)]
    kind = np.result_type(*{cell.dtype for cell in cells if cell.size} or [cells[0].dtype])
    padded = np.full((len(cells), *shape), fill, np.int64 if kind.kind in "iu" else kind)
    for i, cell in enumerate(cells):
        padded[i, ...][tuple(slice(size) for size in cell.shape)] = cell
    return padded


def _text_classes(splits: Sequence[TokenRows], trained: int, letter_case: LetterCase) -> TextLabels:
    """Number the labels that are texts. The first `trained` splits decide their spelling."""
    labels = [row.label for split in splits for row in split.rows]
    first_tested = sum(len(split.rows) for split in splits[:trained])
    return text_labels("label", labels[:first_tested], labels[first_tested:], letter_case)


def _labels(
    splits: Sequence[TokenRows], parts: Sequence[slice], kind: Kind, ids: Array, mask: Array, names: Mapping[str, int]
) -> Array:
    """Return the labels of all splits in one array. `names` has the class of each label that is a text."""
    labels = [row.label for split in splits for row in split.rows]
    if kind in ("positions", "tokens"):
        return _padded(labels, IGNORED)
    if kind != "next_token":
        numbered = [names.get(label, label) if isinstance(label, str) else label for label in labels]
        if names and not all(isinstance(label, str) for label in labels):
            raise InputError("labels: got names and numbers; expected names for all classes, or numbers")
        each = [stacked(numbered[part], split.at) for split, part in zip(splits, parts, strict=True)]
        if len(shapes := {one.shape[1:] for one in each}) > 1:
            raise InputError(f"labels: got the shapes {sorted(shapes)} in the splits; expected one shape")
        return np.concatenate(each)
    shifted = []
    for split, part in zip(splits, parts, strict=True):
        own = [found for row in split.rows if (found := labels_of(row)) is not None]
        given = _padded([*own, ids[0]], IGNORED)[:-1] if own else None  # as wide as the texts of all splits
        shifted.append(next_tokens(ids[part], mask[part], given, split.at.split(",")[0]))
    return np.concatenate(shifted)


def _check_padding(splits: Sequence[TokenRows], parts: Sequence[slice], kind: Kind, mask: Array) -> None:
    """Refuse a text without tokens that has a class, and warn where padding on the right hides the last token."""
    if kind in ("positions", "tokens", "next_token"):
        return
    for split, part in zip(splits, parts, strict=True):
        if len(empty := np.flatnonzero(~mask[part].reshape(len(split.rows), -1).any(axis=1))):
            raise InputError(f"{split.at} {empty[0]}: got a text without tokens; expected some: filter such rows")
    if not mask[..., 0].all() and not mask[..., -1].all():
        warnings.warn(
            "got texts that are padded on the left to several lengths, and pads them on the right to one; a model of "
            f"your own must find the last token by {MASK}, as Hugging Face's do by the pad id",
            stacklevel=2,
        )


def _are_translations(rows: Sequence[TokenRow]) -> bool:
    """True if the labels are texts of their own lengths, as those for an encoder and a decoder are."""
    return any(np.ndim(row.label) == 1 and row.label.shape != row.numbers[IDS].shape for row in rows)


def _is_behind(mask: Array) -> Array:
    """Return True for the positions behind the last token of their text."""
    return np.asarray(~np.logical_or.accumulate(mask[..., ::-1], axis=-1)[..., ::-1])


def _with_mask(
    inputs: Mapping[str, Array], mask: Array, pad_id: int | None, kind: Kind
) -> tuple[dict[str, Array], int | None]:
    """Return the inputs with a mask if they need one, and the id that marks the padding of tokens that stay alone."""
    if [*inputs] == [IDS]:
        if kind == "next_token" and (mask | _is_behind(mask)).all():  # no token of a causal model sees that padding
            return dict(inputs), None
        marks = NO_ID if mask.all() else pad_id
        if marks is not None and ((inputs[IDS] != marks) == mask).all() and mask.any(axis=-1).all():
            return dict(inputs), marks
    if mask.all() and MASK not in inputs:
        return dict(inputs), None
    # Attention to nothing is NaN in some models. No label of an empty text counts.
    attended = mask.astype(np.int64)
    if MASK in inputs:  # it may number the texts that are packed into a row
        attended = inputs[MASK].copy()
    attended[..., 0][~mask.any(axis=-1)] = 1
    return {**inputs, MASK: attended}, None


def _read(split: TokenRows, inputs: Mapping[str, Array], y: Array, part: slice) -> Read:
    """Return one split's examples, with the inputs side by side; tokens alone have no name."""
    name, arguments = split.at.split(",")[0], list[Argument]()
    for key, whole in inputs.items():
        cells = whole[part]
        if not cells.size or not np.isfinite(cells).all():
            raise InputError(f"{name}: got {key} without numbers, or some that are not finite; expected finite ones")
        argument = Argument(key, cells.shape[1:], "bool" if cells.dtype == bool else "float")
        if key == IDS or cells.dtype.kind == "i":
            check_ids(cells, name)
            argument = replace(argument, kind="long")
        arguments.append(argument)
    columns = columns_of(by_column([row.values for row in split.rows]))
    if len(inputs) == 1:
        x, arguments = inputs[IDS][part].astype(np.float32), [replace(arguments[0], name="")]
    else:
        blocks = [whole[part].reshape(len(split.rows), -1) for whole in inputs.values()]
        wide = any(block.dtype == np.float64 for block in blocks)
        x = np.concatenate(blocks, axis=1, dtype=np.float64 if wide else np.float32)
    return Read(Examples(x, y[part].copy(), columns=columns), tuple(arguments))
