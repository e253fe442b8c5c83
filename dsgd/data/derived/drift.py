"""Corrupt images to simulate distribution drift: noise, contrast, rotation and brightness.

Images have the shape (N, channels, height, width). Noise, contrast and brightness follow Hendrycks & Dietterich 2019,
arXiv 1903.12261, without their tables of strengths. All functions are pure and return new arrays.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from dsgd.data_arrays.examples import Inputs

Drifted = Callable[[Inputs, float, np.random.Generator], Inputs]


def noise(x: Inputs, strength: float, stream: np.random.Generator) -> Inputs:
    """Add N(0, strength^2) to each pixel."""
    return x + np.float32(strength) * stream.standard_normal(x.shape, dtype=np.float32)


def contrast(x: Inputs, strength: float, stream: np.random.Generator) -> Inputs:
    """Multiply each image's deviations from its mean by `strength`."""
    mean = x.mean(axis=(-2, -1), keepdims=True)
    return mean + np.float32(strength) * (x - mean)


def rotation(x: Inputs, strength: float, stream: np.random.Generator) -> Inputs:
    """Rotate by `strength` degrees counterclockwise, bilinearly; new corners are as dark as the darkest pixel."""
    from scipy.ndimage import rotate

    turned: Inputs = rotate(x, strength, axes=(-1, -2), reshape=False, order=1, cval=float(x.min()))
    return turned


def brightness(x: Inputs, strength: float, stream: np.random.Generator) -> Inputs:
    """Add `strength` to each pixel."""
    return x + np.float32(strength)


DRIFTS: dict[str, Drifted] = {"noise": noise, "contrast": contrast, "rotation": rotation, "brightness": brightness}
