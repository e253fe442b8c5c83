"""One step, its messages and its simulated seconds. They need no data, so a run can count its steps by them."""

from dsgd._imports import lazy as _lazy

__getattr__ = _lazy(__name__)  # finds the modules that have moved
