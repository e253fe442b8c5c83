import numpy as np
import pytest
from torch.utils.data import ConcatDataset, DataLoader, Dataset, Subset

from dsgd.data import from_torch, per_replica
from dsgd.errors import UserError


class Folders(Dataset):
    """Imitates ImageFolder, which numbers the classes that it finds."""

    def __init__(self, names, target_transform=None):
        self.class_to_idx = {name: k for k, name in enumerate(names)}
        self.targets, self.target_transform = [*range(len(names))], target_transform

    def __len__(self):
        return len(self.targets)

    def __getitem__(self, i):
        return np.ones(2), (self.target_transform or int)(self.targets[i])


@pytest.mark.parametrize(
    "wrapped",
    [lambda data: data, lambda data: DataLoader(Subset(Subset(data, [1, 0]), [0])), lambda data: ConcatDataset([data])],
)
def test_a_split_that_lacks_a_class_and_numbers_the_others_anew_is_refused(wrapped):
    with pytest.raises(UserError, match=r"^test: got the number 1 for the class 'c'; expected 2, as in train: "):
        from_torch(Folders("abc"), wrapped(Folders("ac")))


def test_so_is_a_replica():
    with pytest.raises(UserError, match=r"^trains\[1\]: got the number 0 for the class 'b'; expected 1, as in trains"):
        per_replica([Folders("abc"), Folders("bc")], Folders("abc"))


def test_labels_that_agree_are_taken_with_their_names():
    mended = Folders("acd")
    mended.targets = [0, 2, 3]
    for test in (Folders("ab"), Folders("ac", lambda k: 2 * k), Subset(Folders("ac"), [0]), mended):
        assert from_torch(Folders("abcd"), test).load().description.classes == tuple("abcd")


def test_other_names_for_one_number_are_doubted_until_they_agree():
    train, test = Folders("ab"), Folders("ax")
    for lazy in (None, True):
        (doubt,) = from_torch(train, test, lazy=lazy).load().description.doubts
        assert doubt.startswith("test: got the class 'x' as number 1; expected 'b', as in train")
    test.class_to_idx = train.class_to_idx
    assert not from_torch(train, test).load().description.doubts
