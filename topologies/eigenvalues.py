"""Compute the second largest eigenvalue modulus (SLEM) of a mixing matrix W, for ten nodes or a hundred thousand.

W - J has W's eigenvalues with one 1 replaced by 0, if either the rows or the columns of W sum to 1.
Up to DENSE nodes LAPACK computes it. Above, a few Lanczos steps on W - J choose between two methods. For a wide gap (an
expander, whose sparse LU would fill in) they continue. For a narrow gap (a ring, where they would not converge) Lanczos
runs on the pseudo-inverse of I - W, by one sparse LU. Start vectors are seeded.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np
from scipy.sparse import csc_array, csr_array, eye_array

from topologies.connectivity import components

if TYPE_CHECKING:
    from collections.abc import Callable

DENSE = 600
ROUNDING = 1e-12
BIPARTITE = 1e-13
NARROW_GAP = 5e-3
MOST_STEPS, CHECKED = 4000, 20  # Lanczos steps at most, and between two tests of convergence


class _NotFoundError(ArithmeticError):
    """Lanczos did not converge."""


def second_largest_modulus(W: csr_array) -> float | None:
    """Return the SLEM of W (n, n): 0 for n = 1, exactly 1 for a disconnected W, None if it is not found.

    It may be not found above DENSE nodes, if W is not normal and its second eigenvalue is close to others. Values below
    1e-12 are returned as 0, and values within 1e-13 of 1 as 1: a bipartite graph without self-weights has the
    eigenvalue -1.
    """
    if W.shape[0] == 1:
        return 0.0
    if len(components(W)) > 1:
        return 1.0
    slem = dense_slem(W.toarray()) if W.shape[0] <= DENSE else sparse_slem(W)
    if slem is None or slem < ROUNDING:
        return None if slem is None else 0.0
    return 1.0 if abs(slem - 1) < BIPARTITE else slem


def smallest_eigenvalue(W: csr_array) -> float:
    """Return the smallest eigenvalue of a symmetric W."""
    if W.shape[0] <= DENSE:
        return float(np.linalg.eigvalsh(W.toarray()).min())
    return most_negative_eigenvalue(W)


def dense_eigenvalues(W: np.ndarray) -> np.ndarray:
    """Return all eigenvalues of W, unordered; real and accurate to rounding if W is symmetric."""
    return np.linalg.eigvalsh(W) if is_symmetric(W) else np.linalg.eigvals(W)


def dense_slem(W: np.ndarray) -> float:
    """Return the largest eigenvalue modulus of W - J, which has W's eigenvalues with one 1 replaced by 0."""
    return float(np.abs(dense_eigenvalues(W - 1 / len(W))).max())


def is_symmetric(W: np.ndarray | csr_array) -> bool:
    """Return True if W equals its transpose up to rounding."""
    return bool(abs(W - W.T).max() <= ROUNDING)


def sparse_slem(W: csr_array) -> float | None:
    """Return the SLEM without dense matrices; None if it is not found.

    For a normal W, such as a circulant, it comes from W^T W, whose eigenvalues are |lambda|^2.
    """
    if is_symmetric(W):
        return symmetric_slem(W)
    if is_normal(W):
        squares = csr_array(W.T @ W)
        return 1.0 if len(components(squares)) > 1 else float(np.sqrt(symmetric_slem(squares)))
    return _arnoldi(W)


def is_normal(W: csr_array) -> bool:
    """Return True if W W^T = W^T W, tested on one random vector: the two products may be far denser than W."""
    x = _start(W.shape[0])
    return bool(np.abs(W @ (W.T @ x) - W.T @ (W @ x)).max() <= ROUNDING * np.abs(x).max())


def symmetric_slem(W: csr_array) -> float:
    """Return the SLEM of a large, symmetric and connected W."""

    def deflated(x: np.ndarray) -> np.ndarray:
        return np.asarray(W @ x - x.mean())

    n = W.shape[0]
    if np.abs(deflated(_start(n))).max() < ROUNDING:
        return 0.0
    if 1 - abs(_dominant(deflated, n, tolerance=1e-2)) > NARROW_GAP or W.data.min() < 0:
        try:
            return abs(_dominant(deflated, n, tolerance=1e-10))
        except _NotFoundError:
            pass
    top = 1 - 1 / _dominant(_pseudo_inverse(W), n, tolerance=1e-10)
    return top if top >= -_gershgorin_bottom(W) else max(top, -most_negative_eigenvalue(W))


def _dominant(operator: Callable[[np.ndarray], np.ndarray], n: int, tolerance: float) -> float:
    """Return the eigenvalue of largest modulus of a symmetric operator on vectors orthogonal to 1.

    It uses the plain Lanczos recurrence: rounding repeats eigenvalues, but moves none (Paige 1980). Keeping all vectors
    orthogonal, as ARPACK does, takes four times as long. Raise _NotFoundError after MOST_STEPS.
    """
    from scipy.linalg import eigh_tridiagonal

    last, v = np.zeros(n), _start(n)
    v /= np.linalg.norm(v)
    diagonal, beside = list[float](), [0.0]
    for step in range(1, MOST_STEPS + 1):
        w = operator(v) - beside[-1] * last
        diagonal.append(float(v @ w))
        w -= diagonal[-1] * v
        beside.append(float(np.linalg.norm(w)))
        ended = beside[-1] <= ROUNDING * max(map(abs, diagonal))
        if ended or step % CHECKED == 0:
            ends = [eigh_tridiagonal(diagonal, beside[1:-1], select="i", select_range=(i, i)) for i in (0, step - 1)]
            (value,), vector = max(ends, key=lambda end: abs(end[0][0]))
            if ended or beside[-1] * abs(vector[-1, 0]) <= tolerance * abs(value):
                return float(value)
        last, v = v, w / beside[-1]
    raise _NotFoundError


def _pseudo_inverse(W: csr_array) -> Callable[[np.ndarray], np.ndarray]:
    """Return x -> (I - W)^+ x.

    Solve with node 0 fixed at 0, since that matrix is regular on a connected graph, then centre.
    """
    solve = _factorised(csr_array(eye_array(W.shape[0]) - W), first=1)

    def apply(x: np.ndarray) -> np.ndarray:
        y = np.concatenate([[0.0], solve(x[1:] - x.mean())])
        return np.asarray(y - y.mean())

    return apply


def most_negative_eigenvalue(W: csr_array) -> float:
    """Return the most negative eigenvalue of a symmetric W; -1 if I + W is singular.

    Lanczos runs on the inverse of I + W.
    """
    try:
        solve = _factorised(csr_array(eye_array(W.shape[0]) + W), first=0)
    except RuntimeError:
        return -1.0
    return 1 / _dominant(solve, W.shape[0], tolerance=1e-10) - 1


def _factorised(matrix: csr_array, first: int) -> Callable[[np.ndarray], np.ndarray]:
    """Return a solver for the symmetric positive definite `matrix` without its rows and columns before `first`."""
    from scipy.sparse.linalg import splu

    block = csc_array(matrix[first:, first:])
    lu = splu(block, permc_spec="MMD_AT_PLUS_A", diag_pivot_thresh=0.0, options={"SymmetricMode": True})
    return lambda b: np.asarray(lu.solve(b))


def _gershgorin_bottom(W: csr_array) -> float:
    """Return a lower bound on the eigenvalues of a symmetric W: min_i (W[i, i] - sum_{j != i} |W[i, j]|)."""
    own = W.diagonal()
    return float((own + abs(own) - abs(W).sum(axis=1)).min())


def _arnoldi(W: csr_array) -> float | None:
    from scipy.sparse.linalg import ArpackNoConvergence, LinearOperator, eigs

    n = W.shape[0]
    deflated = LinearOperator((n, n), matvec=lambda x: W @ x - x.mean(), dtype=np.float64)
    try:
        values = eigs(deflated, k=1, which="LM", v0=_start(n), ncv=60, maxiter=200, return_eigenvectors=False)
    except ArpackNoConvergence:
        return None
    return float(np.abs(values[0]))


def _start(n: int) -> np.ndarray:
    x = np.random.default_rng(0).standard_normal(n)
    return np.asarray(x - x.mean())
