"""Cut a UTF-8 text or a file of tokens into windows that do not overlap, without holding the file in memory."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

import numpy as np

from dsgd.data.builtin.token_files import TOKEN_ENDINGS, Integers, open_tokens
from dsgd.data.changes import Versions
from dsgd.data.described import Description
from dsgd.data.encoding import Encoding
from dsgd.data.examples import DataSet, Examples
from dsgd.ensemble.resources import host_memory
from dsgd.errors import KnobError, bad_value
from topologies.formats.texts import encoding_of

PACKED_ENDINGS = (".gz", ".bz2", ".xz", ".zst", ".zip")
CHUNK = 2**22  # characters that are decoded at once
CODE_POINTS = 0x110000
BYTES_PER_TOKEN = 12  # of a float32 input and an int64 label


@dataclass(frozen=True)
class _TokenFile:
    """A file of mapped `tokens`."""

    path: Path
    tokens: Integers

    @property
    def length(self) -> int:
        return len(self.tokens)

    def windows(self, starts: Iterable[int], width: int) -> Iterator[Integers]:
        return (self.tokens[start : start + width] for start in starts)


@dataclass(frozen=True)
class _TextFile:
    """A text of `length` characters. Each becomes the token at its code point in `tokens`."""

    path: Path
    length: int
    tokens: Integers

    def windows(self, starts: Iterable[int], width: int) -> Iterator[Integers]:
        chunks = _chunks(self.path)
        text, offset = "", 0  # the characters that have been decoded, from the file's character `offset` on
        for start in starts:
            while offset + len(text) < start + width:
                passed = min(len(text), start - offset)
                text = text[passed:] + next(chunks)
                offset += passed
            yield self.tokens[_code_points(text[start - offset : start - offset + width])]


@dataclass(frozen=True)
class _Span:
    """The tokens of one split: those from `start` to before `stop` in a file."""

    file: _TokenFile | _TextFile
    start: int
    stop: int

    def count_windows(self, context: int) -> int:
        return max(0, self.stop - self.start - 1) // context  # the last label is the token after the window


@dataclass(frozen=True)
class FileWindows:
    """The windows that were taken from a file, and the number of training windows that it has."""

    data: DataSet
    available: int


@lru_cache(maxsize=2)
def read_windows(
    file: str,
    test_file: str | None,
    context: int,
    train_size: int,
    test_size: int,
    token_dtype: str | None,
    versions: Versions,
) -> FileWindows:
    """Read at most `train_size` and `test_size` evenly spaced windows.

    The `versions` of the files keep a changed file from being taken out of the cache.

    Raises:
        KnobError: A file is missing, has another format, or is too short for one window of each split.
    """
    paths = {"file": Path(file)}
    if test_file is not None:
        paths["test_file"] = Path(test_file)
    files, characters = _open_files(paths, token_dtype)
    spans = _split(files, context)

    available = [span.count_windows(context) for span in spans]
    counts = min(train_size, available[0]), min(test_size, available[1])
    _check_memory(train_size, sum(counts) * context)
    train, test = (_read_examples(span, context, count) for span, count in zip(spans, counts, strict=True))

    digest = hashlib.sha256(f"{counts} {context} {characters}".encode())
    for split in (train, test):
        digest.update(split.x.data)
        digest.update(split.y[:, -1].tobytes())

    if characters:
        vocabulary = len(characters)
        notes = [f"{vocabulary:,} characters"]
        encoding = Encoding("characters")
    else:
        vocabulary = 1 + max(int(array.max()) for array in (train.x, train.y, test.x, test.y))
        notes = [f"tokens below {vocabulary:,}"]
        encoding = Encoding()
    for name, count, total in zip(("training", "test"), counts, available, strict=True):
        if count < total:
            notes.append(f"{count:,} of the file's {total:,} {name} windows")
    description = Description(classes=tuple(characters), notes=tuple(notes), encoding=encoding)
    data = DataSet(
        train,
        test,
        vocabulary,
        digest.hexdigest(),
        tokens=True,
        description=description,
        shifted=True,
        open_classes=True,
    )
    return FileWindows(data, available[0])


def _open_files(paths: dict[str, Path], token_dtype: str | None) -> tuple[Sequence[_TokenFile | _TextFile], str]:
    """Return the files for these parameters, and the sorted characters of texts; none for tokens."""
    for key, path in paths.items():
        if not path.is_file():
            raise bad_value(key, str(path), "a file that exists")
    are_tokens = {path.suffix.lower() in TOKEN_ENDINGS for path in paths.values()}
    if len(are_tokens) > 1:
        raise bad_value("test_file", str(paths["test_file"]), "the format of file: two texts, or two files of tokens")
    if True in are_tokens:
        return [_TokenFile(path, open_tokens(key, path, token_dtype)) for key, path in paths.items()], ""

    histograms = [_count_characters(key, path) for key, path in paths.items()]
    occurs = np.any(histograms, axis=0)
    tokens = np.cumsum(occurs) - 1
    files = [
        _TextFile(path, int(counts.sum()), tokens) for path, counts in zip(paths.values(), histograms, strict=True)
    ]
    return files, "".join(map(chr, np.flatnonzero(occurs)))


def _count_characters(key: str, path: Path) -> Integers:
    """Return the number of times that each code point occurs in a text."""
    counts = np.zeros(CODE_POINTS, np.int64)
    wanted = "text saved as UTF-8, or tokens in a .npy or .bin file"
    if path.suffix.lower() in PACKED_ENDINGS:
        raise KnobError(key, f"got {path}, a {path.suffix} file; expected {wanted}: unpack it first")
    try:
        for chunk in _chunks(path):
            counts += np.bincount(_code_points(chunk), minlength=CODE_POINTS)
    except UnicodeDecodeError:
        raise KnobError(
            key, f"got {path}, which is not UTF-8 (it may be Latin-1 or binary); expected {wanted}"
        ) from None
    if counts[0]:
        raise KnobError(key, f"got {path} with NUL characters, as in UTF-16 or a binary file; expected {wanted}")
    return counts


def _chunks(path: Path) -> Iterator[str]:
    """Yield a text in pieces, without its byte-order mark, and with every line ending as one newline."""
    with path.open(encoding=encoding_of(path)) as file:
        while chunk := file.read(CHUNK):
            yield chunk


def _code_points(text: str) -> Integers:
    return np.frombuffer(text.encode("utf-32-le"), "<u4")


def _split(files: Sequence[_TokenFile | _TextFile], context: int) -> list[_Span]:
    """Return the training and the test span. Without a second file, the last tenth is for testing."""
    spans = [_Span(file, 0, file.length) for file in files]
    keys = ["file", "test_file"]
    wanted = f"more than {context:,}, the context"
    if len(files) == 1:
        cut = files[0].length * 9 // 10
        spans = [_Span(files[0], 0, cut), _Span(files[0], cut, files[0].length)]
        keys = ["file", "file"]
        wanted = f"more than {10 * context:,}, so that its last tenth is longer than the context of {context:,}"
    for key, span in zip(keys, spans, strict=True):
        if not span.count_windows(context):
            unit = "characters" if isinstance(span.file, _TextFile) else "tokens"
            raise KnobError(key, f"got {span.file.path} with {span.file.length:,} {unit}; expected {wanted}")
    return spans


def _check_memory(train_size: int, tokens: int) -> None:
    size = BYTES_PER_TOKEN * tokens
    free = host_memory()
    if free and size > free / 2:
        got = f"{train_size:,} windows, and their {tokens:,} tokens take {size / 1e9:.3g} GB"
        raise KnobError("train_size", f"got {got}; expected at most {free / 2e9:.3g} GB, half of the free memory")


def _read_examples(span: _Span, context: int, count: int) -> Examples:
    total = span.count_windows(context)
    starts = (span.start + k * total // count * context for k in range(count))
    x = np.empty((count, context), np.float32)
    y = np.empty((count, context), np.int64)
    for k, window in enumerate(span.file.windows(starts, context + 1)):
        x[k] = window[:-1]
        y[k] = window[1:]
    return Examples(x, y)
