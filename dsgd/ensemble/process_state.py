"""Change what all threads of a process share, one thread at a time."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from threading import RLock
from typing import Literal

# For random generators and warning filters. Blocks change both, in either order, so two locks could deadlock.
PROCESS_STATE = RLock()


@contextmanager
def filtered_warnings(
    action: Literal["error", "ignore"], message: str = "", category: type[Warning] = Warning
) -> Iterator[None]:
    """Raise or ignore the matching warnings inside the block.

    With `warnings.catch_warnings` alone, a thread that leaves its block removes the filters of another thread, and that
    one later restores the first one's for good.
    """
    with PROCESS_STATE, warnings.catch_warnings():  # noqa: TID251
        warnings.filterwarnings(action, message, category)
        yield
