"""Cut a UTF-8 text or a file of tokens into windows that do not overlap, without holding the file in memory."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import chain, repeat
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, cast

import numpy as np

from dsgd.data.builtin.token_files import TOKEN_ENDINGS, Integers, open_tokens
from dsgd.data.changes import HashedFile, Versions
from dsgd.data_arrays.columns import Array
from dsgd.data_arrays.conversion.values import EXACT
from dsgd.data_arrays.described import Description
from dsgd.data_arrays.encoding import Encoding
from dsgd.data_arrays.examples import DataSet, Examples
from dsgd.ensemble.threads import usable_cores
from dsgd.errors import KnobError, bad_value
from topologies.formats.files import version

PACKED_ENDINGS = (".gz", ".bz2", ".xz", ".zst", ".zip")
CHUNK = 2**22  # characters or tokens that are read at once
CODE_POINTS = 0x110000
LOADED_TOKENS = 2**23  # at most; in memory they take 100 MB, and the runs of a sweep can be stacked
# Stored hashes depend on these two numbers.
HASHED_WINDOWS = 100_000  # at most; of a whole file with more, the stored tokens are hashed, which is quicker
HASHED_PIECE = 2**24  # tokens


@dataclass(frozen=True, eq=False)
class Windows:
    """Some `rows` of a mapped file's windows `tokens` (N, context), which indexing reads as `dtype`.

    With `new_ids`, token t is read as `new_ids[t]`.
    """

    file: HashedFile
    tokens: Integers
    rows: Integers
    dtype: np.dtype[Any]
    new_ids: Integers | None = None
    ndim = 2

    @property
    def shape(self) -> tuple[int, int]:
        return len(self), self.tokens.shape[1]

    @property
    def size(self) -> int:
        return math.prod(self.shape)

    def __len__(self) -> int:
        return len(self.rows)

    def subset(self, chosen: slice | Array) -> Windows:
        """Return some of the windows without reading them."""
        return replace(self, rows=self.rows[chosen])

    def __getitem__(self, chosen: Any) -> Array:
        rows, *positions = chosen if isinstance(chosen, tuple) else (chosen,)
        self.file.check()  # first, since reading beyond the end of a shortened file would end the process
        tokens = self.tokens[self.rows[rows], *positions]
        if self.new_ids is not None:
            tokens = self.new_ids[tokens]
        return np.array(tokens, self.dtype)

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> Array:
        return np.asarray(self[:], dtype)


def renumbered(tokens: Array | Windows, new_ids: Integers) -> Any:
    """Return windows with `new_ids[t]` in place of each token t. Those in a file stay there."""
    if isinstance(tokens, Windows):
        return replace(tokens, new_ids=new_ids)
    return new_ids[tokens.astype(np.int64)].astype(tokens.dtype)


@dataclass(frozen=True)
class _Span:
    """The `tokens` of one split, in the `file` that the parameter `key` names."""

    key: str
    file: HashedFile
    tokens: Integers

    def count_windows(self, context: int) -> int:
        return max(0, len(self.tokens) - 1) // context  # the last label is the token after the window

    def examples(self, context: int, size: int | None) -> Examples:
        """Return at most `size` evenly spaced windows, unread."""
        total = self.count_windows(context)
        count = min(size or total, total)
        rows = np.arange(count) * total // count
        inputs = self.tokens[: total * context].reshape(total, context)
        labels = self.tokens[1 : total * context + 1].reshape(total, context)
        x = Windows(self.file, inputs, rows, np.dtype(np.float32))
        y = Windows(self.file, labels, rows, np.dtype(np.int64))
        return Examples(cast("Array", x), cast("Array", y))


@lru_cache(maxsize=2)
def read_windows(
    versions: Versions,
    *,
    file: str,
    test_file: str | None,
    context: int,
    train_size: int | None,
    test_size: int,
    token_dtype: str | None,
    vocabulary: int | None,
) -> DataSet:
    """Open the windows of a `Text` with a `file`. The test windows and a small training set are read into memory.

    The `versions` of the files keep a changed file from being taken out of the cache.

    Raises:
        KnobError: A file is missing, has another format or a token outside the vocabulary, or is too short for one
            window of each split.
    """
    paths = {"file": Path(file)}
    if test_file is not None:
        paths["test_file"] = Path(test_file)
    files, characters = _open_files(paths, token_dtype)
    spans = _split(files, context, "characters" if characters else "tokens")
    train = spans[0].examples(context, train_size)
    test = spans[1].examples(context, test_size).loaded()
    if train.x.size <= LOADED_TOKENS:
        train = train.loaded()

    if characters:
        vocabulary = len(characters)
        notes = [f"{vocabulary:,} characters"]
        encoding = Encoding("characters")
    else:
        # With both sizes stated, only the windows count, so that a sample of a huge file is quick to open.
        counted: list[tuple[Array, ...]] = [(span.tokens,) for span in spans]
        if vocabulary and train_size:
            counted = [(split.x, split.y) for split in (train, test)]
        vocabulary = _vocabulary(vocabulary, spans, counted)
        notes = [f"tokens below {vocabulary:,}"]
        encoding = Encoding(vocabulary=vocabulary)
    for name, split, span in zip(("training", "test"), (train, test), spans, strict=True):
        if len(split) < (total := span.count_windows(context)):
            notes.append(f"{len(split):,} of the file's {total:,} {name} windows")

    digest = hashlib.sha256(f"{len(train), len(test)} {context} {characters}".encode())
    if train_size is None and len(train) > HASHED_WINDOWS:
        _hash_tokens(digest, spans[0].tokens)
    else:
        _hash_windows(digest, train)
    _hash_windows(digest, test)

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
    if test_file is not None and paths["file"].samefile(test_file):
        wanted = "another file, or no test_file to test on the last tenth; to test on the training text, give a copy"
        return data.with_doubts(f"task.test_file: got {test_file}, which is the training file; expected {wanted}")
    return data


def _in_parts(array: Array) -> Iterator[Array]:
    rows = max(1, CHUNK // math.prod(array.shape[1:]))
    for start in range(0, len(array), rows):
        yield array[start : start + rows]


def _hash_windows(digest: Any, split: Examples) -> None:
    for part in _in_parts(split.x):
        digest.update(part.data)
    digest.update(split.y[:, -1].tobytes())


def _hash_tokens(digest: Any, tokens: Integers) -> None:
    """Hash tokens as they are stored, on all cores."""
    digest.update(tokens.dtype.str.encode())
    pieces = np.split(tokens, range(HASHED_PIECE, len(tokens), HASHED_PIECE))
    with ThreadPoolExecutor(usable_cores()) as threads:
        for piece in threads.map(hashlib.sha256, (piece.data for piece in pieces)):
            digest.update(piece.digest())


def largest_token(split: Examples) -> int:
    """Return the largest token in the windows of a split."""
    return int(max(part.max() for array in (split.x, split.y) for part in _in_parts(array)))


def _vocabulary(stated: int | None, spans: Iterable[_Span], counted: Iterable[Iterable[Array]]) -> int:
    """Return the size of the vocabulary of each span's `counted` tokens. Raise KnobError for one that does not fit."""
    largest = 0
    with ThreadPoolExecutor(usable_cores()) as threads:
        for span, arrays in zip(spans, counted, strict=True):
            parts = chain.from_iterable(map(_in_parts, arrays))
            largest = max(largest, *threads.map(_largest_id, parts, repeat(span), buffersize=2 * usable_cores()))
    if stated and largest >= stated:
        raise bad_value("vocabulary", stated, f"more than {largest}, the largest token")
    return int(stated or 1 + largest)


def _largest_id(tokens: Array, span: _Span) -> int:
    smallest = 0 if tokens.dtype.kind == "u" else int(tokens.min())
    largest = int(tokens.max())
    if smallest < 0 or largest >= EXACT:
        given = f"{span.file.path} with the token {smallest if smallest < 0 else largest}"
        wanted = f"ids from 0 to {EXACT - 1:,}, and the task.token_dtype in which the file was written"
        raise KnobError(span.key, f"got {given}; expected {wanted}")
    return largest


def _open_files(paths: dict[str, Path], token_dtype: str | None) -> tuple[list[_Span], str]:
    """Return the whole files for these parameters, and the sorted characters of texts; none for tokens."""
    for key, path in paths.items():
        if not path.is_file():
            raise bad_value(key, str(path), "a file that exists")
    are_tokens = {path.suffix.lower() in TOKEN_ENDINGS for path in paths.values()}
    if len(are_tokens) > 1:
        raise bad_value("test_file", str(paths["test_file"]), "the format of file: two texts, or two files of tokens")
    # Without a hash of a file's bytes, any other time or size counts as a change.
    files = {key: HashedFile(path.absolute(), b"", version(path)) for key, path in paths.items()}
    if True in are_tokens:
        return [_Span(key, files[key], np.asarray(open_tokens(key, paths[key], token_dtype))) for key in paths], ""

    occurs = np.any([_count_characters(key, path) for key, path in paths.items()], axis=0)
    code_points = np.flatnonzero(occurs)
    spans = [_Span(key, files[key], _encode(paths[key], code_points)) for key in paths]
    return spans, "".join(map(chr, code_points))


def _count_characters(key: str, path: Path) -> Integers:
    """Return the number of times that each code point occurs in a text."""
    counts = np.zeros(CODE_POINTS, np.int64)
    wanted = "text saved as UTF-8, or tokens in a .npy or .bin file"
    if path.suffix.lower() in PACKED_ENDINGS:
        raise KnobError(key, f"got {path}, a {path.suffix} file; expected {wanted}: unpack it first")
    try:
        for chunk in _chunks(path):
            counts += np.bincount(chunk, minlength=CODE_POINTS)
    except UnicodeDecodeError:
        raise KnobError(key, f"got {path} in another encoding, or a binary file; expected {wanted}") from None
    if counts[0]:
        got = f"{path} with NUL characters, as in another encoding or a binary file"
        raise KnobError(key, f"got {got}; expected {wanted}")
    if not counts.any():
        raise KnobError(key, f"got {path} with 0 characters; expected {wanted}")
    return counts


def _encode(path: Path, code_points: Integers) -> Integers:
    """Return each character's position in `code_points`, mapped from a temporary file that ends with the map."""
    ids = np.zeros(CODE_POINTS, np.min_scalar_type(len(code_points) - 1))
    ids[code_points] = np.arange(len(code_points))
    with TemporaryFile() as file:
        for chunk in _chunks(path):
            file.write(ids[chunk].data)
        file.flush()
        return np.asarray(np.memmap(file, ids.dtype, "r"))


def _chunks(path: Path) -> Iterator[Integers]:
    """Yield a text's code points in pieces, without its byte-order mark, and with every line ending as one newline."""
    with path.open(encoding="utf-8-sig") as file:
        while chunk := file.read(CHUNK):
            yield np.frombuffer(chunk.encode("utf-32-le"), "<u4")


def _split(files: list[_Span], context: int, unit: str) -> list[_Span]:
    """Return the training and the test span. Without a second file, the last tenth is for testing."""
    spans = files
    wanted = f"more than {context:,}, the context"
    if len(files) == 1:
        tokens = files[0].tokens
        spans = [replace(files[0], tokens=part) for part in np.split(tokens, [len(tokens) * 9 // 10])]
        files = files * 2
        wanted = f"more than {10 * context:,}, so that its last tenth is longer than the context of {context:,}"
    for whole, span in zip(files, spans, strict=True):
        if not span.count_windows(context):
            raise KnobError(span.key, f"got {span.file.path} with {len(whole.tokens):,} {unit}; expected {wanted}")
    return spans
