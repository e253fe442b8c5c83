"""Know what a result depends on: plug-ins, the user's modules, and the digests of a run."""

from dsgd._imports import lazy as _lazy

__getattr__ = _lazy(__name__)  # finds the modules that have moved
