import gzip
import hashlib

import numpy as np
import pytest

from dsgd.data import FashionMnist, Mnist
from dsgd.data.builtin import fashion_mnist, mnist


@pytest.fixture
def publish(tmp_path, monkeypatch):
    """Write two made-up examples, all of whose bytes are `value`, and take their hashes for the published ones."""
    monkeypatch.setenv("DSGD_DATA", str(tmp_path))
    monkeypatch.chdir(tmp_path)

    def publish(module, folder, value, spelled="{}"):
        (tmp_path / folder).mkdir(parents=True, exist_ok=True)
        for name in module.FILES:
            content = bytes(16) + bytes([value] * 2 * 784) if "images" in name else bytes(8) + bytes([value] * 2)
            monkeypatch.setitem(module.FILES, name, hashlib.sha256(content).hexdigest())
            file = name.replace("-idx", ".idx") if spelled == "period" else spelled.format(name)
            (tmp_path / folder / file).write_bytes(gzip.compress(content) if file.endswith(".gz") else content)

    return publish


@pytest.mark.parametrize(("folder", "spelled"), [("MNIST/raw", "{}"), ("mnist", "{}.gz"), (".", "period")])
def test_reads_and_standardises(publish, folder, spelled):
    publish(mnist, folder, 7, spelled)
    data = Mnist(train_size=1).load()
    assert (data.train.x.shape, data.test.y.tolist()) == ((1, 1, 28, 28), [7, 7])
    np.testing.assert_allclose(data.test.x, (7 / 255 - 0.1307) / 0.3081, rtol=1e-6)


def test_the_files_of_fashion_mnist_are_not_taken_for_it(publish):
    publish(fashion_mnist, ".", 3)
    with pytest.raises(ValueError, match="MNIST and Fashion-MNIST have the same file names"):
        Mnist().load()
    publish(mnist, "MNIST/raw", 7)
    assert (Mnist().load().train.y[0], FashionMnist().load().train.y[0]) == (7, 3)


def test_nor_do_its_files_hide_those_of_fashion_mnist(publish):
    publish(mnist, ".", 7)
    publish(fashion_mnist, "FashionMNIST/raw", 3)
    assert FashionMnist().load().train.y[0] == 3
