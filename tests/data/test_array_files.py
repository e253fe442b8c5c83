import gzip
import os
from pathlib import Path

import numpy as np
import pytest

from dsgd.data import Arrays
from dsgd.data.files import array_files
from dsgd.errors import UserError

X, Y = np.arange(12.0).reshape(4, 3), np.array([0, 1, 1, 0])


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def saved(x=X, y=Y, **settings):
    np.save("x.npy", x)
    np.save("y.npy", y)
    return Arrays("x.npy", "y.npy", "x.npy", "y.npy", **settings)


@pytest.mark.parametrize("x", [X, np.arange(96, dtype=np.uint8).reshape(4, 2, 4, 3)])
def test_fortran_order_gives_the_same_inputs(x):
    expected = saved(x).load().test.x
    data = Arrays(*(np.save("f.npy", np.asfortranarray(x)) or ["f.npy", "y.npy"] * 2)).load()
    np.testing.assert_array_equal(data.train.x[:], expected)
    assert data.train.x.flags.c_contiguous


@pytest.mark.parametrize("dtype", [np.int8, np.float64])
def test_signs_are_two_classes_unless_they_are_called_numbers(dtype):
    signs = (2 * Y - 1).astype(dtype)
    data = saved(y=signs).load()
    assert (data.classes, data.train.y.tolist(), data.test.y.tolist()) == (2, [*Y], [*Y])
    assert saved(y=signs, labels="numbers").load().train.y[:, 0].tolist() == [-1, 1, 1, -1]


def test_arrays_of_an_archive_by_name_by_their_setting_or_alone():
    np.savez_compressed("all.npz", x=X, y=Y, other=X + 1)
    np.savez("one.npz", Y)
    data = Arrays("all.npz", "all.npz", "all.npz:other", "one.npz").load()
    assert (data.train.x.tolist(), data.test.x.tolist(), data.test.y.tolist()) == (X.tolist(), (X + 1).tolist(), [*Y])
    assert data.sha256 != Arrays("all.npz", "all.npz", "all.npz:x", "one.npz").load().sha256
    with pytest.raises(UserError, match=r"^test_x: got all.npz, .* expected all.npz:NAME with one of x, y, other$"):
        Arrays("all.npz", "all.npz", "all.npz", "one.npz").load()


class Trap:
    def __reduce__(self):
        return os.mkdir, ("ran",)


def test_a_pickle_in_an_archive_is_not_loaded():
    np.savez("x.npz", np.array([Trap()]))
    with pytest.raises(UserError, match=r"^x: .* file of numbers"):
        Arrays(*["x.npz"] * 4).load()
    assert not Path("ran").exists()


def test_what_must_be_read_at_once_must_fit(monkeypatch):
    monkeypatch.setattr(array_files, "host_memory", lambda: 64)
    assert not saved().load().train.in_memory
    np.savez("x.npz", X)
    np.save("f.npy", np.asfortranarray(X))
    for file in ("x.npz", "f.npy"):
        with pytest.raises(UserError, match=r"^x: got an array in .* np.ascontiguousarray"):
            Arrays(file, "y.npy", "x.npy", "y.npy").load()


@pytest.mark.parametrize("packed", [bytes, gzip.compress])
def test_the_idx_format_is_named(packed):
    Path("images").write_bytes(packed(b"\0\0\x08\x03" + bytes(20)))
    with pytest.raises(UserError, match=r"^x: got images, which has the idx format .* task=mnist"):
        Arrays(*["images"] * 4).load()
