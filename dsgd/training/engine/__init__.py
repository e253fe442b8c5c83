"""Compute a run, alone or stacked with similar runs. Begin at `simulate_all` in loop.py."""

from dsgd._imports import lazy as _lazy

__getattr__ = _lazy(__name__)  # finds the modules that have moved
