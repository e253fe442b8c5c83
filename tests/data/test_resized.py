"""Images at another size: torch's interpolation, all splits, and refusals."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from dsgd.data import DataSet, Digits, Examples, NoData, Own, Resized, Validated, Xor
from dsgd.data.derived.source_rows import source_rows
from dsgd.errors import KnobError


def images(*shape):
    x = np.random.default_rng(0).standard_normal((300, *shape), dtype=np.float32)
    examples = Examples(x, np.arange(300) % 2)
    return Own("images", str(shape), DataSet(examples, examples, 2, str(shape)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "size"), [((3, 32, 32), 56), ((1, 28, 28), 16), ((1, 28, 28), 14), ((2, 9, 5), 7), ((1, 4, 4), 1)]
)
def test_the_pixels_are_those_of_torchs_interpolation(shape, size):
    source = images(*shape)
    x = torch.tensor(source.load().train.x).double()
    expected = torch.nn.functional.interpolate(x, (size, size), mode="bilinear", antialias=True)
    torch.testing.assert_close(torch.tensor(Resized(source, size).load().train.x), expected.float())


def test_the_same_size_changes_nothing_and_rgb_repeats_grey():
    grey = Digits().load().test.x
    assert np.array_equal(Resized(Digits(), 8, rgb=True).load().test.x, grey.repeat(3, axis=1))
    colours = images(3, 4, 4)
    assert np.array_equal(Resized(colours, 4, rgb=True).load().test.x, colours.load().test.x)


def test_all_splits_are_resized_and_keep_their_labels_and_rows():
    source = Validated(Digits(), 100)
    before, after = source.load(), Resized(source, 5).load()
    for split in ("train", "test", "validation"):
        assert getattr(after, split).shape == (1, 5, 5)
        assert np.array_equal(getattr(after, split).y, getattr(before, split).y)
    assert np.array_equal(source_rows(Resized(source, 5)), source_rows(source))


@pytest.mark.parametrize(
    ("make", "key"),
    [
        (lambda: Resized(Digits(), 0), "size"),
        (lambda: Resized(Digits(), 1024, rgb=True), "size"),
        (lambda: Resized(Xor(), 8), "source"),
        (lambda: Resized(NoData(), 8), "source"),
        (lambda: Resized(images(2, 4, 4), 8, rgb=True), "rgb"),
        (lambda: Resized(Own("masks", "masks", replace(images(1, 4, 4).load(), label_shape=(4, 4))), 8), "source"),
    ],
)
def test_refusals(make, key):
    with pytest.raises(KnobError, match=f"^{key}: got"):
        make().load()
