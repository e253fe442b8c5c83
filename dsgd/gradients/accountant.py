"""Convert between noise and (epsilon, delta) by Opacus's Renyi accountant, at its default orders.

Source: Mironov, Talwar & Zhang 2019, arXiv 1908.10530, for the subsampled Gaussian mechanism.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from functools import lru_cache
from typing import Any

import numpy as np

from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import KnobError, bad_value

NOISE_RANGE = 1e-3, 1e6  # searched for a target epsilon, in units of the clipping norm
DIGITS = 4


def _opacus() -> tuple[Any, list[float]]:
    """Import Opacus, and return its Renyi analysis and orders."""
    # The import calls logging.basicConfig, which would disable the user's own later call. A handler prevents that.
    logging.root.addHandler(handler := logging.NullHandler())
    try:
        from opacus.accountants import RDPAccountant
        from opacus.accountants.analysis import rdp
    except ImportError as error:
        remedy = "expected Opacus, which computes epsilon: pip install opacus"
        raise KnobError("gradient", f"got a private method without its accountant ({error}); {remedy}") from None
    finally:
        logging.root.removeHandler(handler)
    return rdp, RDPAccountant.DEFAULT_ALPHAS


@lru_cache(1024)
def _divergences(rate: float, multiplier: float) -> np.ndarray:
    """Return one step's Renyi divergence at each order. That takes longer than most measurements."""
    analysis, orders = _opacus()
    return analysis.compute_rdp(q=rate, noise_multiplier=multiplier, steps=1, orders=orders)


def largest_epsilon(multiplier: float, rates: np.ndarray, gradients: np.ndarray, delta: float) -> float:
    """Return the largest epsilon of n replicas.

    Args:
        multiplier: The noise's standard deviation over the sensitivity.
        rates: The sampling rate of each replica, (n,).
        gradients: The number of noisy gradients that each has taken, (n,).
        delta: The delta of (epsilon, delta)-differential privacy.
    """
    if not multiplier:
        return math.inf  # also at step 0: JSON stores null, and readers would fall back on that 0
    analysis, orders = _opacus()
    largest, most = 0.0, 0
    # Epsilon grows with rate and count, so a replica with a lower rate matters only if it has taken more gradients.
    for rate, count in sorted(zip(rates.tolist(), gradients.tolist(), strict=True), reverse=True):
        if count > most:
            most, total = count, count * _divergences(rate, multiplier)
            with filtered_warnings("ignore", "Optimal order"):  # the bound holds at every order
                largest = max(largest, float(analysis.get_privacy_spent(orders=orders, rdp=total, delta=delta)[0]))
    return largest


def calibrate(epsilon_of: Callable[[float], float], target: float, unit: float = 1.0) -> float:
    """Return the least noise that keeps `epsilon_of(noise)` within the target, searching multiples of `unit`."""
    from scipy.optimize import brentq

    def excess(exponent: float) -> float:
        return math.log1p(epsilon_of(10**exponent)) - math.log1p(target)

    low, high = (math.log10(unit * end) for end in NOISE_RANGE)
    if (least := epsilon_of(10**high)) >= target:
        raise bad_value("gradient.epsilon", target, f"more than {least:.4g}, the accountant's least at this delta")
    exponent = brentq(excess, low, high, xtol=1e-8) + 1e-7 if excess(low) > 0 else low
    # Rounded up, so that all hosts find the same number, and a user can type it.
    last = math.floor(exponent) + 1 - DIGITS
    return float(f"{math.ceil(10 ** (exponent - last))}e{last}")
