"""Hessian-vector products, largest eigenvalues and trace of the Hessian of any scalar function of the parameters.

The eigenvalues come from ARPACK's Lanczos iteration, with residuals that bound their errors. The trace uses
Hutchinson's estimator (1989) on the complement of a few known directions, as in Hutch++ (Meyer et al. 2021, arXiv
2010.09649).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.arithmetic import tensor_float, unrounded_products
from dsgd.ensemble.kernels.derivatives import check_differentiable
from dsgd.ensemble.rng import generator
from dsgd.gossip import PeerLost
from dsgd.metrics.peers import ALONE, Peers, collective_property

if TYPE_CHECKING:
    from torch import Tensor

Loss = Callable[["Tensor"], "Tensor"]  # (d,) -> scalar
Grads = Callable[["Tensor"], "Tensor"]  # (k, d) -> (k, d)
Context = Callable[[], AbstractContextManager[object]]

DENSE = 32  # parameters up to which computing the whole matrix is as fast
TOLERANCE = 1e-6  # of an eigenvalue, relative
CONVERGED = {4: 1e-6, 8: 1e-12}  # a relative Lanczos residual that is rounding, by the bytes of a number
SAME_GRADIENT = {4: 1e-2, 8: 1e-9}  # relative; in float32, rounding switches a few ReLUs
NUMBERS_AT_ONCE = 2**22  # in a block of directions
MOST_ITERATIONS = 300  # restarts of ARPACK
# Steps of a finite difference, relative to the parameters, in the order in which they are tried. The short ones rarely
# cross a point where the loss is not smooth. The long one rises above the rounding of a module that stays in float32.
STEPS = (1e-7, 1e-9, 1e-3, 1e-11)
AGREEMENT = 0.02  # of the forward and the backward difference, relative


class NoHessian(RuntimeError):
    """Neither autograd nor differences of gradients give the second derivative of a loss."""


@contextmanager
def failing_together(peers: Peers, like: Tensor) -> Iterator[None]:
    """Raise in every worker if the block, which must not communicate, raises in any. `like` gives the device."""
    import torch

    if peers.communicator is None:
        yield
        return
    kinds, error = (NoHessian, RuntimeError, ValueError), None
    try:
        yield
    except kinds as caught:
        error = caught
    text = str(error).encode()
    lengths = [(1 + len(text)) * (error is not None and rank == peers.rank) for rank in range(peers.size)]
    lengths = peers.total(like.new_tensor(lengths, dtype=torch.int64)).tolist()
    if not any(lengths):
        return
    # The first worker that has failed sends the kind and the text of its error.
    first = next(rank for rank, length in enumerate(lengths) if length)
    own = [[isinstance(error, kind) for kind in kinds].index(True), *text] if peers.rank == first else None
    kind, *message = peers.total(like.new_tensor(own or [0] * lengths[first], dtype=torch.int64)).tolist()
    error = error if own and error else kinds[kind](bytes(message).decode())
    vars(error)["in_all_workers"] = True
    raise error


@dataclass
class _Progress:
    """The state that a Hessian keeps between its products."""

    graphs: dict[int, tuple[Tensor, Tensor]] = field(default_factory=dict)  # by part: the leaf, and the gradient
    values: dict[int, Tensor] = field(default_factory=dict)  # the loss of each part
    rewrites: bool | None = None  # the rewritten layers are right; None before their check
    failure: str | None = None  # the error of autograd


@dataclass(frozen=True)
class Hessian:
    """The Hessian H of a loss as an operator: its products with vectors need no matrix.

    Args:
        losses: Functions from parameters (d,) to a scalar, whose sum is the loss. With a mean over many examples in
            several parts, a product needs the memory of one part.
        point: The parameters (d,) at which H is taken.
        peers: Workers that each hold some of the parts, possibly none, and make the same calls.
        kept: The number of parts whose gradient is stored with its graph, so that a product is one backward pass.
            A single part is always stored.
        rewriting: Creates a context in which the losses have cheaper second derivatives. It is used only if it gives
            `sample` the same gradient.
        sample: A cheap loss of the same kind, for that check. By default it is the first part.

    If autograd lacks a second derivative, as for Hardsigmoid, EmbeddingBag or CTC, products are central differences of
    gradients, which have about 7 digits in float64.
    """

    losses: Sequence[Loss]
    point: Tensor
    peers: Peers = ALONE
    kept: int = 0
    rewriting: Context | None = None
    sample: Loss | None = None

    @property
    def d(self) -> int:
        return self.point.shape[0]

    def products(self, directions: Tensor) -> Tensor:
        """Return H v for each row v of `directions` (k, d), shape (k, d)."""
        if not self.by_differences:
            try:
                with failing_together(self.peers, self.point), self._full_precision():
                    own = self._by_autograd(directions)
            except RuntimeError as error:  # one that the first derivative has too is raised again below
                if is_fatal(error) or isinstance(error, PeerLost):
                    raise
                self._progress.failure = str(error).partition("\n")[0]
                self._progress.graphs.clear()
            else:
                return self.peers.total(own)
        out = directions.new_zeros(directions.shape)
        for total, v in zip(out, directions, strict=True):
            if length := float(v.norm()):
                total += length * self._by_differences(v / length)
        return out

    @property
    def by_differences(self) -> bool:
        """True once autograd has failed in any worker, so that products are differences of gradients."""
        return self._progress.failure is not None

    @cached_property
    def _progress(self) -> _Progress:
        return _Progress()

    def _full_precision(self) -> AbstractContextManager[object]:
        return nullcontext() if self.point.itemsize == 8 else tensor_float(allowed=False, cuda=self.point.is_cuda)

    def _by_differences(self, v: Tensor) -> Tensor:
        """Return H v for a unit vector (d,), from the first step at which the differences on both sides agree."""
        g, scale, constant = self.gradient, float(self.point.norm()) or 1.0, True
        for step in STEPS:
            h = v.new_tensor([[step * scale], [-step * scale]])
            ahead, behind = (self.gradients(self.point + h * v) - g) / h
            if not (ahead.any() or behind.any()):  # rounding may have swallowed the step
                continue
            product, constant = (ahead + behind) / 2, False
            # Along a flat direction both differences are rounding errors, which need only be small.
            if self.peers.agreed((ahead - behind).norm() - AGREEMENT * (product.norm() + g.norm() / scale)) <= 0:
                return product
        if constant:
            return v * 0
        raise NoHessian(
            f"the loss has no second derivative in PyTorch ({self._progress.failure}), and its gradient is too noisy "
            "or discontinuous for finite differences"
        )

    @collective_property
    def loss(self) -> float:
        """Return the loss at the point. After a product it needs no further pass."""
        values, total = self._progress.values, self.point.new_zeros(1)
        for part, loss in enumerate(self.losses):
            total += values[part] if part in values else loss(self.point).detach()
        return float(self.peers.total(total))

    @collective_property
    def gradient(self) -> Tensor:
        """Return the gradient (d,) at the point. The stored parts of an earlier product need no further pass."""
        graphs, total = self._progress.graphs, self.point.new_zeros(self.d)
        with failing_together(self.peers, self.point), self._full_precision():
            for part, loss in enumerate(self.losses):
                total += graphs[part][1].detach() if part in graphs else gradient_at(loss, self.point)
        return self.peers.total(total)

    def gradients(self, rows: Tensor) -> Tensor:
        """Return the gradient of the loss at each of `rows` (k, d), shape (k, d)."""
        out = rows.new_zeros(rows.shape)
        with failing_together(self.peers, self.point), self._full_precision():
            for total, row in zip(out, rows, strict=True):
                for loss in self.losses:
                    total += gradient_at(loss, row)
        return self.peers.total(out)

    def _by_autograd(self, directions: Tensor) -> Tensor:
        """Return the products with the Hessian of this worker's parts."""
        import torch

        out, progress = torch.zeros_like(directions), self._progress
        rewriting = self.rewriting if progress.rewrites is not False else None
        try:
            if rewriting and progress.rewrites is None and self.losses:
                wanted = gradient_at(sample := self.sample or self.losses[0], self.point)
                gap = gradient_at(sample, self.point, rewriting).sub_(wanted).norm()
                progress.rewrites = bool(gap <= SAME_GRADIENT[wanted.itemsize] * wanted.norm())
                rewriting = rewriting if progress.rewrites else None
            for part in range(len(self.losses)):
                at, gradient = progress.graphs.get(part) or self._graph(part, rewriting or nullcontext)
                if keep := part < self.kept or len(self.losses) == 1:
                    progress.graphs[part] = at, gradient
                for i, v in enumerate(directions if gradient.requires_grad else ()):  # else the loss is linear
                    again = keep or i + 1 < len(directions)
                    out[i] += _gradient_along(gradient, v, at, retain_graph=again)
                del at, gradient  # before the next part's activations
        except (RuntimeError, ValueError) as error:
            if not rewriting or is_fatal(error):
                raise
        else:
            return out
        progress.rewrites = False
        progress.graphs.clear()
        return self._by_autograd(directions)

    def _graph(self, part: int, context: Context) -> tuple[Tensor, Tensor]:
        """Return a leaf tensor at the point, and a part's gradient there with its graph."""
        import torch

        at = self.point.detach().clone().requires_grad_()
        with context():
            value = self.losses[part](at)
        self._progress.values[part] = value.detach()
        # `once_differentiable` leaves its mark only if the incoming gradient has a graph.
        one = torch.ones_like(value, requires_grad=True)
        gradient = _gradient_along(value, one, at, create_graph=True)
        check_differentiable(gradient)
        return at, gradient

    def forms(self, directions: Tensor) -> Tensor:
        """Return v^T H v for each row v of `directions` (k, d), shape (k,)."""
        return (directions * self.products(directions)).sum(dim=1)


def _gradient_along(outputs: Tensor, vector: Tensor, at: Tensor, **graph: Any) -> Tensor:
    """Return the vector-Jacobian product. Given `grad_outputs`, torch would take a second to import sympy."""
    import torch

    return torch.autograd.grad((outputs * vector).sum(), at, materialize_grads=True, **graph)[0]


def gradient_at(loss: Loss, row: Tensor, context: Context = nullcontext) -> Tensor:
    import torch

    at = row.detach().clone().requires_grad_()
    with context():
        value = loss(at)
    return torch.autograd.grad(value, at, materialize_grads=True)[0]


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

    count, peers = min(count, hessian.d), getattr(hessian, "peers", ALONE)  # a user's operator has no peers
    small = hessian.d <= max(DENSE, count + 1)
    vectors = peers.agreed(_dense(hessian, count)) if small else _lanczos(hessian, count, seed, peers)
    products = hessian.products(vectors)
    values = peers.agreed((vectors * products).sum(dim=1))
    order = torch.argsort(values, descending=True)
    values, vectors, products = values[order], vectors[order], products[order]
    return Spectrum(values, vectors, (products - values[:, None] * vectors).norm(dim=1))


def lanczos_steps(
    product: Callable[[Tensor], Tensor], start: Tensor, reduce: Callable[[Tensor], Tensor] | None = None, kept: int = 0
) -> Iterator[tuple[list[float], list[float]]]:
    """Yield the growing Lanczos matrix of a symmetric operator after each step. The caller ends the iteration.

    The matrix has the diagonal `alphas` and the off-diagonal `betas[1:-1]`. `betas[-1]` is the length of the residual.

    Args:
        product: The operator, from (d,) to (d,).
        start: The first direction (d,).
        reduce: For workers, a function that turns each one's inner products into the numbers that all of them use.
        kept: Keep so many first directions, and orthogonalise the later ones against them.
    """

    def shared(own: Tensor) -> Tensor:
        return reduce(own) if reduce else own

    def dot(a: Tensor, b: Tensor) -> float:
        return float(shared((a * b).sum()))  # BLAS would add millions of float32 numbers one after another

    before = v = start / math.sqrt(dot(start, start))
    del start
    basis = v.new_empty(kept, len(v))
    alphas, betas = list[float](), [0.0]
    while True:
        away = product(v).sub(before, alpha=betas[-1])
        alphas.append(dot(away, v))
        away.sub_(v, alpha=alphas[-1])
        if len(alphas) <= kept:
            basis[len(alphas) - 1] = v
        if kept:
            earlier = basis[: len(alphas)]
            with unrounded_products():
                overlaps = earlier @ away
            overlaps = shared(overlaps)  # not within that block, whose lock would keep a peer's thread waiting
            with unrounded_products():
                away.sub_(overlaps @ earlier)
        betas.append(math.sqrt(dot(away, away)))
        yield alphas, betas
        before, v = v, away.div_(betas[-1])


def largest_ritz_value(
    product: Callable[[Tensor], Tensor],
    start: Tensor,
    products: int,
    tolerance: float = 0.0,
    reduce: Callable[[Tensor], Tensor] | None = None,
) -> tuple[float, float]:
    """Return the largest Ritz value of a symmetric operator and its residual, by Lanczos steps with three vectors.

    The value is at most the largest eigenvalue, and within the residual of one. If eigenvalues are close together, the
    value converges before the residual.

    Args:
        product: The operator, from (d,) to (d,).
        start: The first direction (d,).
        products: The most steps. The iteration ends earlier if the residual has fallen to the rounding error.
        tolerance: End once the residual is below this fraction of the value, and still falls fast.
        reduce: For workers, a function that turns each one's inner product into the number that all of them use.
    """
    from scipy.linalg import eigh_tridiagonal

    steps, precision = lanczos_steps(product, start, reduce), CONVERGED.get(start.itemsize, 0.0)
    del start
    value, residual = 0.0, math.inf
    while True:
        alphas, betas = next(steps)
        if not math.isfinite(betas[-1]):
            return math.nan, math.nan
        top = len(alphas) - 1
        values, vectors = eigh_tridiagonal(alphas, betas[1:-1], select="i", select_range=(top, top))
        # Without reorthogonalisation, a converged value gets a copy, and the estimate beta |s| rises again.
        # The bound of the step before still holds, widened by the change of the value.
        previous = residual
        residual = min(abs(betas[-1] * float(vectors[-1, 0])), residual + abs(float(values[0]) - value))
        value, rounding = float(values[0]), precision * max(*betas, *map(abs, alphas))
        # From a start that is nearly orthogonal to the top eigenvector, the value first settles at the second
        # eigenvalue, and the residual levels off. So a residual that falls slowly must become much smaller.
        enough = tolerance * abs(value) / (1 if 3 * residual < previous else 20) if top else 0.0
        if len(alphas) >= products or residual <= max(rounding, enough):
            return value, max(residual, rounding)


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
    known = hessian.point.new_zeros(0, hessian.d) if known is None else known
    samples = []
    for some in torch.from_numpy(signs).split(max(1, NUMBERS_AT_ONCE // hessian.d)):
        vectors = (2 * some - 1).to(hessian.point)
        samples.append(hessian.forms(vectors.sub_((vectors @ known.T) @ known)))
    return torch.cat(samples) + (hessian.forms(known).sum() if len(known) else 0)


def _dense(hessian: Hessian, count: int) -> Tensor:
    import torch

    matrix = hessian.products(torch.eye(hessian.d).to(hessian.point))
    return torch.linalg.eigh((matrix + matrix.T) / 2)[1].T[-count:]


def _lanczos(hessian: Hessian, count: int, seed: int, peers: Peers) -> Tensor:
    """Return the unit vectors (at most count, d) that have converged when the iterations end."""
    import torch
    from scipy.sparse.linalg import ArpackError, ArpackNoConvergence, LinearOperator, eigsh

    # ARPACK runs on the first worker's host. Before each broadcast that worker announces what follows: a direction for
    # a product, or so many eigenvectors.
    point, a_direction = hessian.point, -1

    def announce(what: int = 0) -> int:
        return int(peers.agreed(point.new_full((1,), what, dtype=torch.int64))) if peers.communicator else what

    def product(v: np.ndarray) -> np.ndarray:
        announce(a_direction)
        found: np.ndarray = (
            hessian.products(peers.agreed(torch.from_numpy(v.reshape(1, -1)).to(point)))[0].cpu().numpy()
        )
        return found

    if peers.rank:
        while (coming := announce()) == a_direction:
            hessian.products(peers.agreed(point[None]))
        return peers.agreed(point.expand(coming, -1))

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
    announce(columns.shape[1])
    return peers.agreed(torch.from_numpy(np.ascontiguousarray(columns.T.real)).to(point))
