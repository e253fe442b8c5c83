"""Custom data sets: convert those of torch and Hugging Face to arrays, for all replicas or one each."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from dsgd.data.adapters.client_splits import ClientSplits
from dsgd.data.adapters.frame_sources import doubts_of_transform, of_tables
from dsgd.data.adapters.frames import image_doubts, opened
from dsgd.data.adapters.torch_sources import of_torch
from dsgd.data.lazy.choice import DRAWN_ANEW, doubts_of_reading_once
from dsgd.data.lazy.data_set import Wishes, lazy_data_set
from dsgd.data_arrays.columns import digest_of
from dsgd.data_arrays.conversion.items import returned_by
from dsgd.data_arrays.conversion.labels import Kind
from dsgd.data_arrays.conversion.padding import TextSettings
from dsgd.data_arrays.conversion.spellings import LetterCase
from dsgd.data_arrays.conversion.whole_arrays import Pairs
from dsgd.data_arrays.examples import DataSet
from dsgd.ensemble.kernels.arguments import IDS
from dsgd.errors import InputError, KnobError, bad_value


@dataclass(frozen=True)
class Own:
    """A data set in memory, as `from_torch` and `from_hugging_face` return it.

    It is identified by its origin `of`, the hash of its examples and its number of classes.
    """

    of: str
    sha256: str
    data: DataSet = field(repr=False, compare=False)
    # Always empty. Stored runs have it in the digest of any code that reads a data set.
    _readings: tuple[()] = field(default=(), kw_only=True, repr=False, compare=False)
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

    def with_doubts(self, *doubts: str) -> Own:
        """Return the data set with further reasons to refuse a training."""
        return replace(self, data=self.data.with_doubts(*doubts))

    def with_notes(self, *notes: str) -> Own:
        """Return the data set with further notes on what its reader did."""
        return replace(self, data=self.data.with_notes(*notes))


def from_torch(
    train: Any,
    test: Any,
    classes: int | None = None,
    *,
    labels: Kind = "auto",
    tokens: bool | None = None,
    limit: int | None = None,
    lazy: bool | None = None,
    workers: int | None = None,
    inputs: Sequence[str] | None = None,
    pad_id: int | None = None,
    letter_case: LetterCase = "auto",
) -> Own:
    """Convert PyTorch data to a dataset, with options such as the label type and lazy loading.

    If you need no option, pass `task=(train, test)`. dsgd reads all examples into memory, unless their transforms or
    sampler are random. It samples the mini-batches itself.

    Args:
        train: A Dataset or any other object with `__len__` and `__getitem__`, an IterableDataset, a DataLoader, any
            iterable of examples, or a function that returns one. Wrap whole tensors x and y in a `TensorDataset`.
            An example is (x, y), (x1, x2, y), or a mapping of the model's arguments and "labels". x is a tensor, an
            array or a PIL image; uint8 is scaled to [0, 1], and such images get their channels first. Tokenised
            texts, mappings with "input_ids", may differ in length. Keys with text are kept as columns for partitions.
        test: The test data, in the same forms.
        classes: The number of classes; by default the largest label determines it.
        labels: The label type, by default inferred from the training labels: "classes" for class indices from 0; "soft"
            for class probabilities; "numbers" for regression targets of any shape; "binary" for 0 and 1 in any shape,
            as in multi-label classification; "positions" for a class per position or pixel, where `-100` is ignored;
            "tokens" for the same with equal weight per token; "next_token" for language modelling on tokenised texts or
            rows of ids.
        tokens: Pass x to the model as integers. This is the default for integer inputs with a label per position.
        limit: The maximum number of examples to read per split, as for infinite streams.
        lazy: Load examples on demand, with new random transforms in every step. This needs a map-style Dataset, or a
            DataLoader of one, whose sampler, collator and workers then apply. By default dsgd does so if two reads of
            the training data differ. False reads the data once, and so keeps one draw of all that is random.
        workers: The number of processes that prefetch; by default the DataLoader's, or else 0. It implies `lazy`.
        inputs: The keys of a mapping that the model receives. Other keys with one number or string are kept as columns.
        pad_id: The id of the padding token. By default dsgd uses the id that the texts have where their
            `attention_mask` is 0, or else the pad id of the collator, or else that of the model.
        letter_case: The rule for the string labels of tokenised texts, as in `from_hugging_face`.

    Returns:
        A dataset for the setting `task`.

    Raises:
        ValueError: An example does not fit the others, or the splits number their classes in two ways (`class_to_idx`).

    >>> import torch
    >>> from torch.utils.data import TensorDataset
    >>> import dsgd
    >>> x, ratings = torch.randn(200, 5), torch.arange(200) % 5
    >>> train, test = TensorDataset(x[:160], ratings[:160]), TensorDataset(x[160:], ratings[160:])
    >>> data = dsgd.data.from_torch(train, test, labels="numbers")  # a regression, although the labels are integers
    >>> result = dsgd.train(task=data, n=4, lr=0.01, steps=5)
    """
    of = "list" if isinstance(train, Pairs) else type(train).__name__  # as folders name arrays
    texts = TextSettings(labels, inputs, pad_id, letter_case=letter_case)
    return _of_sources(of, {"train": train}, {"test": test}, classes, texts, tokens, limit, lazy, workers)


def per_replica(
    trains: Sequence[Any] | Mapping[Any, Any],
    test: Any = None,
    classes: int | None = None,
    *,
    tests: Sequence[Any] | Mapping[Any, Any] | None = None,
    labels: Kind = "auto",
    tokens: bool | None = None,
    limit: int | None = None,
    lazy: bool | None = None,
    workers: int | None = None,
    inputs: Sequence[str] | None = None,
    pad_id: int | None = None,
    letter_case: LetterCase = "auto",
) -> Own:
    """Convert one PyTorch dataset per client, with the options of `from_torch`.

    The datasets may differ in size. If you need no option, pass `task={"Lima": (train, test), ...}`.

    Args:
        trains: Each client's training data, in any form that `from_torch` takes. A mapping names the clients, and each
            goes to the node of its name.
        test: The common test data.
        classes: The number of classes; by default the largest label determines it.
        tests: Each client's test data, in place of `test`. The metric `accuracy` then also evaluates each replica on
            its client's test set. A client whose entry is None, empty or missing from a mapping gets NaN.
        labels: The label type, as in `from_torch`.
        tokens: Pass the inputs to the model as integers, as in `from_torch`.
        limit: The maximum number of examples to read from each dataset.
        lazy: Load examples on demand, as in `from_torch`.
        workers: The number of processes that prefetch. It implies `lazy`.
        inputs: The keys of a mapping that the model receives, as in `from_torch`.
        pad_id: The id of the padding token, as in `from_torch`.
        letter_case: The rule for the string labels of tokenised texts, as in `from_hugging_face`.

    Returns:
        A dataset for the setting `task`.

    Raises:
        ValueError: An example does not fit the others; the message names it.

    >>> import torch
    >>> from torch.utils.data import TensorDataset
    >>> import dsgd
    >>> lima, oslo, test = (TensorDataset(torch.randn(size, 5), torch.arange(size) % 3) for size in (90, 60, 30))
    >>> data = dsgd.data.per_replica({"Lima": lima, "Oslo": oslo}, test, limit=80)
    >>> dsgd.train(task=data, n=2, steps=5).nodes.class_counts.sum(axis=1).tolist()
    [80, 60]
    """
    if not isinstance(trains, Sequence | Mapping) or not trains:
        raise KnobError("trains", f"got {type(trains).__name__} without data sets; expected a list, one per replica")
    if (test is None) == (tests is None) or (isinstance(tests, Sequence) and len(tests) != len(trains)):
        raise InputError(f"expected either `test`, data for all replicas, or `tests`, a list of {len(trains)}")
    if isinstance(test, list) and test and _is_data_set(test[0]):
        raise KnobError("test", "got a list of data sets; expected one for all, or the list as tests=")
    clients = ClientSplits(trains, test, tests)
    of = f"{len(trains)} replicas"
    texts = TextSettings(labels, inputs, pad_id, letter_case=letter_case)
    return _of_sources(of, clients.trains, clients.tests, classes, texts, tokens, limit, lazy, workers, clients.mark)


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
    letter_case: LetterCase = "auto",
    validation: bool = True,
    lazy: bool | None = None,
) -> Own:
    """Convert two splits of a Hugging Face dataset, or two data frames, to a dataset.

    Tokenised texts need no column names: dsgd finds and pads "input_ids" and the tokenizer's other columns. All columns
    with one string or number per example are kept for partitions.

    Args:
        dataset: A `DatasetDict`, a mapping of data frames or of dicts of columns, a folder from `save_to_disk`, or a
            name for `datasets.load_dataset`, which may download it. If tokenised texts have only one split, a random
            tenth becomes the test set.
        x: The input column of images or arrays, several columns with one number each, or the columns that a text model
            receives.
        y: The label column. String labels are numbered in sorted order.
        train: The name of the training split.
        test: The name of the test split. If there is no "test", dsgd uses "validation" or "valid". If the dataset has a
            test split too, a split with one of these two names becomes the validation set.
        classes: The number of classes; by default the largest label determines it.
        labels: The label type, as in `from_torch`. "next_token" needs no label column.
        pad_id: The id of the padding token. By default dsgd uses the id that the texts have where their
            `attention_mask` is 0, or else the pad id of the model.
        letter_case: "auto" takes the labels yes and Yes for one class, and refuses to train on labels such as a and A.
            "ignore" joins these too, and "keep" joins none.
        validation: Use a validation split beside the test split. False leaves it out.
        lazy: Load images or numbers on demand, as in `from_torch`. By default dsgd does so if the training split has a
            random `set_transform`.

    Returns:
        A dataset for the setting `task`.

    Raises:
        ModuleNotFoundError: A name or folder is given, and datasets is not installed.
        ValueError: A split, a column or a value is missing or does not fit.

    >>> import dsgd
    >>> train = {"width": [0.2, 0.8, 0.3, 0.9], "weight": [0.1, 1.5, 0.1, 1.8], "fruit": ["cherry", "apple"] * 2}
    >>> test = {"width": [0.1, 0.7], "weight": [0.1, 1.4], "fruit": ["cherry", "apple"]}
    >>> data = dsgd.data.from_hugging_face({"train": train, "test": test}, x=["width", "weight"], y="fruit")
    >>> result = dsgd.train(task=data, n=2, batch_size=2, steps=5)
    """
    named = isinstance(dataset, str | Path)
    splits = opened(dataset) if named else dataset
    texts = TextSettings(labels, None, pad_id, of_table=True, letter_case=letter_case)

    def read(lazily: bool) -> Own:
        data = of_tables(splits, (train, test), x, y, classes, texts, validates=validation, lazy=lazily)
        if named:
            data = data.with_doubts(*image_doubts(dataset, splits))
        return Own(str(dataset) if named else type(dataset).__name__, data.sha256, data)

    return read_as_needed(read, partial(doubts_of_transform, splits, train, x, y, texts), lazy)


def read_as_needed(
    read: Callable[[bool], Own], find_doubts: Callable[[], list[str]], lazy: bool | None, workers: int | None = None
) -> Own:
    """Read data lazily or into memory: as the user says, or else lazily if one draw of them would be doubtful.

    Args:
        read: Reads the data; lazily if its argument is True.
        find_doubts: Returns the doubts about one draw of the data; nothing if they are not random.
        lazy: The user's choice, or None.
        workers: The user's number of processes for lazy reading, or None.
    """
    wants_memory = lazy is not None and not lazy
    if wants_memory and workers is not None:
        raise bad_value("workers", workers, "none with lazy=False: such data are read once, into memory")
    if lazy or workers is not None:
        return read(True)
    if wants_memory or not (doubts := find_doubts()):
        return read(False)

    try:
        unread = read(True)
        _check_unmasked(unread.data)
    except InputError as error:
        obstacle = f"lazy reading has failed ({error})"
    else:
        return unread.with_notes(DRAWN_ANEW)
    return read(False).with_doubts(*doubts, obstacle)


def _check_unmasked(data: DataSet) -> None:
    """Raise InputError for texts with a label per token. A later draw may leave a text without any label."""
    if data.targets == "positions" and any(argument.name == IDS for argument in data.arguments):
        raise InputError("got texts with a label per token; for more draws, repeat them by ConcatDataset([texts] * 10)")


def _of_sources(
    of: str,
    trains: Mapping[str, Any],
    tests: Mapping[str, Any],
    classes: int | None,
    texts: TextSettings,
    tokens: bool | None,
    limit: int | None,
    lazy: bool | None,
    workers: int | None,
    mark: Callable[[DataSet], DataSet] = lambda data: data,
) -> Own:
    """Convert torch sources by their names in messages. `mark` adds their clients to the data set."""
    if lazy is None:  # a function is called once, although its data are both compared and read
        trains = {name: returned_by(source) for name, source in trains.items()}
        tests = {name: returned_by(source) for name, source in tests.items()}

    def read(lazily: bool) -> Own:
        if lazily:
            wishes = Wishes(workers, classes, texts.labels, tokens, limit)
            data = mark(_lazily(trains, tests, wishes, texts.inputs, texts.pad_id))
        else:
            data = mark(of_torch(trains, tests, classes, texts, tokens, limit, one_draw=lazy is not None))
        return Own(of, data.sha256, data)

    return read_as_needed(read, partial(doubts_of_reading_once, trains, tests), lazy, workers)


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
    return lazy_data_set(trains, tests, wishes)
