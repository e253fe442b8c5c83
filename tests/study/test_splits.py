"""A seed has its own split of the digits alone."""

from dsgd.data import Digits, FashionMnist
from dsgd.study.splits import own_split


def test_digits_are_split_by_the_seed_and_other_data_stay():
    assert own_split(Digits(train_size=64), 7) == Digits(train_size=64, split=7)
    assert own_split(FashionMnist(), 7) == FashionMnist()
