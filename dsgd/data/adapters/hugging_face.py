"""A Hugging Face data set as a task, by its name or its folder."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import InitVar, dataclass, field, replace
from functools import lru_cache, partial
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np

from dsgd.data.adapters import frames
from dsgd.data.adapters.custom import from_hugging_face
from dsgd.data.adapters.frame_sources import USUAL_X, USUAL_Y, with_test_rows
from dsgd.data.adapters.hub import open_splits
from dsgd.data.changes import Versions
from dsgd.data.download import Downloadable
from dsgd.data_arrays.conversion.labels import Kind
from dsgd.data_arrays.conversion.origins import naming_rows
from dsgd.data_arrays.conversion.spellings import LetterCase
from dsgd.data_arrays.encoding import Scale
from dsgd.data_arrays.examples import DataSet, Labels, Pixels
from dsgd.declarations import FIRST_VALUE
from dsgd.ensemble.kernels.arguments import IDS
from dsgd.errors import KnobError, bad_value
from topologies.arguments import check_name
from topologies.formats.files import version
from topologies.formats.named_edges import LETTER_CASES

GREY = ("1", "L", "LA")  # Pillow's modes
LARGEST_SIZE = 1024
BATCH_ROWS = 128  # of encoded images that are taken from Arrow at once
WATCHED_FILES = 100  # of a folder, for changes while a program runs; it may have a file for each image


@dataclass(frozen=True)
class HuggingFace(Downloadable):
    """A Hugging Face data set of images, numbers or tokenised texts, by name or folder; needs the extra `hub`.

    Images are standardised per channel. If some have colour, all become RGB. A validation split beside the test split
    becomes the validation set.

    - `path`: a name on the Hub, such as zh-plus/tiny-imagenet, or a local folder
    - `config`: the configuration (subset), if the data set has several
    - `revision`: a commit, tag or branch on the Hub
    - `x`: the input column, or a list of columns; by default the only column of images, or the tokens
    - `y`: the label column; by default label, or else the only `ClassLabel`
    - `train`: the training split
    - `test`: the test split; by default test, validation or valid, or a random tenth of the only split
    - `labels`: the kind of the labels, as in `from_torch`
    - `size`: resize images to this height and width
    - `validation`: use a validation split beside the test split; false leaves it out
    - `letter_case`: auto takes the labels yes and Yes for one, and asks about a and A; ignore joins these; keep none
    - `download`: download the data set if it is not in the cache
    """

    path: str
    config: str | None = None
    revision: str | None = None
    x: str | tuple[str, ...] | None = None
    y: str = USUAL_Y
    train: str = "train"
    test: str = "test"
    labels: Kind = "auto"
    size: int | None = None
    download: InitVar[bool] = False
    validation: bool = field(default=True, kw_only=True, metadata={FIRST_VALUE: True})
    letter_case: LetterCase = field(default="auto", kw_only=True, metadata={FIRST_VALUE: "auto"})

    def __post_init__(self, download: bool) -> None:
        self._permit(download)
        object.__setattr__(self, "path", str(self.path))
        if isinstance(self.x, list):
            object.__setattr__(self, "x", tuple(self.x))
        check_name("letter_case", self.letter_case, LETTER_CASES)
        if not self.path:
            raise bad_value("path", self.path, "a name on the Hub, or a folder")
        if self.size is not None and not 1 <= self.size <= LARGEST_SIZE:
            raise bad_value("size", self.size, f"1 to {LARGEST_SIZE}")

    def load(self) -> DataSet:
        """Load the data set. Raise FileNotFoundError if it is missing, ValueError if a split or column does not fit."""
        files = islice(Path(self.path).expanduser().absolute().rglob("*"), WATCHED_FILES)
        return _load(self, tuple((file, version(file)) for file in files))


@lru_cache(maxsize=2)
def _load(spec: HuggingFace, versions: Versions) -> DataSet:
    """Convert the data set; `versions` keeps outdated data from being taken out of the cache."""
    splits = open_splits(spec.path, spec.config, spec.revision, spec._may_download)
    if not isinstance(splits, Mapping):
        splits = {"train": splits}
    return _of_splits(spec, splits).with_doubts(*frames.image_doubts(spec.path, splits))


def _of_splits(spec: HuggingFace, splits: Mapping[str, Any]) -> DataSet:
    whole = frames.split_of(splits, spec.train)
    has_default_test = spec.test == "test" and spec.train != "test"
    if len(splits) > 1 or not has_default_test:
        return _convert(spec, _used_splits(spec, splits))

    def convert(trained: Labels, tested: Labels) -> DataSet:
        return _convert(spec, {spec.train: whole.select(trained), "test": whole.select(tested)})

    with naming_rows(lambda: _convert(spec, {spec.train: whole, "test": whole})):
        return with_test_rows(len(whole), convert)


def _convert(spec: HuggingFace, splits: Mapping[str, Any]) -> DataSet:
    images = [name for name, kind in splits[spec.train].features.items() if type(kind).__name__ == "Image"]
    x = spec.x or (images[0] if len(images) == 1 else USUAL_X)
    y = _label_column(spec, splits[spec.train].features)
    _check_default_columns(spec, splits, images, y)
    read = partial(
        from_hugging_face, x=x, y=y, train=spec.train, test=spec.test, labels=spec.labels, letter_case=spec.letter_case
    )

    if x in images:
        with suppress(_HasColour):
            data = read(_with_uniform_images(splits, str(x), y, "L", spec.size)).load()
            validation = frames.validated_by(splits, spec.train, frames.tested_on(splits, spec.test))
            # Colour counts also in a validation split that was ignored before its end.
            unread = _decode(splits[validation], str(x)) if validation and data.validation is None else ()
            if all(image.mode in GREY for image in unread if image):
                return _standardise(data)
        return _standardise(read(_with_uniform_images(splits, str(x), y, "RGB", spec.size)).load())
    if spec.size:
        raise bad_value("size", spec.size, "none, since x is no column of images")
    return read(splits).load()


def _label_column(spec: HuggingFace, features: Mapping[str, Any]) -> str:
    """Return `y`, or the only `ClassLabel` if the default is missing. Texts have their own rules for labels."""
    are_texts = IDS in features or spec.labels == "next_token"
    if spec.y != USUAL_Y or USUAL_Y in features or are_texts:
        return spec.y
    inputs = spec.x if isinstance(spec.x, tuple) else (spec.x,)
    columns = [name for name, kind in features.items() if type(kind).__name__ == "ClassLabel"]
    return columns[0] if len(columns) == 1 and columns[0] not in inputs else spec.y


def _check_default_columns(spec: HuggingFace, splits: Mapping[str, Any], images: Sequence[str], y: str) -> None:
    """Name the parameter to set if a default does not fit. Tokenised texts need neither column."""
    columns = splits[spec.train].column_names
    if IDS in columns:
        return
    if spec.x is None and len(images) != 1 and USUAL_X not in columns:
        raise bad_value("x", None, f"one or a list of {', '.join(columns)}; tokenise raw text first")
    if y not in columns and spec.labels != "next_token":
        raise bad_value("y", y, f"one of {', '.join(columns)}")


def _used_splits(spec: HuggingFace, splits: Mapping[str, Any]) -> dict[str, Any]:
    """Return the splits for training and test by name, and a validation split if there is one."""
    test = frames.tested_on(splits, spec.test)
    used = {name: frames.split_of(splits, name) for name in (spec.train, test)}
    validation = frames.validated_by(splits, spec.train, test)
    if spec.validation and validation and {*splits[validation].column_names} >= {*used[test].column_names}:
        used[validation] = splits[validation]
    return used


def _with_uniform_images(splits: Mapping[str, Any], x: str, y: str, mode: str, size: int | None) -> dict[str, Any]:
    """Return the splits as columns, in which all images have the same channels and size."""
    for name, table in splits.items():
        frames.check_columns(table, [x, y], name)
    columns = {}
    for name, table in splits.items():
        images = _Images(table, x, mode, size)
        columns[name] = _Columns({y: table[y], **frames.values_of(table), x: images}, table.features)
    return columns


class _Columns(dict[str, Any]):
    """The columns of a split, with its `features`, which name the classes."""

    def __init__(self, columns: Mapping[str, Any], features: Mapping[str, Any]) -> None:
        super().__init__(columns)
        self.features = features


class _HasColour(Exception):
    """Ends the reading of images as grey ones at the first that has colour."""


@dataclass(frozen=True)
class _Images:
    """A column of images that are converted as they are read."""

    table: Any
    column: str
    mode: str
    size: int | None

    def __len__(self) -> int:
        return len(self.table)

    def __iter__(self) -> Iterator[Pixels]:
        from PIL.Image import Resampling

        first = None
        for row, image in enumerate(_decode(self.table, self.column)):
            if image and self.mode == "L" and image.mode not in GREY:
                raise _HasColour
            if image is None or image.mode[0] in "IF":  # Pillow would clip deeper pixels
                got = f"the mode {image.mode}" if image else "no image"
                raise KnobError("x", f"got {got} in row {row}; expected an image of 8 bits per channel")
            image = image.convert(self.mode)
            if self.size:
                image = image.resize((self.size, self.size), Resampling.BILINEAR)
            first = first or image.size
            if image.size != first:
                raise KnobError("size", f"got none for images of {first} and {image.size} pixels; expected one for all")
            yield np.asarray(image)


def _decode(table: Any, column: str) -> Iterator[Any]:
    """Yield the images of `table[column]`, without the library's slow formatting of each row."""
    feature = replace(table.features[column], decode=True)
    for batch in table.select_columns(column).with_format("arrow").iter(BATCH_ROWS):
        for cell in batch[column].to_pylist():
            yield None if cell is None else feature.decode_example(cell)


def _standardise(data: DataSet) -> DataSet:
    """Standardise each channel by the training images, in place: a copy may take gigabytes."""
    x = data.train.x
    mean = x.mean(axis=(0, 2, 3), dtype=np.float64)
    squares = np.einsum("nchw,nchw->c", x, x, dtype=np.float64) / x[:, 0].size
    # Rounded, so that all machines get the same inputs.
    deviation = np.sqrt(np.maximum(squares - mean**2, 0)).round(4)
    deviation[deviation == 0] = 1
    scale = Scale(mean.round(4)[:, None, None].tolist(), deviation[:, None, None].tolist())
    validation = [] if data.validation is None else [data.validation.x]
    for images in (x, data.test.x, *validation):
        images -= np.asarray(scale.mean)
        images /= np.asarray(scale.deviation)
    encoding = replace(data.description.encoding, scales=(scale,))
    sha256 = hashlib.sha256(f"{data.sha256} standardised".encode()).hexdigest()
    return replace(data, sha256=sha256, description=replace(data.description, encoding=encoding))
