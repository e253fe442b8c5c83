"""Turn names, numbers and mappings into the parts of a run, and check how they combine."""

from dsgd._imports import lazy as _lazy

__getattr__ = _lazy(__name__)  # finds the modules that have moved
