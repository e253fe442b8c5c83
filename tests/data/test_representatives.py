"""Examples that stand for all: the first where the order says nothing of the classes, drawn ones where it does."""

import numpy as np
import pytest

from dsgd.data import DATASETS, Digits, EmergingClasses, HeldOut, LabelNoise, LongTail, Text, Validated, from_torch
from dsgd.data.builtin.text import DOMAINS
from dsgd.data_arrays.representatives import in_blocks, representatives

SORTED = {
    "ten classes": np.repeat(np.arange(10), 100),
    "from the last": np.repeat([3, 2, 1], 50),
    "two": np.repeat([0, 1], 30),
    "rare ones": np.repeat([0, 1], [950, 50]),
    "three files": np.tile(np.repeat(np.arange(3), 100), 3),
    "the first half alone": np.append(np.repeat([0, 1], 500), np.random.default_rng(0).integers(0, 2, 1000)),
    "labels from 1": np.repeat([1, 2, 3, 4, 5], [10, 200, 10, 30, 50]),
}


@pytest.mark.parametrize("last", [False, True])
@pytest.mark.parametrize("share", [0.2, 0.5, 0.7])
@pytest.mark.parametrize("name", SORTED)
def test_of_sorted_examples_each_class_has_nearly_its_share(name, share, last):
    y = SORTED[name]
    count = round(share * len(y))
    assert in_blocks(y)
    chosen = np.arange(len(y))[representatives(y, count, True, last)]
    assert len(np.unique(chosen)) == count
    found, expected = np.bincount(y[chosen], minlength=y.max() + 1), np.bincount(y) * share
    assert (np.abs(found - expected) <= expected / 3 + 3 * np.sqrt(expected)).all()
    np.testing.assert_array_equal(chosen, np.arange(len(y))[representatives(y, count, True, last)])


def test_of_blocks_in_which_every_class_comes_back_the_last_are_taken():
    """As of recordings one person after the other, where a drawn example would have neighbours on the other side."""
    y = np.tile(np.repeat(np.arange(3), 10), 20)
    assert in_blocks(y)
    assert representatives(y, 120, True, last=True) == slice(480, None)


@pytest.mark.slow
@pytest.mark.parametrize("classes", [1, 2, 10])
def test_examples_in_a_random_order_are_not_sorted(classes):
    draw = np.random.default_rng(0)
    assert not any(in_blocks(draw.integers(0, classes, 50)) for _ in range(2000))


@pytest.mark.slow
def test_of_dsgds_own_data_the_first_are_taken():
    """Their published numbers are of these."""
    made = [LongTail(Digits(test_size=530), 120, 0.02, split=0), EmergingClasses(Digits()), LabelNoise(Digits())]
    sources = [Digits(), Digits(train_size=64), *made, *(Text(name, train_size=2000) for name in DOMAINS)]
    sources.append(Validated(Digits(), 200))
    for name in DATASETS.keys() - {
        "held_out",
        "label_noise",
        "input_noise",
        "long_tail",
        "emerging_classes",
        "table",
        "arrays",
        "libsvm",
        "validated",
        "validated_on",
        "resized",
        "hugging_face",
        "least_squares",  # these two have numbers as labels, and are sampled
        "synthetic",
    }:
        try:
            sources.append(DATASETS[name]())
            sources[-1].load()
        except FileNotFoundError, ImportError:
            sources.pop()
    assert len(sources) > 10
    for source in sources:
        assert not in_blocks(source.load().train.y), source


def test_of_a_long_tail_cut_from_the_front_examples_are_drawn():
    """Its last examples are all of the most frequent class."""
    source = LongTail(Digits(test_size=530), 120, 0.02)
    whole, found = source.load().train.y, HeldOut(source, 40).load().test.y
    assert np.unique(whole[-40:]).tolist() == [0]
    assert len(np.unique(found)) >= 5
    assert np.mean(found == 0) == pytest.approx(np.mean(whole == 0), abs=0.15)


def test_held_out_examples_of_sorted_data_are_of_all_classes():
    y = np.repeat(np.arange(3), 100)
    source = from_torch([((place,), int(label)) for place, label in enumerate(y)], [((0,), 0)])
    whole, found = source.load(), HeldOut(source, 60).load()
    assert (len(found.train), len(found.test)) == (240, 60)
    assert np.bincount(found.test.y).min() > 10
    assert {x.tobytes() for part in (found.train, found.test) for x in part.x} == {x.tobytes() for x in whole.train.x}
    assert (np.diff(found.train.y) >= 0).all()
    assert found.sha256 != whole.sha256  # a checkpoint of a run that held out the last ones is of other data
