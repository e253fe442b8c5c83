"""Multiply the mixing matrix with the parameters, W p + a u, in one pass over memory.

A fixed rule on the sizes chooses one of four ways (`way_of`): a dense product for small matrices, a loop compiled by
numba (extra `fast`) for large ones if numba is installed, sums row by row, or torch's sparse product. `benchmarks/`
shows the cost of each.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cached_property
from importlib.util import find_spec
from typing import TYPE_CHECKING, Literal

import numpy as np

from dsgd.ensemble.allocator import is_large, new_matrix
from dsgd.ensemble.kernels import arithmetic
from dsgd.ensemble.params import Scaled
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.threads import over_parts
from dsgd.ensemble.transfers import to_device
from dsgd.gossip.numba_mixing import compiled_loop

if TYPE_CHECKING:
    from torch import Tensor

    from topologies import MixingMatrix

Way = Literal["dense", "compiled", "by_rows", "sparse"]

SMALL_PRODUCT = 2**23  # multiplications; a dense product of this size costs less than the overhead of anything finer
SMALL_BLOCK = 16  # rows; a dense product of such blocks is as fast as a sparse one, however many there are
LARGE_MATRIX = 2**20  # numbers; for smaller ones loading the compiled loop does not pay
LONG_ROW = 2**13  # numbers; shorter rows are finished before the next call begins
ROW_PART = 2**18  # numbers of a row at a time, so that its sum stays in the cache
COLUMNS = 2**14  # columns at a time in the compiled loop, for the same reason
SPARSE_COLUMNS_ON_GPU = 2**15  # at a time; cuSPARSE has returned zeros for very wide matrices, without an error
DENSE_ON_GPU = ContextVar("dense_on_gpu", default=False)  # set during a run with plain=True


@dataclass(frozen=True, eq=False)
class Neighbours:
    """Row i gets row `sources[e]` with weight `weights[e]` for e from `starts[i]` to `starts[i + 1]`, out of n rows.

    This is a sparse matrix (rows, n) as CSR arrays, int64 and float64.
    """

    starts: np.ndarray
    sources: np.ndarray
    weights: np.ndarray
    n: int

    @property
    def rows(self) -> int:
        return len(self.starts) - 1

    @cached_property
    def heard(self) -> list[list[tuple[int, float]]]:
        """Return for each row the pairs (source row, weight)."""
        pairs = list(zip(self.sources.tolist(), self.weights.tolist(), strict=True))
        return [pairs[start:stop] for start, stop in zip(self.starts, self.starts[1:], strict=False)]

    @property
    def selects(self) -> bool:
        """True if each row is a copy of one row at most."""
        return bool((self.weights == 1).all() and (np.diff(self.starts) <= 1).all())

    def dense(self, like: Tensor) -> Tensor:
        """Return the dense matrix (rows, n), of the dtype and on the device of `like`."""
        matrix = np.zeros((self.rows, self.n))
        np.add.at(matrix, (np.repeat(np.arange(self.rows), np.diff(self.starts)), self.sources), self.weights)
        return to_device(matrix, like.device, like.dtype)

    def csr(self, like: Tensor) -> Tensor:
        """Return the matrix as a sparse tensor."""
        import torch

        starts, sources = to_device(self.starts, like.device), to_device(self.sources, like.device)
        values, size = to_device(self.weights, like.device, like.dtype), (self.rows, self.n)
        with filtered_warnings("ignore", "Sparse CSR tensor support is in beta"):
            return torch.sparse_csr_tensor(
                starts, sources, values, size=size, device=like.device, check_invariants=False
            )


def neighbours(w: MixingMatrix) -> Neighbours:
    """Return the entries of W."""
    csr = w.sparse()
    return Neighbours(csr.indptr.astype(np.int64), csr.indices.astype(np.int64), csr.data.astype(np.float64), w.n)


def way_of(rows: int, n: int, d: int, cuda: bool, dense: bool = True) -> Way:
    """Choose how to apply a matrix (rows, n) to one of shape (n, d).

    The rule is fixed, so that the numbers stay the same. Without `dense`, a dense product is excluded, because it also
    multiplies by zeros.
    """
    if dense and (rows * n * d <= SMALL_PRODUCT or (cuda and n <= 128)):
        return "dense"
    if cuda:
        return "sparse"
    if rows * d >= LARGE_MATRIX and find_spec("numba"):
        return "compiled"
    return "by_rows" if d >= LONG_ROW else "sparse"


def may_use_spare(matrix: Tensor) -> bool:
    """True if a mix of this matrix may write its result over a spare update. Products with small ones never do."""
    rows, d = matrix.shape
    # Without the dense product, the rule takes the sparse one just for the small matrices.
    return is_large(matrix) or way_of(rows, rows, d, cuda=False, dense=False) != "sparse"


def mixed(w: Neighbours, matrix: Tensor, plus: Scaled | None) -> Tensor:
    """Return W `matrix` + plus, a new tensor (rows, d), for `matrix` (n, d) and `plus` (rows, d)."""
    return operator(w, matrix)(matrix, plus)


Mix = Callable[["Tensor", Scaled | None], "Tensor"]


def operator(w: Neighbours, like: Tensor) -> Mix:
    """Return a function (matrix, plus) -> W matrix + plus for matrices like `like` (n, d), with everything prepared."""
    import torch

    if w.selects:
        return _selecting(w, like)
    # cuSPARSE adds in no fixed order, and torch does not refuse it.
    if like.is_cuda and (DENSE_ON_GPU.get() or torch.are_deterministic_algorithms_enabled()):
        return operator_by(w, like, "dense")
    return operator_by(w, like, way_of(w.rows, w.n, like.shape[1], like.is_cuda))


def operator_by(w: Neighbours, like: Tensor, way: Way) -> Mix:
    """Return the same function for a given way."""
    if way == "dense":
        dense = w.dense(like)
        return lambda matrix, plus: _by_product(dense, matrix, plus)
    if way == "sparse":
        csr = w.csr(like)
        return lambda matrix, plus: _by_product(csr, matrix, plus)
    by_parts = _compiled(w, like) if way == "compiled" else _by_rows(w)
    return lambda matrix, plus: _in_parts(by_parts, w.rows, matrix, plus)


def operator_of_blocks(ws: Sequence[Neighbours], like: Tensor) -> Mix:
    """Return the same function for equal square blocks along a diagonal.

    Blocks do not affect each other, even by NaN.
    """
    import torch

    n, d = ws[0].n, like.shape[1]
    counted = 1 if n <= SMALL_BLOCK else len(ws)
    if counted * n * n * d > SMALL_PRODUCT and not like.is_cuda:
        return operator_by(block_diagonal(ws), like, way_of(len(ws) * n, len(ws) * n, d, cuda=False, dense=False))
    blocks = torch.stack([w.dense(like) for w in ws])

    def mix(matrix: Tensor, plus: Scaled | None) -> Tensor:
        shaped = matrix.view(len(ws), n, d)
        with _unrounded(matrix):
            if plus is None:
                return torch.bmm(blocks, shaped).view(-1, d)
            return torch.baddbmm(plus.params.matrix.view(len(ws), n, d), blocks, shaped, beta=plus.factor).view(-1, d)

    return mix


def block_diagonal(ws: Sequence[Neighbours]) -> Neighbours:
    """Place several matrices along the diagonal of one."""
    rows = np.concatenate([[0], np.cumsum([len(w.sources) for w in ws])])
    columns = np.concatenate([[0], np.cumsum([w.n for w in ws])])
    return Neighbours(
        np.concatenate([w.starts[:-1] + at for w, at in zip(ws, rows, strict=False)] + [rows[-1:]]),
        np.concatenate([w.sources + at for w, at in zip(ws, columns, strict=False)]),
        np.concatenate([w.weights for w in ws]),
        int(columns[-1]),
    )


def _selecting(w: Neighbours, like: Tensor) -> Mix:
    """Copy rows instead of multiplying: no number is rounded, and zero times an infinite row spoils no other."""
    import torch

    hears, picked = np.diff(w.starts) > 0, np.zeros(w.rows, dtype=np.int64)
    picked[hears] = w.sources
    sources = to_device(picked, like.device)
    empty = None if hears.all() else to_device((~hears).nonzero()[0], like.device)

    def mix(matrix: Tensor, plus: Scaled | None) -> Tensor:
        # The heap would keep several holes for each large matrix.
        out = torch.index_select(matrix, 0, sources, out=new_matrix(w.rows, matrix) if is_large(matrix) else None)
        if empty is not None:
            out.index_fill_(0, empty, 0)
        return out if plus is None else out.add_(plus.params.matrix, alpha=plus.factor)

    return mix


def _by_product(w: Tensor, matrix: Tensor, plus: Scaled | None) -> Tensor:
    import torch

    with _unrounded(matrix):
        if w.is_sparse_csr:
            out = _sparse_product(w, matrix)
            return out if plus is None else out.add_(plus.params.matrix, alpha=plus.factor)
        if plus is None:
            return w @ matrix
        return torch.addmm(plus.params.matrix, w, matrix, beta=plus.factor)


def _unrounded(matrix: Tensor) -> AbstractContextManager[None]:
    """Return the context for a product with W. Neither TF32 nor autocast touches float64."""
    return nullcontext() if matrix.element_size() == 8 else arithmetic.unrounded_products()


def _sparse_product(w: Tensor, matrix: Tensor) -> Tensor:
    if not matrix.is_cuda:
        return w @ matrix
    out = new_matrix(w.shape[0], matrix)
    for start in range(0, matrix.shape[1], SPARSE_COLUMNS_ON_GPU):
        columns = slice(start, start + SPARSE_COLUMNS_ON_GPU)
        out[:, columns] = w @ matrix[:, columns].contiguous()
    return out


Part = Callable[["Tensor", "Tensor", Scaled | None, int, int], None]


def _in_parts(fill: Part, rows: int, matrix: Tensor, plus: Scaled | None) -> Tensor:
    """Return a tensor whose columns `fill` writes, each thread a range of them: a new one, or that of a spare sum."""
    spare = plus.out if plus else None
    out = new_matrix(rows, matrix) if spare is None or spare is matrix else spare
    over_parts(lambda start, stop: fill(out, matrix, plus, start, stop), matrix.shape[1])
    return out


def _by_rows(w: Neighbours) -> Part:
    """Sum the source rows of each row one by one, while the sum stays in the cache."""
    import torch

    def fill(out: Tensor, matrix: Tensor, plus: Scaled | None, start: int, stop: int) -> None:
        for low in range(start, stop, ROW_PART):
            part = slice(low, min(stop, low + ROW_PART))
            sums, parts = out[:, part].unbind(0), matrix[:, part].unbind(0)
            added = None if plus is None else plus.params.matrix[:, part].unbind(0)
            for i, heard in enumerate(w.heard):
                if plus is not None and out is plus.params.matrix:
                    sums[i].mul_(plus.factor)
                    for j, weight in heard:
                        sums[i].add_(parts[j], alpha=weight)
                    continue
                torch.mul(parts[heard[0][0]], heard[0][1], out=sums[i]) if heard else sums[i].zero_()
                for j, weight in heard[1:]:
                    sums[i].add_(parts[j], alpha=weight)
                if added is not None and plus is not None:
                    sums[i].add_(added[i], alpha=plus.factor)

    return fill


def mixed_into(out: Tensor, places: np.ndarray, w: Neighbours, matrix: Tensor, plus: Scaled) -> bool:
    """Write W `matrix` + plus into the rows `places` of `out`, if the compiled loop is the way; else return False."""
    if w.selects or way_of(w.rows, w.n, matrix.shape[1], matrix.is_cuda) != "compiled":
        return False
    fill = _compiled(w, matrix, places)
    over_parts(lambda start, stop: fill(out, matrix, plus, start, stop), matrix.shape[1])
    return True


def _compiled(w: Neighbours, like: Tensor, places: np.ndarray | None = None) -> Part:
    loop, kind = compiled_loop(), like.numpy().dtype.type
    weights, rows = w.weights.astype(kind), np.arange(w.rows) if places is None else places

    def fill(out: Tensor, matrix: Tensor, plus: Scaled | None, start: int, stop: int) -> None:
        added, factor = (matrix, 0.0) if plus is None else (plus.params.matrix, plus.factor)
        arrays = (matrix.numpy(), added.numpy(), out.numpy(), rows)
        loop(w.starts, w.sources, weights, *arrays, kind(factor), plus is not None, start, stop, COLUMNS)

    return fill
