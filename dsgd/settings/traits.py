"""The optional attributes that a part of any kind may have. Those of one kind stand beside its protocol.

Each has a class of its own, because they are read at different times and of different objects.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class FileTraits:
    """The optional methods of a component that reads files. An object in a component's field may define them too.

    Args:
        files: A method that returns the user's files that also decide the result. They count in the hash that
            identifies the run, and are copied into the run's folder.
        downloaded_files: A method of a model that downloads files if need be, and returns their paths on this machine.
            They count in that hash too, but are not copied.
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
