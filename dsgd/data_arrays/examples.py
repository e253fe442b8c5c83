"""The data set types: training and test examples as arrays, and the hash of their source."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import Any, Protocol

import numpy as np
import numpy.typing as npt

from dsgd.data_arrays.columns import NO_COLUMNS, Columns
from dsgd.data_arrays.described import Description
from dsgd.data_arrays.originals import Original
from dsgd.data_arrays.representatives import seeded_sample
from dsgd.declarations import declared
from dsgd.ensemble.kernels.arguments import IDS, Argument, Call, pad_id_of, takes_texts
from dsgd.ensemble.kernels.criteria import BINARY, IGNORED, REGRESSIONS, Targets
from dsgd.ensemble.kernels.module_copies import embeds_tokens
from dsgd.ensemble.kernels.outputs import OutputLayout
from dsgd.errors import KnobError, bad_value

Pixels = npt.NDArray[np.uint8]
Inputs = npt.NDArray[np.float32]
Labels = npt.NDArray[np.int64]

INSPECTED_ROWS = 1024  # of labels in a file
DARKEST_OF = 256  # the images among which black is looked for


@dataclass(frozen=True)
class InputTraits:
    """The optional attributes of inputs or labels that stay in a file, or in a torch data set that is read when needed.

    Args:
        subset: A method that returns some of the rows, by slice, indices or mask, without reading them.
        weights: The weights (N,) by which mini-batches draw the rows; None takes each once in an epoch.
        softens: True if mini-batches come with a probability for each class, although an example has one class.
        drawn: True if a row differs from one mini-batch to the next, so that a copy in memory would be other data.
        large: True if `Examples.loaded` must leave the rows unread.
        unrounded: The same rows, read as float64; None if their source is not float64.
    """

    subset: Callable[[slice | npt.NDArray[Any]], Inputs] | None = None
    weights: npt.NDArray[np.float64] | None = None
    softens: bool = False
    drawn: bool = False
    large: bool = False
    unrounded: Inputs | None = None


@dataclass(frozen=True, eq=False)
class Examples:
    """Inputs and labels as arrays. All users of a data set share them: do not write into them.

    Args:
        x: The inputs in float32, such as (N, channels, height, width) or (N, features). Those of the task `arrays` stay
            in their file, and can only be indexed along the first axis.
        y: The labels: classes in int64, (N,) or (N, positions); or probabilities or numbers in float32, (N, outputs).
            Those of a large text or token file stay in it, as its inputs do.
        owners: The replica that each example belongs to, (N,); None if a partition decides.
        columns: Values beside the examples, such as a domain, by which a partition may share them.
    """

    x: Inputs
    y: npt.NDArray[Any]
    owners: Labels | None = None
    columns: Columns = field(default=NO_COLUMNS, kw_only=True, repr=False, metadata={"dsgd_digest": False})

    def __len__(self) -> int:
        return len(self.y)

    @property
    def shape(self) -> tuple[int, ...]:
        """Return the shape of one input."""
        return self.x.shape[1:]

    @property
    def in_memory(self) -> bool:
        """False if the inputs stay in a file."""
        return isinstance(self.x, np.ndarray)

    @property
    def labels_in_memory(self) -> bool:
        """False if the labels stay in a file too. They are then tokens, without padding."""
        return isinstance(self.y, np.ndarray)

    @property
    def inspected_labels(self) -> npt.NDArray[Any]:
        """Return the labels that a check may scan: all, or the first rows of those in a file."""
        return self.y if self.labels_in_memory else self.y[:INSPECTED_ROWS]

    def subset(self, chosen: slice | npt.NDArray[Any]) -> Examples:
        """Return some of the examples, by slice, indices or mask; inputs in a file stay there."""
        x, y = _subset(self.x, chosen), _subset(self.y, chosen)
        owners = None if self.owners is None else self.owners[chosen]
        return Examples(x, y, owners, columns=self.columns.subset(chosen, len(self)))

    def loaded(self) -> Examples:
        """Return the examples with all inputs in memory, unless they are declared too `large` for that."""
        if self.in_memory or declared(InputTraits, self.x).large:
            return self
        return Examples(self.x, self.y, self.owners, columns=self.columns).mapped(np.asarray)

    def mapped(self, change: Callable[[Inputs], Inputs]) -> Examples:
        """Return the examples with the inputs `change(x)` in memory. A run in float64 applies it to the originals."""
        changed = replace(self, x=change(self.x[:]), y=np.asarray(self.y))
        rounded = any(name == "x" for name, _, _ in self.columns.originals)
        if not rounded and declared(InputTraits, self.x).unrounded is None:
            return changed
        return changed.with_original("x", partial(_mapped_original, self, change))

    def with_original(self, name: str, load: Callable[[], npt.NDArray[Any]]) -> Examples:
        """Return the examples with a function that loads their "x" or "y" as it was before rounding to float32."""
        others = (one for one in self.columns.originals if one[0] != name)
        added = name, Original(getattr(self, name), load), np.arange(len(self))
        return replace(self, columns=replace(self.columns, originals=(*others, added)))

    def with_user_rows(self, rows: Labels, size: int) -> Examples:
        """Return the examples with their `rows` among the `size` rows of the user's data. Subsets keep them."""
        return replace(self, columns=replace(self.columns, user_rows=rows, user_size=size))

    def in_float64(self) -> Examples:
        """Return the examples for a run in float64: inputs and labels that came in float64 are not rounded."""
        unread = declared(InputTraits, self.x).unrounded
        arrays = {"x": self.x if unread is None else unread, "y": self.y}
        for name, original, rows in self.columns.originals:
            # A data set around this one may have put other numbers in their place.
            if isinstance(arrays[name], np.ndarray) and np.array_equal(arrays[name], original.rounded[rows]):
                arrays[name] = original.exact()[rows]
        return Examples(arrays["x"], arrays["y"], self.owners, columns=self.columns)


def _subset(rows: npt.NDArray[Any], chosen: slice | npt.NDArray[Any]) -> npt.NDArray[Any]:
    unread = declared(InputTraits, rows).subset
    return unread(chosen) if unread else rows[chosen]


def _mapped_original(examples: Examples, change: Callable[[Inputs], Inputs]) -> Inputs:
    return change(examples.in_float64().x[:])


@dataclass(frozen=True, eq=False)
class DataSet:
    """Training and test examples, with the loss that fits them.

    Args:
        train: The training examples.
        test: The test examples.
        classes: The number of classes; labels are below it. In a regression, that of the numbers to predict.
        sha256: The hash of the complete source.
        criterion: The loss of one example. "cross_entropy" is that of the model's output and the label; "squared_error"
            is |output - one-hot label + 1 / classes|^2 / 2; "signed_squared_error" is (f - y)^2 of the one output f and
            y = -1, +1 for the labels 0, 1; "mean_squared_error" is the mean of (output - target)^2 over the outputs,
            and "half_squared_error" half of it; "output" is the model's output itself; "binary_cross_entropy" compares
            logits with targets that are 0 or 1.
        tokens: True if inputs are windows of tokens, numbers below `classes`, which only a language model can read.
        arguments: The several inputs of an example, which stand side by side in a row of x; empty if it has one.
        description: The names of inputs and classes, and notes on how the data were read. No hash contains them.
        by_token: With a label for each position: True if every counted label of a batch weighs the same, as in torch
            and Hugging Face; False if every example does.
        shifted: True if the labels were moved one position to the left when the data were read, so that each label is
            the next token.
        open_classes: True if `classes` is only a lower bound, from the labels: a model may have more outputs.
        validation: The validation examples, which are neither trained nor tested on; None if there are none.
        trims: True if a forward pass may drop the trailing positions at which the `attention_mask` is 0 for all of its
            examples.
        pad_id: If the one input is a row of token ids, the id that marks padding; -1 for texts without any. A module
            that takes an `attention_mask` then gets it.
        open_padding: True if texts were padded with 0 because no pad id was known. If a module's configuration has a
            pad id, the module gets texts that are padded with that id instead.
        stacked: The columns of tokenised texts that are stacked in x, (N, columns, T). If a module's `forward` has
            arguments with their names, it gets each column as a separate argument.
        label_shape: The shape of a label with several axes, such as a mask; y holds it as one row. Else empty.
        padding_label: The negative number that padded the labels as they were given. y holds -100 in its place.
    """

    train: Examples
    test: Examples
    classes: int
    sha256: str
    criterion: str = "cross_entropy"
    tokens: bool = False
    arguments: tuple[Argument, ...] = ()
    description: Description = field(default=Description())
    by_token: bool = False
    shifted: bool = False
    open_classes: bool = False
    validation: Examples | None = None
    trims: bool = False
    pad_id: int | None = None
    open_padding: bool = False
    stacked: tuple[Argument, ...] = ()
    label_shape: tuple[int, ...] = field(default=(), kw_only=True)
    padding_label: int = field(default=IGNORED, kw_only=True, metadata={"dsgd_digest": False})

    def with_notes(self, *notes: str) -> DataSet:
        """Return the data set with further notes on what its reader did."""
        return replace(self, description=replace(self.description, notes=(*self.description.notes, *notes)))

    def with_doubts(self, *doubts: str) -> DataSet:
        """Return the data set with further reasons to refuse a training."""
        return replace(self, description=replace(self.description, doubts=(*self.description.doubts, *doubts)))

    def with_reach(self, reach: int) -> DataSet:
        """Return the data set with the number of following rows that a row overlaps."""
        return replace(self, description=replace(self.description, reach=reach))

    @property
    def targets(self) -> Targets:
        """Return the kind of the labels: classes, soft, numbers or positions."""
        if self.criterion in (*REGRESSIONS, BINARY):
            return "numbers"
        return "classes" if self.train.y.ndim == 1 else "soft" if self.train.y.dtype.kind == "f" else "positions"

    @cached_property
    def is_binary(self) -> bool:
        """Return True for two classes, and for numbers that are all 0 or 1."""
        if self.targets == "numbers":
            return all(((part.y == 0) | (part.y == 1)).all() for part in (self.train, self.test))
        return self.targets != "soft" and self.criterion == "cross_entropy" and self.classes == 2

    def call(self, module: object, threshold: float | None = None) -> Call:
        """Return the way to hand these inputs to a module. dsgd's language models take tokens as they are stored.

        With the `threshold` of a binary loss, one output stands for two classes.
        """
        threshold = threshold if self.targets != "numbers" and self.is_binary else None
        texts = not self.label_shape and any(argument.name == IDS for argument in self.arguments)
        layout = OutputLayout(self.targets, self.label_shape or self.train.y.shape[1:], threshold, texts)
        if self.stacked and takes_texts(module, [argument.name for argument in self.stacked]):
            return Call(arguments=self.stacked, layout=layout)
        masks = self.pad_id is not None and takes_texts(module)
        pad_id = self.pad_id if masks else pad_id_of(module) if self.open_padding else None
        return Call(self.tokens and not embeds_tokens(module), self.arguments, pad_id=pad_id, layout=layout)

    @property
    def float64_digest(self) -> str:
        """Return what identifies the data of a run in float64 beside `sha256`; empty if nothing was rounded."""
        splits = [split for split in (self.train, self.test, self.validation) if split is not None]
        unread = any(declared(InputTraits, split.x).unrounded is not None for split in splits)
        return "unread" * unread + "".join(one.sha256 for split in splits for _, one, _ in split.columns.originals)

    @cached_property
    def black(self) -> list[float]:
        """Return the lowest value of each channel among the first training images."""
        return self.train.x[:DARKEST_OF].min(axis=(0, 2, 3)).tolist()

    @cached_property
    def _sampled_black(self) -> list[float]:
        """Return `black` of data that may not be shuffled."""
        return self.train.x[seeded_sample(len(self.train), DARKEST_OF)].min(axis=(0, 2, 3)).tolist()

    @property
    def labels(self) -> Labels:
        """Return the labels that occur, ascending; some classes may have no example."""
        if self.targets != "classes":
            raise KnobError("source", f"got labels that are {self.targets}; expected one class for each example")
        return np.union1d(self.train.y, self.test.y)

    @property
    def outputs(self) -> int:
        """Return the number of outputs that a model of these examples needs."""
        return 1 if self.criterion == "signed_squared_error" else self.classes


class DataSource(Protocol):
    """A data set by name: a frozen dataclass whose fields are its parameters.

    `DataTraits` lists what a data set may declare besides.
    """

    def load(self) -> DataSet:
        """Load the data set; a second call should take it from memory."""


@dataclass(frozen=True)
class DataTraits:
    """The optional attributes of a data set, with their defaults.

    Args:
        alike: For a randomly generated dataset, a value that is equal for all draws of the same sizes, such as the
            first of these draws. Runs that differ only in the draw can then train together, as rows of one matrix.
    """

    alike: DataSource | None = None


def standardised(pixels: Pixels, mean: npt.ArrayLike, std: npt.ArrayLike) -> Inputs:
    """Return (pixels / 255 - mean) / std in float32; `mean` and `std` are numbers, or of shape (channels, 1, 1)."""
    x = pixels.astype(np.float32)
    x /= 255
    x -= np.asarray(mean, np.float32)
    x /= np.asarray(std, np.float32)
    return x


def check_train_size(train_size: int | None, available: int) -> None:
    """Raise ValueError unless `train_size` is None (all) or between 1 and `available` examples."""
    if train_size is not None and not 1 <= train_size <= available:
        raise bad_value("train_size", train_size, f"1 to {available}, or leave it out to train on all")
