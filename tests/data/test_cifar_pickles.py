"""CIFAR's Python version, which torchvision downloads, is read without unpickling."""

import lzma
import pickle
import shutil
from pathlib import Path

import numpy as np
import pytest

from dsgd.data import Cifar10, Cifar100
from dsgd.data.builtin import cifar10, cifar100
from dsgd.data.builtin.cifar_pickles import pickled_records
from dsgd.errors import InputError
from tests.helpers.archives import python_2_batch

PIXELS = np.zeros((2, 3072), np.uint8)


@pytest.mark.filterwarnings("ignore:.*(align|numpy.core)")
@pytest.mark.parametrize("name", ["order_c", "order_f"])
def test_files_of_python_2_are_read_as_pickle_reads_them(name):
    """Written by Python 2.7's `cPickle.dumps(batch, 2)`. The first has 1,001 labels, appended in two parts."""
    content = lzma.decompress(Path(__file__).with_name("python_2_batches").joinpath(f"{name}.xz").read_bytes())
    batch = pickle.loads(content, encoding="latin-1")
    expected = np.column_stack([batch["coarse_labels"], batch["fine_labels"], batch["data"]])
    for written in (content, pickle.dumps(batch, 4)):
        assert np.array_equal(pickled_records(written, ["coarse_labels", "fine_labels"]), expected)


@pytest.mark.parametrize(("kind", "number"), [(Cifar10, 10), (Cifar100, 100)])
def test_all_versions_give_the_same_data_and_digest(archive_server, monkeypatch, kind, number):
    binary = archive_server.publish_cifar(20, 4, number)
    folder, archive = archive_server.folder, f"cifar-{number}-python.tar.gz"
    kind(download=True).load()
    (folder / archive).rename(archive)
    unpacked = kind().load()
    shutil.rmtree(*folder.iterdir())
    Path(archive).rename(folder / archive)
    packed = kind().load()

    (folder / archive).unlink()
    monkeypatch.setattr(cifar10, "FILE_BYTES", 4 * cifar10.RECORD)
    monkeypatch.setattr(cifar100, "FILES", {"train.bin": 20, "test.bin": 4})
    for name, content in binary.items():
        (folder / name).write_bytes(content)
    expected = kind().load()
    for data in (unpacked, packed):
        assert data.sha256 == expected.sha256
        assert np.array_equal(data.train.x, expected.train.x)
        assert np.array_equal(data.test.y, expected.test.y)


OTHERS = {
    "code": b"cos\nmkdir\n(S'ran'\ntR.",
    "empty": b"",
    "cut": python_2_batch(PIXELS, labels=[1, 2])[:999],
    "fewer labels": python_2_batch(PIXELS, labels=[1]),
    "large label": python_2_batch(PIXELS, labels=[1, 10]),
    "transposed": python_2_batch(PIXELS.T, labels=[1, 2]),
    "python 3, protocol 2": pickle.dumps({"data": PIXELS, "labels": [1, 2]}, 2),
}


@pytest.mark.parametrize("content", OTHERS.values(), ids=OTHERS)
def test_other_files_are_refused_and_not_executed(archive_server, content):
    folder = archive_server.folder / "cifar-10-batches-py"
    folder.mkdir(parents=True)
    for name in cifar10.FILES:
        (folder / name).with_suffix("").write_bytes(content)
    with pytest.raises(InputError, match=r"data_batch_1: got .*delete it"):
        Cifar10().load()
    assert not Path("ran").exists()
