"""Work on matrices of the ensemble's size block by block, on all threads, with temporaries that fit into the cache.

The blocks depend on the shape alone, never on the number of threads. A GPU takes a matrix as one block, since each
operation costs a launch there.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from dsgd.ensemble.threads import over_parts

if TYPE_CHECKING:
    from torch import Tensor


BLOCK = 2**18  # numbers of each matrix at a time


def is_one_block(matrix: Tensor) -> bool:
    """True if a matrix is taken whole: a small one, or one on a GPU."""
    return matrix.numel() <= BLOCK or matrix.is_cuda


def over_blocks(work: Callable[..., object], *matrices: Tensor) -> None:
    """Call `work` on corresponding blocks of the matrices, for operations number by number.

    The first has the shape (rows, d). Each other one has that too, or (rows, 1) or (1, d).
    """
    if is_one_block(matrices[0]):
        work(*matrices)
        return
    rows, d = matrices[0].shape
    height, width = max(1, BLOCK // d), min(d, BLOCK)

    def block(corner: tuple[int, int]) -> None:
        down, across = slice(corner[0], corner[0] + height), slice(corner[1], corner[1] + width)
        work(*(one[down if len(one) > 1 else slice(1), across if one.shape[1] > 1 else slice(1)] for one in matrices))

    over_pieces(block, [(top, left) for top in range(0, rows, height) for left in range(0, d, width)])


def over_rows(work: Callable[..., object], *matrices: Tensor) -> None:
    """Call `work` on corresponding blocks of whole rows of matrices (rows, ...), for operations that need norms."""
    if is_one_block(matrices[0]):
        work(*matrices)
        return
    rows, d = matrices[0].shape
    height = max(1, BLOCK // d)
    over_pieces(lambda top: work(*(one[top : top + height] for one in matrices)), range(0, rows, height))


def over_pieces[Piece](work: Callable[[Piece], object], pieces: Sequence[Piece]) -> None:
    """Call `work` on every piece, on all threads."""

    def part(start: int, stop: int) -> None:
        for piece in pieces[start:stop]:
            work(piece)

    if len(pieces) == 1:  # `over_parts` would give it all of torch's threads, whose sums round differently
        part(0, 1)
    else:
        over_parts(part, len(pieces))
