"""Check that a mixing matrix is doubly stochastic, or as stochastic as it says, and name the first error in it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

import numpy as np
from scipy.sparse import csr_array

from topologies.arguments import InputError
from topologies.connectivity import component_names, components, entry_rows, hearing_pattern
from topologies.eigenvalues import second_largest_modulus
from topologies.matrices import MixingMatrix, as_csr
from topologies.rounding import TOLERANCE, allowed

if TYPE_CHECKING:
    import networkx as nx

    from topologies.matrices import AnyMatrix

Sums = Literal["both", "rows", "columns"]  # the sums of W that are 1

NEARLY = 0.05  # the error of a sum that rounding to two digits may explain


def declared_sums(part: object) -> Sums:
    """Return the attribute `sums` of a schedule or topology. Without one, rows and columns sum to 1."""
    sums: Sums = getattr(part, "sums", "both")
    return sums


def check_mixing_matrix(
    W: AnyMatrix, graph: nx.Graph[int] | None = None, *, allow_disconnected: bool = False, sums: Sums = "both"
) -> None:
    """Raise ValueError unless W averages the replicas: all rows and columns sum to 1, and the SLEM is below 1.

    Negative entries are allowed, since the fastest weights have them.

    Args:
        W: A square matrix of finite numbers. Its sums may differ from 1 by 1e-8, or by the rounding of its type.
        graph: If given, W must be 0 between nodes without an edge.
        allow_disconnected: Accept a SLEM of 1. If the SLEM is not found, W must be connected.
        sums: With "rows" or "columns" only those must sum to 1. With "columns" no entry may be negative, and
            none on the diagonal 0.

    >>> check_mixing_matrix(np.array([[0.9, 0.1], [0.2, 0.8]]))
    Traceback (most recent call last):
    ...
    topologies.arguments.InputError: got a mixing matrix whose column 0 sums to 1.1; expected ...
    """
    csr = square(W)
    _check_finite(csr)
    tolerance = TOLERANCE if isinstance(W, MixingMatrix) else allowed(W.dtype)
    # If only the columns nearly fit, W is meant for push-sum.
    if sums == "both" and _is_near(csr, 0) and not _is_near(csr, 1):
        _check_sums(csr, "column", 0, tolerance)
    if sums != "columns":
        _check_sums(csr, "row", 1, tolerance)
    if sums != "rows":
        _check_sums(csr, "column", 0, tolerance)
    if sums == "columns":
        check_keeps_mass(csr, "whose rows do not all sum to 1")
    if graph is not None:
        _check_edges(csr, graph)
    if not allow_disconnected:
        _check_mixes(csr)


def check_keeps_mass(W: csr_array, where: str) -> None:
    """Raise ValueError if gossip by W could leave a replica of push-sum without a positive mass to divide by."""
    if W.data.min(initial=0) < 0:
        i, j = entry_rows(W)[W.data.argmin()], W.indices[W.data.argmin()]
        raise InputError(f"got W[{i}, {j}] = {W.data.min():.6g}; expected no negative weight in a W {where}")
    if not (own := W.diagonal()).all():
        raise InputError(f"got W[{own.argmin()}, {own.argmin()}] = 0; expected a positive diagonal in a W {where}")


def square(W: AnyMatrix) -> csr_array:
    """Return W as CSR. Raise ValueError unless it is square, not empty, and holds real numbers."""
    if len(W.shape) != 2 or W.shape[0] != W.shape[1] or W.shape[0] == 0:
        raise InputError(f"got a mixing matrix of shape {tuple(W.shape)}; expected a square one, (n, n) for n replicas")
    if not isinstance(W, MixingMatrix) and W.dtype.kind not in "biuf":
        raise InputError(f"got a mixing matrix of {W.dtype}; expected real numbers")
    return as_csr(W)


def _check_finite(csr: csr_array) -> None:
    bad = np.flatnonzero(~np.isfinite(csr.data))
    if len(bad):
        i, j = entry_rows(csr)[bad[0]], csr.indices[bad[0]]
        raise InputError(f"got W[{i}, {j}] = {csr.data[bad[0]]}; expected finite numbers in a mixing matrix")


def _is_near(csr: csr_array, axis: int) -> bool:
    return bool(np.abs(csr.sum(axis=axis) - 1).max() < NEARLY)


def _check_sums(csr: csr_array, line: str, axis: int, tolerance: float) -> None:
    sums = np.asarray(csr.sum(axis=axis))
    worst = int(np.argmax(np.abs(sums - 1)))
    if abs(sums[worst] - 1) > tolerance:
        remedy = ": if the weights are rounded, give more digits" if abs(sums[worst] - 1) < NEARLY else ""
        if line == "row" and not (remedy and _is_near(csr, 0)):
            remedy = f", or for each row alone{remedy}"
        if line == "column" and not remedy:
            remedy = ", or for push_sum in each column: W[i, j] is the fraction that j sends to i"
            remedy += "; its rows sum to 1, so you may mean its transpose" if _is_near(csr, 1) else ""
        raise InputError(
            f"got a mixing matrix whose {line} {worst} sums to {sums[worst]:.10g}; expected 1 for each row and column"
            f"{remedy}"
        )


def _check_edges(csr: csr_array, graph: nx.Graph[int]) -> None:
    pattern = hearing_pattern(graph)
    if pattern.shape != csr.shape:
        raise InputError(
            f"got a mixing matrix for n = {csr.shape[0]} replicas; expected one for {pattern.shape[0]}, as the graph "
            f"has: give n = {csr.shape[0]}, and a graph with the matrix's edges, or the complete one"
        )
    between = csr_array(csr - csr * pattern)
    rows, columns = entry_rows(between), between.indices
    off = np.flatnonzero((rows != columns) & (np.abs(between.data) > 0))
    if len(off):
        i, j = rows[off[0]], columns[off[0]]
        raise InputError(
            f"got W[{i}, {j}] = {between.data[off[0]]:.6g}; expected 0, since the graph has no edge from {j} to {i}: "
            "the complete graph allows every weight"
        )


def _check_mixes(csr: csr_array) -> None:
    parts = components(csr)
    if len(parts) > 1:
        raise InputError(
            f"got a mixing matrix that splits into the components {component_names(parts)}; expected one that reaches "
            "agreement, with a path from every node to every other"
        )
    slem = second_largest_modulus(csr)
    if slem is not None and slem >= 1:
        raise InputError(
            f"got a mixing matrix whose second largest eigenvalue modulus is {slem:.6g}; expected one below 1, which "
            "reaches agreement (if it is 1, give each replica some weight on itself)"
        )
