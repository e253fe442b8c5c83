"""Refuse a run that cannot work on its data, its model or this machine, before it starts."""

from dsgd._imports import lazy as _lazy

__getattr__ = _lazy(__name__)  # finds the modules that have moved
