"""Let small matrices take the ways of large ones."""

from contextlib import contextmanager
from unittest.mock import patch

from dsgd.ensemble import allocator, blocks


@contextmanager
def as_if_large(block):
    """Update in place, `block` numbers at a time."""
    with patch.object(allocator, "LARGE", 0), patch.object(blocks, "BLOCK", block):
        yield
