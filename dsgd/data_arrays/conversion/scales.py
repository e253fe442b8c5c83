"""Standardise inputs and labels, and recognise numbers that are too large for usual learning rates."""

from __future__ import annotations

import numpy as np

from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.encoding import Scale

LARGE_LABELS = 5  # the root mean square from which the default learning rate may diverge
LARGE_INPUTS = 20  # the root mean square of one input; raw digits of 0 to 16 still train well
SMALL_INPUTS = 0.01  # the largest of all inputs


def scale_of(numbers: Array) -> Scale:
    """Return mean and deviation along the rows; equal numbers have the deviation 1, and not that of their rounding."""
    deviation = np.where(np.ptp(numbers, axis=0) > 0, numbers.std(axis=0, dtype=np.float64), 1.0)
    return Scale(numbers.mean(axis=0, dtype=np.float64).tolist(), deviation.tolist())


def standardised_labels(y: Array, trained: Array) -> tuple[Array, Scale, str]:
    """Return a regression's labels (N,) with mean 0 and deviation 1 over the rows `trained`, the scale, and a note."""
    scale = scale_of(y[trained])
    note = f"labels standardised from mean {scale.mean:.6g} and deviation {scale.deviation:.6g}"
    return scale.standardise(y), scale, note


def large_labels(y: Array) -> str:
    """Return the complaint about a regression's training labels, without a remedy; empty if they are small enough."""
    if np.sqrt(np.square(y, dtype=np.float64).mean()) <= LARGE_LABELS:
        return ""
    mean, deviation = y.mean(dtype=np.float64), y.std(dtype=np.float64)
    return f"got labels of mean {mean:.3g} and deviation {deviation:.3g}, on which usual learning rates diverge"


def unscaled_inputs(x: Array) -> str:
    """Return the complaint about some training inputs (N, ...), without a remedy; empty if their scale is usual."""
    rows = x.reshape(len(x), -1)
    largest = max(float(rows.max()), -float(rows.min()))
    # Each input counts alone: one of thousands among a hundred of 0 and 1 is enough to stall a run.
    if np.einsum("ij,ij->j", rows, rows, dtype=np.float64).max() > len(rows) * LARGE_INPUTS**2:
        return f"got inputs as large as {largest:,.0f}, on which usual learning rates diverge or learn nothing"
    if 0 < largest < SMALL_INPUTS:
        return f"got inputs no larger than {largest:.2g}, on which usual learning rates learn nothing"
    return ""
