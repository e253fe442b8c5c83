"""Workers trade rows for column slices and back."""

import pytest
import torch

from tests.helpers.post import everywhere

BLOCKS = [[[0], [1], [2], [3], [4]], [[0, 3], [1], [2, 4]], [[0, 1, 2, 3, 4]]]


@pytest.mark.parametrize("d", [1, 6, 15, 31])
@pytest.mark.parametrize("blocks", BLOCKS)
def test_slices_hold_every_column_once_and_return_to_any_worker(blocks, d):
    matrix = torch.arange(1.0, 5 * d + 1).view(5, d)
    takers = [[4, 0], [], [0], [2], []][: len(blocks)]

    def work(worker):
        columns = worker.to_columns(matrix[list(worker.rows)])
        return columns, worker.to_rows(columns, blocks, d), worker.to_rows(columns, takers, d), worker.bytes_crossed

    slices, back, taken, counted = zip(*everywhere(blocks, work), strict=True)
    joined = torch.cat(slices, dim=1)
    assert joined[:, :d].equal(matrix)
    assert not joined[:, d:].any()
    assert joined.shape[1] < d + len(blocks)
    assert all(rows.equal(matrix[block]) for rows, block in zip(back, blocks, strict=True))
    assert all(rows.equal(matrix[own]) for rows, own in zip(taken, takers, strict=True))
    assert not any(counted)
