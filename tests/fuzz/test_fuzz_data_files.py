"""Data files that lie: images, weights and recorded ensembles, cut, flipped, swollen, of other shapes and types."""

import gzip
import os
import struct
from pathlib import Path
from random import Random

import numpy as np
import pytest
import torch
from safetensors.torch import save, save_file

import dsgd
from dsgd.data.builtin import cifar10, idx_images
from dsgd.models import ResNet18
from tests.fuzz.damage import DAMAGES, garbled
from tests.fuzz.guarded import answered

GARBLED = 150
IDX = {
    "train-images-idx3-ubyte": struct.pack(">IIII", 2051, 2, 28, 28) + bytes(2 * 784),
    "train-labels-idx1-ubyte": struct.pack(">II", 2049, 2) + bytes(2),
    "t10k-images-idx3-ubyte": struct.pack(">IIII", 2051, 1, 28, 28) + bytes(784),
    "t10k-labels-idx1-ubyte": struct.pack(">II", 2049, 1) + bytes(1),
}
NET = """
import dsgd
from dsgd.models import from_torch
from torch import nn

@dsgd.register("model", "net")
@from_torch
def net(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))
"""


@pytest.fixture
def room(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DSGD_DATA", str(tmp_path / "data"))
    (tmp_path / "data").mkdir()
    for name, content in IDX.items():
        (tmp_path / "data" / name).write_bytes(content)
    return tmp_path


def refused(*words, by=(2,)):
    answer = answered(["run", *words, "steps=1", "--out", "out"])
    assert answer.faults(allowed=by) == []
    assert Path("out").exists() == (answer.status != 2)
    return answer.err


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_images_that_are_not_the_published_ones_are_refused(room, damage):
    DAMAGES[damage](room / "data" / "train-images-idx3-ubyte")
    assert "train-images-idx3-ubyte" in refused("task=fashion_mnist")


@pytest.mark.slow
def test_a_gzip_bomb_is_not_unpacked(room):
    (room / "data" / "train-images-idx3-ubyte").unlink()
    (room / "data" / "train-images-idx3-ubyte.gz").write_bytes(256 * gzip.compress(bytes(2**20)))
    taken = []
    read = gzip.GzipFile.read

    def watched(file, size=-1):
        content = read(file, size)
        taken.append(len(content))
        return content

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(gzip.GzipFile, "read", watched)
        assert "expected the published one" in refused("task=fashion_mnist")
    assert max(taken) <= idx_images.MOST_BYTES


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_records_of_another_size_or_label_are_refused(room, monkeypatch, damage):
    monkeypatch.setattr(cifar10, "FILE_BYTES", 10 * cifar10.RECORD)
    for name in cifar10.FILES:
        (room / "data" / name).write_bytes((b"\x03" + bytes(cifar10.RECORD - 1)) * 10)
    DAMAGES[damage](room / "data" / "data_batch_1.bin")
    harmless = damage in ("flipped_middle", "flipped_last")  # a pixel is as good as another
    words = ["task=cifar10", "model=linear", "topology.n=2", "batch_size=2", "metrics=[]"]
    if not harmless:
        assert "data_batch_1.bin" in refused(*words)


def test_a_file_of_records_too_large_is_not_read(room):
    for name in cifar10.FILES:
        with (room / "data" / name).open("wb") as file:
            file.truncate(2**40)
    assert "got 1099511627776 bytes" in refused("task=cifar10")


WEIGHTS = save({"1.weight": torch.zeros(10, 64), "1.bias": torch.zeros(10)})
OTHERS = {
    "other_shape": {"1.weight": torch.zeros(64, 10), "1.bias": torch.zeros(10)},
    "other_rank": {"1.weight": torch.zeros(10, 64, 1), "1.bias": torch.zeros(10)},
    "missing": {"1.weight": torch.zeros(10, 64)},
    "more": {"1.weight": torch.zeros(10, 64), "1.bias": torch.zeros(10), "2.bias": torch.zeros(10)},
    "empty": {},
}
SMALL = ["task=digits", "task.train_size=40", "topology.n=2", "batch_size=2", "metrics=[]", "model=net"]


@pytest.mark.slow
@pytest.mark.parametrize("damage", [*DAMAGES, *OTHERS])
def test_weights_that_are_not_the_model_s_are_refused(room, own_parts, damage):
    (room / "net.py").write_text(NET)
    (room / "w.safetensors").write_bytes(WEIGHTS)
    if damage in OTHERS:
        save_file(OTHERS[damage], room / "w.safetensors")
    else:
        DAMAGES[damage](room / "w.safetensors")
    harmless = damage in ("flipped_middle", "flipped_last")
    said = refused(*SMALL, "model.weights=w.safetensors", "--plugin", "net.py", by=(0,) if harmless else (2,))
    assert harmless or "w.safetensors" in said


@pytest.mark.slow
@pytest.mark.parametrize("dtype", ["int64", "bool", "float16", "complex64", "float64"])
def test_weights_of_another_type_train_or_are_refused(room, own_parts, dtype):
    (room / "net.py").write_text(NET)
    given = {"1.weight": torch.zeros(10, 64).to(getattr(torch, dtype)), "1.bias": torch.zeros(10)}
    save_file(given, room / "w.safetensors")
    by = (0,) if dtype in ("float16", "float64") else (2,)
    refused(*SMALL, "model.weights=w.safetensors", "--plugin", "net.py", by=by)


@pytest.mark.parametrize("value", [float("nan"), float("inf")])
def test_weights_that_are_not_finite_end_in_a_sentence(room, own_parts, value):
    (room / "net.py").write_text(NET)
    save_file({"1.weight": torch.full((10, 64), value), "1.bias": torch.zeros(10)}, room / "w.safetensors")
    refused(*SMALL, "model.weights=w.safetensors", "--plugin", "net.py", by=(1, 2))


def test_garbled_weights_are_the_model_s_or_refused(tmp_path):
    path, model = tmp_path / "w.safetensors", torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))
    for number in range(GARBLED):
        path.write_bytes(garbled(WEIGHTS, Random(f"weights {number}")))
        said = "taken"
        try:
            dsgd.models.weights.load_weights(model, path)
        except ValueError as error:
            said = str(error)
        assert 0 < len(said) < 700, number


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/dev/zero", "fifo", "folder", "loop", "gone"])
def test_weights_that_are_no_file_are_refused(room, path):
    os.mkfifo("fifo")
    Path("folder").mkdir()
    Path("loop").symlink_to("loop")
    model = ResNet18(weights=path).build
    with pytest.raises((ValueError, FileNotFoundError), match="expected a safetensors state dict, or leave"):
        model((3, 32, 32), 10)
    refused("task=digits", "model=resnet18", f"model.weights={path}")


@pytest.mark.parametrize(
    ("x", "y", "sentence"),
    [
        (np.zeros((4, 3)), np.array([0, 1, -1, 0]), "label"),
        (np.zeros((4, 3)), np.array([0.5, 1, 1, 0]), "label"),
        (np.full((4, 3), np.nan), np.zeros(4, int), "finite"),
        (np.zeros((4, 3), object), np.zeros(4, int), "."),
        (np.zeros((4, 3), "U3"), np.zeros(4, int), "."),
        (np.zeros((4, 3), complex), np.zeros(4, int), "."),
        (np.zeros((0, 3)), np.zeros(0, int), "."),
        (np.zeros((4, 0)), np.zeros(4, int), "."),
        (np.zeros((4, 3)), np.array([2**62, 0, 0, 0]), "."),
    ],
)
def test_data_of_ones_own_that_are_none_are_refused(x, y, sentence):
    pairs = list(zip(x, y, strict=True))
    with pytest.raises(ValueError, match=sentence):
        dsgd.data.from_torch(pairs, pairs)
