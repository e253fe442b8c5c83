"""Gauges are numbers (rows, 1) in the training state that only evaluations read.

A gradient method reports them in its `Estimate`, and an algorithm by `State.log`. The latter have a mark on their
names, which checkpoints, workers and stacked runs carry like any other name.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from numbers import Real
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.params import Params
from dsgd.ensemble.transfers import to_device
from dsgd.errors import KnobError
from dsgd.result_columns import BESIDE_METRICS, UNITS

if TYPE_CHECKING:
    from torch import Tensor

GAUGES = "gauges"  # their owner in a state's memory
PER_REPLICA, SINGLE = " (logged)", " (logged for all)"
RESERVED = (*BESIDE_METRICS, *UNITS, "lr", "bytes_sent", "simulated_seconds")


class NotStackable(Exception):
    """Stacked runs have logged a single number, which may depend on the replicas of all of them."""


def logged_column(name: str) -> str:
    """Return the column of a gauge that an algorithm has logged; empty for a gradient method's gauge."""
    for mark in (PER_REPLICA, SINGLE):
        if name.endswith(mark):
            return name.removesuffix(mark)
    return ""


def logged_in(gauges: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Return the gauges that an algorithm has logged."""
    return {name: gauge for name, gauge in gauges.items() if logged_column(name)}


def with_logged(gauges: Mapping[str, Tensor], values: Mapping[str, Any], like: Tensor) -> dict[str, Tensor]:
    """Return the gauges with new logged values for the rows of `like`. The host does not wait for a GPU."""
    updated = dict(gauges)
    for column, value in values.items():
        if column in RESERVED:
            raise KnobError("state.log", f"got {column}, which is a column of dsgd; expected another name")
        numbers = _as_tensor(column, value, like)
        is_single = numbers.dim() == 0
        updated.pop(column + (PER_REPLICA if is_single else SINGLE), None)
        # NaN stands for an absent replica, which means leave out. A logged NaN must not vanish like that.
        gauge = numbers.reshape(-1, 1).expand(len(like), 1).nan_to_num(math.inf, math.inf, -math.inf)
        updated[column + (SINGLE if is_single else PER_REPLICA)] = gauge
    return updated


def _as_tensor(column: str, value: Any, like: Tensor) -> Tensor:
    """Return a number, or one per row, in float64 on the device of `like`."""
    import numpy as np
    import torch

    if isinstance(value, Real):
        return like.new_full((), float(value), dtype=torch.float64)
    rows = len(like)
    if isinstance(value, Params) and value.shape == (rows, 1):  # such as the learning rates of stacked runs
        value = value.matrix
    shape = getattr(value, "shape", None)
    if not isinstance(value, torch.Tensor | np.ndarray) or shape not in ((), (rows,), (rows, 1)):
        got = f"a {type(value).__name__}" if shape is None else f"shape {tuple(shape)}"
        wanted = f"a number, or a tensor with one per replica ({rows},), such as dsgd.ensemble.norm(vector)"
        raise KnobError("state.log", f"got {got} for {column}; expected {wanted}")
    tensor = torch.as_tensor(value).detach()
    if tensor.device == like.device:
        return tensor.double()
    return to_device(tensor, like.device, torch.float64)


def check_stackable(gauges: Mapping[str, Tensor]) -> None:
    """Raise NotStackable if the algorithm has logged a single number."""
    if any(name.endswith(SINGLE) for name in gauges):
        raise NotStackable("the algorithm logs one number for all replicas, so its runs must train one by one")
