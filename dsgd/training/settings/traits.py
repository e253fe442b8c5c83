"""The optional attributes that a part of any kind may have. Those of one kind stand beside its protocol.

Each has a class of its own, because they are read at different times and of different objects.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class FileTraits:
    """The optional method of a part, or of a value in its fields, that reads files.

    Args:
        files: A method that returns the user's files that also decide the result. They count in the run's key, and are
            copied into its folder.
        downloaded_files: A method of a model that downloads files if need be, and returns their paths on this machine.
            They count in the run's key too, but are not copied.
    """

    files: Callable[[], Iterable[Path]] | None = None
    downloaded_files: Callable[[], Iterable[Path]] | None = None


@dataclass(frozen=True)
class NameTraits:
    """The optional name of a part that is not registered.

    Args:
        name: The part's name in error messages; by default that of its class.
    """

    name: str | None = None
