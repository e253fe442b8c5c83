"""Arrays that are converted at once give what their rows give, and any indexed object is a Dataset."""

from collections.abc import Sequence

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, Subset, TensorDataset

from dsgd.data import from_torch
from dsgd.data.returned import data_set_of
from dsgd.data_arrays.conversion.loaders import is_dataset
from dsgd.errors import InputError

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

RNG = np.random.default_rng(0)
X, Y = RNG.normal(size=(20, 3)), np.arange(20) % 3
ARRAYS = {
    "float64": (X, X[:, :2]),
    "columns first": (np.asfortranarray(X, np.float32), Y[:, None]),
    "single numbers": (X[:, 0], np.eye(3)[Y]),
    "grey bytes": (RNG.integers(256, size=(20, 4, 5), dtype=np.uint8), RNG.integers(2, size=(20, 1, 4, 5))),
    "colour bytes": (torch.randint(256, (20, 4, 5, 3), dtype=torch.uint8), torch.tensor(Y)),
    "single bytes": (Y.astype(np.uint8), Y > 0),
    "tokens": (RNG.integers(9, size=(20, 4)), RNG.integers(9, size=(20, 4))),
    "bfloat16 with a gradient": (torch.tensor(X).bfloat16().requires_grad_(), Y),
}


def assert_same(found, wanted):
    assert (found.sha256, found.float64_digest, found.tokens) == (wanted.sha256, wanted.float64_digest, wanted.tokens)
    assert found.train.x.flags.c_contiguous
    np.testing.assert_array_equal(found.train.columns.user_rows, wanted.train.columns.user_rows)


@pytest.mark.parametrize("limit", [None, 12])
@pytest.mark.parametrize("name", ARRAYS)
def test_arrays_give_what_their_rows_give(name, limit):
    pair, reader = ARRAYS[name], {"limit": limit}
    rows = [*zip(*pair, strict=True)]
    assert_same(data_set_of((pair, pair), reader), data_set_of((rows, rows), reader))
    assert_same(data_set_of(pair, reader), data_set_of(rows, reader))


def test_no_form_of_arrays_is_read_row_by_row(monkeypatch):
    reads = []
    monkeypatch.setattr("dsgd.data_arrays.conversion.items.pair", lambda item, i, name: reads.append(i) or item)
    whole = TensorDataset(torch.tensor(X), torch.tensor(Y))
    some = Subset(Subset(whole, torch.tensor([5, -1, 7, 9])), [3, 1, 2])
    forms = [(X, Y), (X, Y, X[:9], Y[:9]), ({"a": (X, Y), "b": (X, Y)}, whole), (DataLoader(whole, 4, True), some)]
    data = [*map(data_set_of, forms)]
    assert {*reads} == {0}
    assert data[-1].test.y.tolist() == Y[[9, -1, 7]].tolist()


def test_the_data_do_not_change_with_the_users_arrays():
    x, y = X.astype(np.float32), Y.copy()
    train = data_set_of(((x, y), (x, y))).train
    assert not np.shares_memory(train.x, x)
    assert not np.shares_memory(train.y, y)


@pytest.mark.parametrize("pair", [(np.where(X[7, 1] == X, np.inf, X), Y), (X, Y.astype(str)), (X[:, :0], Y)])
def test_arrays_have_the_errors_of_their_rows(pair):
    with pytest.raises(InputError) as by_rows:
        from_torch([*zip(*pair, strict=True)], [(X[0], 0)])
    with pytest.raises(InputError) as at_once:
        data_set_of((pair, (X, Y)))
    assert str(at_once.value) == str(by_rows.value)


class Shard:
    dtype = "float32"

    def __init__(self, rows=range(20)):
        self.rows = rows

    def __len__(self):
        return len(self.rows)

    def __getitem__(self, i):
        return X[self.rows[i]], Y[self.rows[i]]


class TorchShard(Shard, torch.utils.data.Dataset):
    pass


FORMS = {
    "alone": lambda kind: kind(),
    "a pair": lambda kind: (kind(), kind(range(6))),
    "splits by name": lambda kind: {"train": kind(), "val": kind(range(4)), "test": kind(range(6))},
    "clients": lambda kind: ([kind(range(k, 20, 5)) for k in range(5)], kind()),
    "named clients": lambda kind: {"Lima": (kind(range(9)), kind()), "Oslo": (kind(range(9, 20)), None)},
    "groups": lambda kind: (kind(), kind(), {0: [1, 2], 1: [3, 7]}),
    "loaders": lambda kind: ([DataLoader(kind(), 3), DataLoader(kind(range(6)), 3)], kind()),
}


@pytest.mark.parametrize("lazy", [None, True])
@pytest.mark.parametrize("form", FORMS)
def test_any_indexed_object_is_a_dataset(form, lazy):
    found, wanted = (data_set_of(FORMS[form](kind), {"lazy": lazy}).train for kind in (Shard, TorchShard))
    np.testing.assert_array_equal(found.x[:], wanted.x[:])
    np.testing.assert_array_equal(found.owners, wanted.owners)


def test_containers_and_arrays_are_no_datasets():
    assert not any(map(is_dataset, [X, torch.tensor(X), [(X[0], 0)], (X, Y), "text", b"text", {0: 1}, range(3), Shard]))
    assert is_dataset(type("Listed", (Shard, Sequence), {})())
