import numpy as np
import pytest

from dsgd.data import Cifar100
from dsgd.data.builtin import cifar100


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("DSGD_DATA", str(tmp_path))
    monkeypatch.chdir(tmp_path)


def test_reads_both_labels_and_standardises(tmp_path, monkeypatch):
    (tmp_path / "cifar-100-binary").mkdir()
    for name, count in (("train.bin", 3), ("test.bin", 1)):
        monkeypatch.setitem(cifar100.FILES, name, count)
        records = (bytes([19 - i, 99 - i, *[255] * 1024, *[0] * 1024, *[51] * 1024]) for i in range(count))
        (tmp_path / "cifar-100-binary" / name).write_bytes(b"".join(records))
    fine, coarse = Cifar100().load(), Cifar100(2, "coarse").load()
    assert (fine.classes, fine.train.y.tolist(), fine.test.x.shape) == (100, [99, 98, 97], (1, 3, 32, 32))
    assert (coarse.classes, coarse.train.y.tolist()) == (20, [19, 18])
    expected = (1 - 0.5071) / 0.2675, -0.4867 / 0.2565, (0.2 - 0.4408) / 0.2761
    for corner in (0, -1):
        np.testing.assert_allclose(fine.train.x[2, :, corner, corner], expected, rtol=1e-6)
