"""Mixing matrices whose columns sum to 1 and whose rows do not: those of directed graphs with unequal degrees.

Such a W keeps the sum of all replicas, and moves it to where its Perron vector is large. Push-sum undoes that: Assran
et al. 2019, arXiv 1811.10792.
"""

from __future__ import annotations

import numpy as np
from scipy.sparse import csc_array, csr_array, eye_array

from topologies.arguments import InputError
from topologies.connectivity import components
from topologies.formats.written_digits import FURTHEST, last_units
from topologies.matrices import AnyMatrix, as_csr
from topologies.rounding import TOLERANCE, allowed
from topologies.stochasticity import Sums

MOST_SOLVED = 2000  # nodes; the factors of a larger expander would fill the memory
MOST_WORK = 2 * 10**8  # products times entries


def sums_in(W: csr_array) -> Sums:
    """Return "rows" or "columns" if only those of W (n, n) sum to 1; else "both", which a check then asks of it."""
    rows, columns = (np.abs(W.sum(axis=axis) - 1).max() for axis in (1, 0))
    if rows <= TOLERANCE and columns > allowed(np.float32):
        return "rows"
    return "columns" if columns <= TOLERANCE < rows else "both"


def with_exact_rows(W: csr_array) -> csr_array:
    """Do for the rows of W (n, n) what `with_exact_columns` does for the columns."""
    transposed = csr_array(W.T)
    exact = with_exact_columns(transposed)
    return W if exact is transposed else csr_array(exact.T)


def with_exact_columns(W: csr_array) -> csr_array:
    """Divide the columns of W (n, n) by their sums, if rounding explains their errors, but not those of the rows.

    The rounding is that of float32, or of the digits in a file. Any other matrix is returned unchanged.
    """
    sums, exact = np.asarray(W.sum(axis=0)), W.copy()
    errors, of_rows = np.abs(sums - 1), np.abs(W.sum(axis=1) - 1)
    if not TOLERANCE < errors.max() <= FURTHEST < of_rows.max():
        return W
    exact.eliminate_zeros()
    units = last_units(np.abs(exact.data))
    if (errors > (allowed(np.float32) if units is None else np.bincount(exact.indices, units))).any():
        return W
    exact.data = exact.data / sums[exact.indices]
    return exact


def perron_vector(W: AnyMatrix) -> np.ndarray:
    """Return the vector (n,) with W pi = pi that sums to 1, for a W whose columns sum to 1.

    Gossip by W leaves replica i with the share pi_i of the sum of all, so n pi is the limit of push-sum's masses.

    Raises:
        ValueError: W is not strongly connected; or it has more than 2000 nodes, and mixes too slowly.

    >>> perron_vector(np.array([[0.9, 0.3], [0.1, 0.7]])).round(2).tolist()
    [0.75, 0.25]
    """
    from scipy.sparse.linalg import spsolve

    csr, n = as_csr(W), W.shape[0]
    if len(components(csr)) > 1:
        raise InputError("got a W that is not strongly connected; expected one that has a single Perron vector")
    if n <= MOST_SOLVED:
        # One of the equations (I - W) pi = 0 follows from the others, and makes room for the sum.
        equations = (eye_array(n) - csr).tolil()
        equations[0] = np.ones(n)
        return np.atleast_1d(spsolve(csc_array(equations), np.eye(1, n)[0]))
    pi = np.full(n, 1 / n)
    for _ in range(MOST_WORK // csr.nnz):
        pi, last = csr @ pi, pi
        if (np.abs(pi - last) <= 1e-13 * pi).all():
            return np.asarray(pi)
    raise InputError(
        f"got a W of n = {n} that mixes slowly; expected at most {MOST_SOLVED} nodes for its Perron vector"
    )


def mass_facts(W: AnyMatrix) -> dict[str, float | None]:
    """Return the least and the most mass that push-sum's replicas end with, and their ratio; None where unknown."""
    try:
        masses = W.shape[0] * perron_vector(W)
    except InputError:
        return dict.fromkeys(("least_mass", "most_mass", "imbalance"))
    least, most = max(0.0, float(masses.min())), float(masses.max())
    return {"least_mass": least, "most_mass": most, "imbalance": most / least if least > 1e-13 else None}
