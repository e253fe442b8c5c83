"""Estimate the memory that a run needs, and refuse or warn if a device has less.

`miniature` records the tensors of the run's own steps on a small ensemble, and `passes` the activations of its module
on a few examples. `footprint` scales both to the run's size. `room` compares the result with a device.
"""

from dsgd.checks.weightless import layout_of
from dsgd.training.memory.footprint import footprint_of, needed
from dsgd.training.memory.room import Room, fits_gpu, given_memory

__all__ = [
    "Room",
    "fits_gpu",
    "footprint_of",
    "given_memory",
    "layout_of",
    "needed",
]
