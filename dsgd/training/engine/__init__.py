"""Compute a run: its step, loop, start and measurements, alone or stacked with similar runs."""

from dsgd._imports import lazy as _lazy

__getattr__ = _lazy(__name__)  # finds the modules that have moved
