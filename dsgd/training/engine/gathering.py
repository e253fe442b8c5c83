"""Gather the rows of all replicas from all processes into one tensor."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.ensemble.params import Params, as_rows
from dsgd.gossip import Communicator, finite_rows
from dsgd.training.run import Run

if TYPE_CHECKING:
    from torch import Tensor


def gathered(communicator: Communicator, tensor: Tensor) -> Tensor:
    """Return all n replicas' rows of a tensor (rows, ...), in every process."""
    return communicator.gather(as_rows(tensor))["rows"]


def collected(communicator: Communicator, tensor: Tensor) -> Tensor | None:
    """Return all n replicas' rows of a tensor (rows, ...) in the first process; None in the others."""
    found = communicator.collect(as_rows(tensor))
    return None if found is None else found["rows"]


def counted(run: Run, p: Params) -> Params:
    """Return the rows of all replicas that are not in quarantine."""
    return finite_rows(p) if run.not_finite == "quarantine" else p
