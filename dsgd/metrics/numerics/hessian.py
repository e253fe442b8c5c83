"""Hessian-vector products, largest eigenvalues and trace of the Hessian of any scalar function of the parameters.

The eigenvalues come from ARPACK's Lanczos iteration, with residuals that bound their errors. The trace uses
Hutchinson's estimator (1989) on the complement of a few known directions, as in Hutch++ (Meyer et al. 2021, arXiv
2010.09649).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.kernels.derivatives import check_differentiable
from dsgd.ensemble.resources import ran_out
from dsgd.ensemble.rng import generator

if TYPE_CHECKING:
    from torch import Tensor

Loss = Callable[["Tensor"], "Tensor"]  # (d,) -> scalar
Grads = Callable[["Tensor"], "Tensor"]  # (k, d) -> (k, d)

DENSE = 32  # parameters up to which computing the whole matrix is as fast
TOLERANCE = 1e-6  # of an eigenvalue, relative
EXHAUSTED = 1e-12  # the remaining part of a direction, relative, if the whole space has been searched
MOST_ITERATIONS = 300  # restarts of ARPACK
# Steps of a finite difference, relative to the parameters, in the order in which they are tried. The short ones rarely
# cross a point where the loss is not smooth. The long one rises above the rounding of a module that stays in float32.
STEPS = (1e-7, 1e-9, 1e-3, 1e-11)
AGREEMENT = 0.02  # of the forward and the backward difference, relative


class NoHessian(RuntimeError):
    """Neither autograd nor differences of gradients give the second derivative of a loss."""


@dataclass(frozen=True)
class Hessian:
    """The Hessian H of a loss as an operator: its products with vectors need no matrix.

    Args:
        losses: Functions from parameters (d,) to a scalar, whose sum is the loss. With a mean over many examples in
            several parts, a product needs the memory of one part.
        point: The parameters (d,) at which H is taken.

    For a single loss the gradient is stored with its graph, and each product is one more backward pass.
    If autograd lacks a second derivative, as for Hardsigmoid, EmbeddingBag or CTC, products are central differences of
    gradients, which have about 7 digits in float64.
    """

    losses: Sequence[Loss]
    point: Tensor

    @property
    def d(self) -> int:
        return self.point.shape[0]

    def products(self, directions: Tensor) -> Tensor:
        """Return H v for each row v of `directions` (k, d), shape (k, d)."""
        if not self._failures:
            try:
                return self._by_autograd(directions)
            except RuntimeError as error:  # one that the first derivative has too is raised again below
                if ran_out(error):
                    raise
                self._failures.append(str(error).partition("\n")[0])
                vars(self).pop("_only", None)
        out = directions.new_zeros(directions.shape)
        for total, v in zip(out, directions, strict=True):
            if length := float(v.norm()):
                total += length * self._by_differences(v / length)
        return out

    @cached_property
    def _failures(self) -> list[str]:
        """Return the list that holds autograd's error, once it has failed."""
        return []

    def _by_differences(self, v: Tensor) -> Tensor:
        """Return H v for a unit vector (d,), from the first step at which the differences on both sides agree."""
        g, scale, constant = self._at_point, float(self.point.norm()) or 1.0, True
        for step in STEPS:
            h = v.new_tensor([[step * scale], [-step * scale]])
            ahead, behind = (self.gradients(self.point + h * v) - g) / h
            if not (ahead.any() or behind.any()):  # rounding may have swallowed the step
                continue
            product, constant = (ahead + behind) / 2, False
            # Along a flat direction both differences are rounding errors, which need only be small.
            if (ahead - behind).norm() <= AGREEMENT * (product.norm() + g.norm() / scale):
                return product
        if constant:
            return v * 0
        raise NoHessian(
            f"the loss has no second derivative in PyTorch ({self._failures[0]}), and its gradient is too noisy or "
            "discontinuous for finite differences"
        )

    @cached_property
    def _at_point(self) -> Tensor:
        return self.gradients(self.point[None])[0]

    def gradients(self, rows: Tensor) -> Tensor:
        """Return the gradient of the loss at each of `rows` (k, d), shape (k, d)."""
        import torch

        out = torch.zeros_like(rows)
        for total, row in zip(out, rows, strict=True):
            at = row.detach().clone().requires_grad_()
            for loss in self.losses:
                total += torch.autograd.grad(loss(at), at, materialize_grads=True)[0]
        return out

    def _by_autograd(self, directions: Tensor) -> Tensor:
        import torch

        out = torch.zeros_like(directions)
        for loss in self.losses:
            at, gradient = self._only if len(self.losses) == 1 else self._gradient(loss)
            if gradient.requires_grad:  # the gradient of a linear loss is constant
                for total, v in zip(out, directions, strict=True):
                    total += torch.autograd.grad(gradient, at, v, retain_graph=True, materialize_grads=True)[0]
        return out

    @cached_property
    def _only(self) -> tuple[Tensor, Tensor]:
        return self._gradient(self.losses[0])

    def _gradient(self, loss: Loss) -> tuple[Tensor, Tensor]:
        """Return a leaf tensor at the point, and the gradient there with its graph."""
        import torch

        at = self.point.detach().clone().requires_grad_()
        value = loss(at)
        # `once_differentiable` leaves its mark only if the incoming gradient has a graph.
        one = torch.ones_like(value, requires_grad=True)
        (gradient,) = torch.autograd.grad(value, at, one, create_graph=True, materialize_grads=True)
        check_differentiable(gradient)
        return at, gradient

    def forms(self, directions: Tensor) -> Tensor:
        """Return v^T H v for each row v of `directions` (k, d), shape (k,)."""
        return (directions * self.products(directions)).sum(dim=1)

    def trace_h_xi(self, deviations: Tensor) -> float:
        """Return tr(H Xi), Xi the covariance of replicas at these deviations (n, d) from their mean."""
        return float(self.forms(deviations).mean())


@dataclass(frozen=True)
class Spectrum:
    """The largest eigenvalues of a Hessian, in descending order.

    Args:
        values: The eigenvalues (k,).
        vectors: Their unit vectors (k, d).
        residuals: |H v - value v| for each, (k,). Within this distance of each value there is an eigenvalue of H.
    """

    values: Tensor
    vectors: Tensor
    residuals: Tensor


def top_eigenvalues(hessian: Hessian, count: int = 1, seed: int = 0) -> Spectrum:
    """Return the algebraically largest eigenvalues of a Hessian.

    Args:
        hessian: The Hessian.
        count: The number of eigenvalues. There may be fewer if the iteration ends before all have converged.
        seed: The seed of the start vector.

    >>> import torch
    >>> found = top_eigenvalues(Hessian((lambda w: (w**2 * torch.tensor([1.0, 3.0])).sum(),), torch.ones(2)))
    >>> found.values
    tensor([6.])
    """
    import torch

    count = min(count, hessian.d)
    vectors = _dense(hessian, count) if hessian.d <= max(DENSE, count + 1) else _lanczos(hessian, count, seed)
    products = hessian.products(vectors)
    values = (vectors * products).sum(dim=1)
    order = torch.argsort(values, descending=True)
    values, vectors, products = values[order], vectors[order], products[order]
    return Spectrum(values, vectors, (products - values[:, None] * vectors).norm(dim=1))


def largest_ritz_value(product: Callable[[Tensor], Tensor], start: Tensor, products: int) -> tuple[float, float]:
    """Return the largest Ritz value of a symmetric operator on (d,) after so many Lanczos steps, and its residual.

    It is at most the largest eigenvalue, and within the residual of one. All steps are kept orthogonal. The cost does
    not depend on the spectrum: if eigenvalues are close together, the value converges before the vector.
    """
    import torch

    basis, alphas, betas = [start / start.norm()], list[float](), list[float]()
    while True:
        away = product(basis[-1])
        alphas.append(float(away @ basis[-1]))
        for _ in range(2):  # a single pass leaves rounding errors
            known = torch.stack(basis)
            away = away - known.T @ (known @ away)
        betas.append(float(away.norm()))
        if len(alphas) == min(products, len(start)) or betas[-1] <= EXHAUSTED * max(map(abs, alphas)):
            break
        basis.append(away / betas[-1])
    values, vectors = np.linalg.eigh(np.diag(alphas) + np.diag(betas[:-1], 1) + np.diag(betas[:-1], -1))
    return float(values[-1]), abs(betas[-1] * float(vectors[-1, -1]))


def trace_samples(hessian: Hessian, probes: int, seed: int = 0, known: Tensor | None = None) -> Tensor:
    """Return independent unbiased estimates of tr H, shape (probes,), from one random vector of signs each.

    Args:
        hessian: The Hessian.
        probes: The number of estimates.
        seed: The seed of the vectors.
        known: Orthonormal directions (k, d), ideally the top eigenvectors. They are computed exactly, and only the rest
            is sampled.
    """
    import torch

    signs = generator(seed, "trace").integers(0, 2, (probes, hessian.d), dtype=np.int8)
    vectors = torch.from_numpy(2 * signs - 1).to(hessian.point)
    if known is None or not len(known):
        return hessian.forms(vectors)
    return hessian.forms(known).sum() + hessian.forms(vectors - (vectors @ known.T) @ known)


def _dense(hessian: Hessian, count: int) -> Tensor:
    import torch

    matrix = hessian.products(torch.eye(hessian.d).to(hessian.point))
    return torch.linalg.eigh((matrix + matrix.T) / 2)[1].T[-count:]


def _lanczos(hessian: Hessian, count: int, seed: int) -> Tensor:
    """Return the unit vectors (at most count, d) that have converged when the iterations end."""
    import torch
    from scipy.sparse.linalg import ArpackError, ArpackNoConvergence, LinearOperator, eigsh

    def product(v: np.ndarray) -> np.ndarray:
        found: np.ndarray = hessian.products(torch.from_numpy(v.reshape(1, -1)).to(hessian.point))[0].cpu().numpy()
        return found

    start = generator(seed, "eigenvalues").standard_normal(hessian.d)
    operator = LinearOperator((hessian.d, hessian.d), matvec=product, dtype=np.float64)
    columns: np.ndarray
    try:
        columns = eigsh(operator, count, which="LA", v0=start, tol=TOLERANCE, maxiter=MOST_ITERATIONS)[1]
    except ArpackNoConvergence as error:
        columns = error.eigenvectors
    except ArpackError:
        if product(start).any():
            raise
        columns = np.eye(hessian.d, count)  # H is zero, for example if each output is saturated
    return torch.from_numpy(np.ascontiguousarray(columns.T.real)).to(hessian.point)
