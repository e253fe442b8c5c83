"""Custom data sets: convert those of torch and Hugging Face to arrays, for all replicas or one each."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from dsgd.data.adapters.client_splits import ClientSplits
from dsgd.data.adapters.frame_sources import of_tables
from dsgd.data.adapters.frames import opened
from dsgd.data.adapters.torch_sources import of_torch
from dsgd.data.columns import digest_of
from dsgd.data.conversion.labels import Kind
from dsgd.data.conversion.padding import TextSettings
from dsgd.data.conversion.token_labels import copies_tokens
from dsgd.data.examples import DataSet
from dsgd.data.lazy.data_set import Wishes, lazy_data_set
from dsgd.errors import InputError, KnobError, bad_value


@dataclass(frozen=True)
class Own:
    """A data set in memory, as `from_torch` and `from_hugging_face` return it.

    It is identified by its origin `of`, the hash of its examples and its number of classes.
    """

    of: str
    sha256: str
    data: DataSet = field(repr=False, compare=False)
    # `data` with its labels as they came, and shifted, if the run's model chooses between the two
    _readings: tuple[DataSet, ...] = field(default=(), kw_only=True, repr=False, compare=False)
    _columns: str = field(default="", init=False, repr=False)  # so that no cache takes these examples with others
    _clients: tuple[tuple[str, ...], ...] = field(default=(), init=False, repr=False, metadata={"dsgd_digest": False})

    def __post_init__(self) -> None:
        splits = [split for split in (self.data.train, self.data.test, self.data.validation) if split is not None]
        if self.data.train.columns.owner_names:
            object.__setattr__(self, "_clients", tuple(split.columns.owner_names for split in splits))
        object.__setattr__(self, "_columns", digest_of(self.data.train.columns, self.data.test.columns))

    def load(self) -> DataSet:
        """Return the data set."""
        return self.data

    @property
    def has_two_readings(self) -> bool:
        """True if the labels are the input tokens, and the run's model decides if they are shifted."""
        return any(self.data is reading for reading in self._readings)

    def read_for(self, causal: bool) -> Own:
        """Return the one of the two readings for a causal language model, or that for any other model."""
        data = self._readings[causal]
        return self if data is self.data else replace(self, sha256=data.sha256, data=data)


def from_torch(
    train: Any,
    test: Any,
    classes: int | None = None,
    *,
    labels: Kind = "auto",
    tokens: bool | None = None,
    limit: int | None = None,
    lazy: bool = False,
    workers: int | None = None,
    inputs: Sequence[str] | None = None,
    pad_id: int | None = None,
) -> Own:
    """Convert torch data, such as torchvision's, for a run's `task`.

    The examples are read into memory, and dsgd draws the mini-batches. Likely mistakes cause a warning.

    Args:
        train: A Dataset, an IterableDataset, a DataLoader, any iterable of examples, or a function that returns one.
            An example is (x, y), (x1, x2, y), or a mapping of the model's arguments and "labels". x is a tensor, an
            array or a PIL image; uint8 is scaled to [0, 1], and such images get their channels first. Tokenised
            texts, mappings with "input_ids", may differ in length. Keys with text are kept as columns for partitions.
        test: The same for the test examples.
        classes: The number of classes; by default the largest label determines it.
        labels: "classes", numbers from 0 on; "soft", a probability for each class; "numbers" to regress, of any
            shape; "binary", any shape of 0 and 1, as in multi-label classification;
            "positions", a class for each position or pixel,
            -100 where none counts; "tokens", the same where every token weighs equally;
            or "next_token" for a language model, of texts or rows of ids. By default the training labels tell.
        tokens: True to give the model x as whole numbers. By default, whole numbers with labels for positions are.
        limit: The most examples to read of each split, for streams without end.
        lazy: True to read the examples when they are needed, with new draws of random transforms in every step. It
            takes a Dataset with indices, or a DataLoader of one, whose sampler, collator and workers then count.
        workers: With `lazy`, the number of processes that read ahead; by default the DataLoader's, or else 0.
        inputs: The keys of a mapping that the model gets. Others with one number or text are kept as columns.
        pad_id: The id that pads texts; by default that of their padding, of the collator, or of the model.

    Raises:
        ValueError: An example does not fit the others, or the splits number their classes in two ways (`class_to_idx`).
    """
    if lazy or workers is not None:
        wishes = Wishes(lazy, workers, classes, labels, tokens, limit)
        data = _lazily({"train": train}, {"test": test}, wishes, inputs, pad_id)
        return Own(type(train).__name__, data.sha256, data)
    readings = of_torch({"train": train}, {"test": test}, classes, TextSettings(labels, inputs, pad_id), tokens, limit)
    return _own(type(train).__name__, readings)


def per_replica(
    trains: Sequence[Any] | Mapping[Any, Any],
    test: Any = None,
    classes: int | None = None,
    *,
    tests: Sequence[Any] | Mapping[Any, Any] | None = None,
    labels: Kind = "auto",
    tokens: bool | None = None,
    limit: int | None = None,
    lazy: bool = False,
    workers: int | None = None,
    inputs: Sequence[str] | None = None,
    pad_id: int | None = None,
) -> Own:
    """Convert data of which each replica has its own, of any size. The other arguments are those of `from_torch`.

    Args:
        trains: The training data of each replica, in any form that `from_torch` takes. A mapping names the
            clients, and each goes to the node of its name.
        test: The test data of all.
        tests: Instead, the test data of each replica. The metric `accuracy` then also judges each on its own. A replica
            whose entry is None, empty or missing from a mapping gets NaN.

    Raises:
        ValueError: An example does not fit the others; the message names it.
    """
    if not isinstance(trains, Sequence | Mapping) or not trains:
        raise KnobError("trains", f"got {type(trains).__name__} without data sets; expected a list, one per replica")
    if (test is None) == (tests is None) or (isinstance(tests, Sequence) and len(tests) != len(trains)):
        raise InputError(f"expected either `test`, data for all replicas, or `tests`, a list of {len(trains)}")
    if isinstance(test, list) and test and _is_data_set(test[0]):
        raise KnobError("test", "got a list of data sets; expected one for all, or the list as tests=")
    clients = ClientSplits(trains, test, tests)
    readings: tuple[DataSet, ...]
    if lazy or workers is not None:
        wishes = Wishes(lazy, workers, classes, labels, tokens, limit)
        readings = (_lazily(clients.trains, clients.tests, wishes, inputs, pad_id),)
    else:
        readings = of_torch(clients.trains, clients.tests, classes, TextSettings(labels, inputs, pad_id), tokens, limit)
    return _own(f"{len(trains)} replicas", tuple(map(clients.mark, readings)))


def from_hugging_face(
    dataset: Any,
    x: str | Sequence[str] = "image",
    y: str = "label",
    *,
    train: str = "train",
    test: str = "test",
    classes: int | None = None,
    labels: Kind = "auto",
    pad_id: int | None = None,
) -> Own:
    """Convert two splits of a Hugging Face data set, for a run's `task`.

    Tokenised texts need no column names: "input_ids" and what belongs to them are found, and padded. All columns with
    one text or number are kept for partitions. A mapping of pandas frames works too.

    Args:
        dataset: The data set as an object; or the folder where `save_to_disk` saved it; or a name for
            `datasets.load_dataset`, which may download it. Of tokenised texts without a second split, a random tenth
            is the test set.
        x: A column of images or arrays, or several columns with one number each, or the columns that a model of
            texts gets.
        y: The column of classes; text labels are numbered in sorted order.
        train: The name of the split with the training examples.
        test: The name of the split with the test examples; "validation" or "valid" is taken if there is no "test".
        classes: The number of classes; by default the largest label determines it.
        labels: The kind of the labels, as in `from_torch`. "next_token" needs no column of them.
        pad_id: The id that pads texts; by default that of their padding, or of the model.

    Raises:
        ModuleNotFoundError: A name or folder is given, and datasets is not installed.
        ValueError: A split, a column or a value is missing or does not fit.
    """
    named = isinstance(dataset, str | Path)
    splits = opened(dataset) if named else dataset
    data = of_tables(splits, (train, test), x, y, classes, TextSettings(labels, None, pad_id, of_table=True))
    return Own(str(dataset) if named else type(dataset).__name__, data.sha256, data)


def _own(of: str, readings: tuple[DataSet, ...]) -> Own:
    return Own(of, readings[0].sha256, readings[0], _readings=readings if len(readings) > 1 else ())


def _is_data_set(item: Any) -> bool:
    """False for an example: a pair, a mapping, or a row of tokens."""
    return hasattr(item, "__len__") and not isinstance(item, tuple | list | Mapping) and getattr(item, "ndim", 0) != 1


def _lazily(
    trains: Mapping[str, Any],
    tests: Mapping[str, Any],
    wishes: Wishes,
    inputs: Sequence[str] | None,
    pad_id: int | None,
) -> DataSet:
    """Return a data set that is read when needed. Refuse what only the reader of texts in memory can do."""
    if inputs is not None:
        raise bad_value("inputs", inputs, "none with lazy=True: let the data set return only what the model takes")
    if pad_id is not None:
        raise bad_value("pad_id", pad_id, "none with lazy=True: texts are padded in memory")
    data = lazy_data_set(trains, tests, wishes)
    if wishes.labels == "auto" and copies_tokens(data):
        raise bad_value("lazy", True, "False for labels that are the input tokens: they are shifted in memory")
    return data
