"""Standardise inputs and labels, and recognise numbers that are too large for usual learning rates."""

from __future__ import annotations

import numpy as np

from dsgd.data.labels import Array

LARGE_LABELS = 5  # the root mean square from which the default learning rate may diverge


def scale_of(numbers: Array) -> tuple[Array, Array]:
    """Return mean and deviation along the rows; equal numbers have the deviation 1, and not that of their rounding."""
    deviation = np.where(np.ptp(numbers, axis=0) > 0, numbers.std(axis=0, dtype=np.float64), 1.0)
    return numbers.mean(axis=0, dtype=np.float64), deviation


def standardised_labels(y: Array, trained: Array) -> tuple[Array, str]:
    """Return a regression's labels (N,) with mean 0 and deviation 1 over the rows `trained`, and a note of it."""
    mean, deviation = scale_of(y[trained])
    return (y - mean) / deviation, f"labels standardised from mean {mean:.6g} and deviation {deviation:.6g}"


def large_labels(y: Array) -> str:
    """Return the complaint about a regression's training labels, without a remedy; empty if they are small enough."""
    if np.sqrt(np.square(y, dtype=np.float64).mean()) <= LARGE_LABELS:
        return ""
    mean, deviation = y.mean(dtype=np.float64), y.std(dtype=np.float64)
    return f"got labels of mean {mean:.3g} and deviation {deviation:.3g}, on which usual learning rates diverge"
