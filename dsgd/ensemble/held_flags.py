"""Change a flag of the process for a block, while the blocks of several threads begin and end in any order."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from threading import RLock

# The flags belong to the process. A thread holds this while it reads or writes them, and takes no other lock then.
FLAGS = RLock()


@dataclass(eq=False)
class _Holder[Value]:
    """An open block, with the value that the flag would have without it and the later ones."""

    change: Callable[[Value], Value]
    before: Value


@dataclass(frozen=True, eq=False)
class Flag[Value]:
    """A flag of the process, and the blocks that hold it, oldest first."""

    read: Callable[[], Value]
    write: Callable[[Value], object]
    _holders: list[_Holder[Value]] = field(default_factory=list)

    def held_at(self, value: Value) -> AbstractContextManager[None]:
        """Return a context in which the flag has this value."""
        return self.held(lambda _: value)

    @contextmanager
    def held(self, change: Callable[[Value], Value]) -> Iterator[None]:
        """Change the flag in the block. The youngest open block decides, and the last to end restores the flag."""
        with ExitStack() as undo:
            with FLAGS:
                self._holders.append(holder := _Holder(change, self.read()))
                undo.callback(self._release, holder)
                self.write(change(holder.before))
            yield

    def _release(self, holder: _Holder[Value]) -> None:
        """Give the flag the value that the other open blocks make of it."""
        with FLAGS:
            value, start = holder.before, self._holders.index(holder)
            del self._holders[start]
            for later in self._holders[start:]:
                later.before, value = value, later.change(value)
            self.write(value)
