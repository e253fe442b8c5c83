"""Text data for language models: a user's file, or five domains that come with Python, as windows of tokens.

A sixth domain needs Debian's package bible-kjv. They stand in for the domains of a large corpus, some of them similar
and some very different.
"""

from __future__ import annotations

import ast
import hashlib
import math
import re
import subprocess
import unicodedata
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache, lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import Literal

import numpy as np
import numpy.typing as npt

from dsgd.data.builtin.text_files import read_windows
from dsgd.data.builtin.token_files import TOKEN_ENDINGS, dtype_name
from dsgd.data.changes import versions_of
from dsgd.data_arrays.examples import DataSet, Examples
from dsgd.data_arrays.representatives import Order, layers_of
from dsgd.declarations import FIRST_VALUE
from dsgd.errors import bad_value, check_least

CHARACTERS = "\n" + "".join(map(chr, range(32, 127)))  # all others become "?"
SEGMENT, HELD_OUT = 4000, 400  # characters, and how many of them at the end are for tests
DOMAIN_WINDOWS = 100_000  # the default of train_size without a file
LAST_NAMED = 0x3400  # the names of code points are read up to here; ideographs follow
MODULES = (
    *("configparser", "difflib", "fractions", "imaplib", "ipaddress", "mailbox", "optparse", "random"),
    *("statistics", "tarfile", "uuid"),
)
CHARSETS = ("cp437", "cp737", "cp775", "cp850", "cp852", "cp855", "cp857", "cp860", "cp861", "cp862", "cp863", "cp865")

Tokens = npt.NDArray[np.uint8]


def _prose() -> str:
    """Return the Python language reference, as `help` shows it."""
    from pydoc_data.topics import topics

    return "\n".join(topics[name] for name in sorted(topics))


def _docstrings() -> str:
    """Return the docstrings of the standard library."""
    nodes = (node for tree in _modules() for node in ast.walk(tree))
    found = (ast.get_docstring(node) for node in nodes if isinstance(node, _DOCUMENTED))
    return "\n\n".join(text for text in found if text)


def _code() -> str:
    """Return the code of the standard library without docstrings and comments."""
    return "\n\n".join(ast.unparse(_Undocumented().visit(tree)) for tree in _modules())


def _names() -> str:
    """Return the names of Unicode's characters."""
    return "\n".join(filter(None, (unicodedata.name(chr(point), "") for point in range(LAST_NAMED))))


def _tables() -> str:
    """Return the code tables of old character sets."""
    return "\n".join(_source(f"encodings.{name}") for name in CHARSETS)


def _bible() -> str:
    """Return the King James Bible without verse numbers, as Debian's program prints it."""
    try:
        command = ["bible", "-f", "gen1:1-rev22:21"]
        verses = subprocess.run(command, capture_output=True, check=True, text=True, timeout=60).stdout.splitlines()
    except OSError, subprocess.SubprocessError:
        verses = []
    if len(verses) != VERSES:
        raise FileNotFoundError(
            "domain: got 'bible', which needs the program `bible`; install Debian's package bible-kjv, or choose "
            "another domain"
        )
    return "\n".join(re.sub(r"^\w+:\d+ ", "", verse) for verse in verses)


DOMAINS: dict[str, Callable[[], str]] = {
    "prose": _prose,
    "docstrings": _docstrings,
    "code": _code,
    "names": _names,
    "tables": _tables,
}
# not part of "all", which is the same on every machine
WHERE_INSTALLED: dict[str, Callable[[], str]] = {"bible": _bible}
TOGETHER = {"all": (*DOMAINS,), "all_and_bible": (*DOMAINS, "bible")}
VERSES = 31_102
_DOCUMENTED = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)


@dataclass(frozen=True)
class Text:
    """Text for language models: windows of characters or tokens, from your file or from a built-in domain.

    A file is cut into windows that do not overlap, with the next token as the label of each position. Its last tenth is
    the test set. The domains are texts of the installed Python, and change with it. Of every 4,000 characters of a
    domain the first nine tenths are for training, the rest for testing.

    - `domain`: prose, docstrings, code, names, tables, or all of them in turn ("all"); bible and all_and_bible need
      Debian's package bible-kjv
    - `context`: the tokens of a window
    - `train_size`, `test_size`: the number of windows, taken evenly from each domain; of a file, at most so many.
      By default a file gives all its training windows, and a domain 100,000
    - `labels`: the character after the "last" position, or after "each" one, for the model gpt; a file has "each"
    - `file`: UTF-8 text, whose characters are the tokens, or token ids in a .npy or .bin file; in place of `domain`
    - `test_file`: a second file of the same format, as the test set
    - `token_dtype`: the NumPy type in which a .bin file without a header was written; by default uint16
    - `vocabulary`: the number of token ids of a .npy or .bin file; by default 1 + the largest token in the files
    """

    domain: str = "prose"
    context: int = 12
    train_size: int | None = None
    test_size: int = 4_000
    labels: Literal["last", "each"] = "last"
    file: str | None = field(default=None, kw_only=True, metadata={FIRST_VALUE: None})
    test_file: str | None = field(default=None, kw_only=True, metadata={FIRST_VALUE: None})
    token_dtype: str | None = field(default=None, kw_only=True, metadata={FIRST_VALUE: None})
    vocabulary: int | None = field(default=None, kw_only=True, metadata={FIRST_VALUE: None})

    @property
    def _order(self) -> Order:
        return Order(chronological=True, holds_out_last=reads_file(self))

    def __post_init__(self) -> None:
        if self.domain not in (allowed := (*DOMAINS, *WHERE_INSTALLED, *TOGETHER)):
            raise bad_value("domain", self.domain, f"one of {', '.join(allowed)}")
        if self.labels not in ("last", "each"):
            raise bad_value("labels", self.labels, "one of last, each")
        if reads_file(self):
            _prepare_file(self)
        elif not 1 <= self.context < HELD_OUT:
            raise bad_value("context", self.context, f"1 to {HELD_OUT - 1} characters")
        elif self.train_size is None:
            vars(self).update(train_size=DOMAIN_WINDOWS)
        for name in ("train_size", "test_size"):
            if getattr(self, name) is not None and getattr(self, name) < 1:
                raise bad_value(name, getattr(self, name), "at least 1 window")
        if self.test_file is not None and not reads_file(self):
            raise bad_value("test_file", self.test_file, "a file too, or no test_file")
        if self.vocabulary is not None:
            check_least(self, vocabulary=1)
            if not reads_tokens(self):
                wanted = "a .npy or .bin file too, or no vocabulary: that of a text is its characters"
                raise bad_value("vocabulary", self.vocabulary, wanted)
        if self.token_dtype is not None:
            if not reads_tokens(self):
                raise bad_value("token_dtype", self.token_dtype, "a .bin file too, or no token_dtype")
            vars(self).update(token_dtype=dtype_name(self.token_dtype))

    def load(self) -> DataSet:
        """Load the windows, x (N, context) tokens as float32 and y (N,) or (N, context).

        The training windows of a large file stay in it, and are read when x or y is indexed.

        Raises:
            FileNotFoundError: Python lacks the sources of its library, or the bible is not installed.
            ValueError: There are fewer windows than asked for, or a file has another format.
        """
        if self.file is None:
            return _load(self)
        return read_windows(
            versions_of(self),
            file=self.file,
            test_file=self.test_file,
            context=self.context,
            train_size=self.train_size,
            test_size=self.test_size,
            token_dtype=self.token_dtype,
            vocabulary=self.vocabulary,
        )


def reads_file(source: object) -> bool:
    """Return True for the task text with a `file`."""
    return isinstance(source, Text) and source.file is not None


def reads_tokens(source: object) -> bool:
    """Return True for the task text with a file of token ids."""
    return isinstance(source, Text) and Path(source.file or "").suffix.lower() in TOKEN_ENDINGS


def is_of_python(source: object) -> bool:
    """Return True for data that are made of a text that comes with Python, and changes with its version."""
    reader = layers_of(source)[-1]
    return isinstance(reader, Text) and reader.file is None and reader.domain not in WHERE_INSTALLED


def _prepare_file(text: Text) -> None:
    check_least(text, context=1)
    if text.domain != Text.domain:
        raise bad_value("domain", text.domain, "no domain beside a file")
    vars(text).update(file=str(text.file), labels="each")
    if text.test_file is not None:
        vars(text).update(test_file=str(text.test_file))


@lru_cache(maxsize=16)
def _load(spec: Text) -> DataSet:
    domains = TOGETHER.get(spec.domain, (spec.domain,))
    parts = [_tokens(domain)[: len(_tokens(domain)) // SEGMENT * SEGMENT].reshape(-1, SEGMENT) for domain in domains]
    train = _examples([part[:, :-HELD_OUT] for part in parts], spec, "train_size")
    test = _examples([part[:, -HELD_OUT:] for part in parts], spec, "test_size")
    digest = _digest(*WHERE_INSTALLED.keys() & {*domains})
    data = DataSet(train, test, len(CHARACTERS), digest, tokens=True, open_classes=spec.labels == "each")
    return data.with_reach(_reach(parts, spec))


def _reach(parts: list[Tokens], spec: Text) -> int:
    """Return the number of following training windows that a window overlaps. Those of the domains alternate."""
    starts = min(map(len, parts)) * (SEGMENT - HELD_OUT - spec.context)
    assert spec.train_size is not None
    stride = max(1, (starts - 1) // max(1, spec.train_size - 1))
    return len(parts) * (math.ceil(spec.context / stride) - 1)


def _examples(parts: list[Tokens], spec: Text, knob: str) -> Examples:
    context, size = spec.context, getattr(spec, knob)
    windows = np.stack([_windows(part, context, knob, size) for part in parts], axis=1).reshape(-1, context + 1)
    y = windows[:, 1:] if spec.labels == "each" else windows[:, -1]
    return Examples(windows[:, :-1].astype(np.float32), y.astype(np.int64))


def _windows(segments: Tokens, context: int, knob: str, size: int) -> Tokens:
    """Return `size` windows of context + 1 characters, evenly spread; none crosses a segment's end."""
    per_segment = segments.shape[1] - context
    there = len(segments) * per_segment
    if size > there:
        raise bad_value(knob, size, f"at most {there}, the windows of the domain")
    segment, start = np.divmod(np.linspace(0, there - 1, size).astype(np.int64), per_segment)
    windows: Tokens = segments[segment[:, None], start[:, None] + np.arange(context + 1)]
    return windows


@cache
def _tokens(domain: str) -> Tokens:
    """Return a domain's characters as indices into CHARACTERS."""
    text = (DOMAINS | WHERE_INSTALLED)[domain]().replace("\t", " ")
    found = np.frombuffer(text.encode("ascii", "replace"), np.uint8)
    table = np.full(256, CHARACTERS.index("?"), np.uint8)
    table[[ord(character) for character in CHARACTERS]] = np.arange(len(CHARACTERS))
    return table[found]


@cache
def _digest(*others: str) -> str:
    """Hash all domains that every Python has, because a run may read several of them, and these others."""
    return hashlib.sha256(b"\0".join(_tokens(domain).tobytes() for domain in (*DOMAINS, *others))).hexdigest()


def _modules() -> Iterator[ast.Module]:
    return (ast.parse(_source(name)) for name in MODULES)


def _source(module: str) -> str:
    spec = find_spec(module)
    path = Path(spec.origin) if spec and spec.origin else None
    if path is None or not path.is_file():
        raise FileNotFoundError(
            f"domain: got no source of Python's own module {module}; expected a Python with the sources of its "
            "library, such as the system's python3 or one from python.org"
        )
    return path.read_text(encoding="utf-8")


class _Undocumented(ast.NodeTransformer):
    """Remove docstrings."""

    def generic_visit(self, node: ast.AST) -> ast.AST:
        if isinstance(node, _DOCUMENTED) and ast.get_docstring(node) is not None:
            node.body = node.body[1:] or [ast.Pass()]
        return super().generic_visit(node)
