"""The task `hugging_face` with the real `datasets`, on Parquet files and a stand-in for the Hub on 127.0.0.1."""

import hashlib
import io
import json
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
from PIL import ExifTags, Image

import dsgd
from dsgd.data import HuggingFace
from dsgd.data.adapters import hugging_face
from dsgd.errors import KnobError
from tests.helpers.archives import block_other_hosts, serving

pytestmark = pytest.mark.thorough
MAIN, OLD = "a" * 40, "b" * 40


class Hub(BaseHTTPRequestHandler):
    """Serves the data set toy/images. Each commit is a folder of that name."""

    def do_GET(self):
        self.server.requests.append(self.path)
        path = self.path.partition("?")[0]
        commit = OLD if OLD in path else MAIN
        files = {file.name: file.read_bytes() for file in Path(commit).glob("*")}
        listed = [{"type": "file", "path": name, "size": len(files[name]), "oid": commit} for name in files]
        if path.endswith(f"/tree/{commit}"):
            content = json.dumps(listed).encode()
        elif "/paths-info/" in path:
            asked = self.rfile.read(int(self.headers["Content-Length"])).decode()
            content = json.dumps([file for file in listed if file["path"] in asked]).encode()
        elif path.startswith("/api/") and "/tree/" not in path:
            content = json.dumps({"id": "toy/images", "sha": commit}).encode()
        else:
            content = files.get(path.rpartition("/")[2], b"")
        if self.command == "GET" and path.endswith(".parquet") and any(Path("home").rglob("*.incomplete")):
            self.server.is_downloading.set()
            self.server.may_send.wait()
        self.send_response(200 if content else 404)
        self.send_header(*("ETag", hashlib.sha1(content).hexdigest()) if content else ("X-Error-Code", "EntryNotFound"))
        self.send_header("X-Repo-Commit", commit)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    do_HEAD = do_POST = do_CONNECT = do_GET

    def log_message(self, *arguments):
        pass


@pytest.fixture(autouse=True)
def hub(tmp_path, monkeypatch):
    datasets = pytest.importorskip("datasets")
    monkeypatch.chdir(tmp_path)
    with serving(Hub) as server:
        block_other_hosts(server, monkeypatch)
        monkeypatch.setenv("HF_ENDPOINT", server.address)
        monkeypatch.setenv("HF_UPDATE_DOWNLOAD_COUNTS", "0")
        monkeypatch.setenv("HF_HOME", str(tmp_path / "home"))
        monkeypatch.setattr(datasets.config, "HF_ENDPOINT", server.address)
        monkeypatch.setattr(datasets.config, "HF_DATASETS_CACHE", tmp_path / "home" / "datasets")
        server.is_downloading, server.may_send = threading.Event(), threading.Event()
        server.may_send.set()
        yield server
        server.may_send.set()


def write(folder, modes=("L", "RGB"), sizes=(8,), **splits):
    """Write splits of so many random images as Parquet files, and return the images."""
    import datasets

    rng, images = np.random.default_rng(0), {}
    for split, count in splits.items():
        pixels = [rng.integers([256, 99, 50], size=(sizes[k % len(sizes)], 8, 3), dtype=np.uint8) for k in range(count)]
        images[split] = [Image.fromarray(x).convert(modes[k % len(modes)]) for k, x in enumerate(pixels)]
        columns = {"img": images[split], "label": np.arange(count) % 2, "site": np.arange(count) % 3}
        datasets.Dataset.from_dict(columns).to_parquet(f"{folder}/{split}.parquet")
    return images


@pytest.mark.parametrize(("modes", "mode"), [(("L", "RGB", "RGBA", "P"), "RGB"), (("L",), "L")])
def test_images_are_standardised_by_the_training_split(hub, modes, mode):
    images = write("toy", modes, train=12, valid=4)
    Path("toy/README.md").write_text(
        "---\nconfigs:\n- config_name: small\n  data_files:\n"
        "  - {split: train, path: train.parquet}\n  - {split: valid, path: valid.parquet}\n---\n"
    )
    data = HuggingFace("toy", "small").load()
    train, test = (np.stack([np.atleast_3d(one.convert(mode)) for one in split]) for split in images.values())
    expected = (test - train.mean((0, 1, 2))) / train.std((0, 1, 2))
    np.testing.assert_allclose(data.test.x, expected.transpose(0, 3, 1, 2), atol=3e-3)
    assert (data.description.notes, hub.requests) == (("tested on the split 'valid'",), [])
    assert [*data.train.columns["site"]] == [0, 1, 2] * 4


def encoded(mode, kind, orientation=None, seed=0):
    """Return the file of a random image."""
    image = Image.fromarray(np.random.default_rng(seed).integers(256, size=(8, 8, 4), dtype=np.uint8)).convert(mode)
    file, exif = io.BytesIO(), Image.Exif()
    if orientation:
        exif[ExifTags.Base.Orientation] = orientation
    image.save(file, kind, exif=exif)
    return file.getvalue()


GREY_FILES = [("L", "PNG"), ("1", "PNG"), ("LA", "PNG"), ("L", "JPEG", 6), ("L", "TIFF"), ("L", "PNG", 3)]
COLOUR_FILES = [("RGB", "JPEG", 8), ("CMYK", "JPEG"), ("P", "GIF"), ("RGBA", "WEBP"), ("RGB", "BMP"), ("P", "PNG")]


@pytest.mark.parametrize("size", [None, 5])
@pytest.mark.parametrize("as_paths", [False, True])
@pytest.mark.parametrize(
    ("train", "test", "feature_mode", "mode"),
    [
        (GREY_FILES, GREY_FILES, None, "L"),
        (COLOUR_FILES, GREY_FILES, None, "RGB"),
        (GREY_FILES, GREY_FILES + COLOUR_FILES, None, "RGB"),
        (COLOUR_FILES, COLOUR_FILES, "L", "L"),
        (GREY_FILES, GREY_FILES, "RGB", "RGB"),
    ],
)
def test_images_are_those_that_the_library_decodes(monkeypatch, train, test, feature_mode, mode, as_paths, size):
    import datasets

    splits = {}
    for split, forms in {"train": train, "test": test}.items():
        cells = [encoded(*form, seed=seed) for seed, form in enumerate(forms)]
        if as_paths:
            paths = [Path(f"{split}-{row}").absolute() for row in range(len(cells))]
            for path, content in zip(paths, cells, strict=True):
                path.write_bytes(content)
            cells = [*map(str, paths)]
        table = datasets.Dataset.from_dict({"image": cells, "label": np.arange(len(cells)) % 2})
        splits[split] = table.cast_column("image", datasets.Image(feature_mode))
    monkeypatch.setattr(hugging_face, "open_splits", lambda *arguments: splits)  # saving would embed the files
    monkeypatch.setattr(hugging_face, "BATCH_ROWS", 4)
    hugging_face._load.cache_clear()
    data = HuggingFace("toy", size=size).load()

    columns = {}
    for split, table in splits.items():
        images = [image.convert(mode).resize((size or 8,) * 2, Image.Resampling.BILINEAR) for image in table["image"]]
        columns[split] = {"image": [*map(np.asarray, images)], "label": table["label"][:]}
    expected = hugging_face._standardise(dsgd.data.from_hugging_face(columns).load())
    assert np.array_equal(data.train.x, expected.train.x)
    assert np.array_equal(data.test.x, expected.test.x)
    assert data.sha256 == expected.sha256


@pytest.mark.parametrize("modes", [("L",), ("L", "RGB")])
@pytest.mark.parametrize("splits", [{"train": 150, "test": 50}, {"train": 200}])
def test_each_image_is_decoded_once(monkeypatch, modes, splits):
    write("toy", modes, **splits)
    opening = Mock(wraps=Image.open)
    monkeypatch.setattr(Image, "open", opening)
    HuggingFace("toy").load()
    assert 200 <= opening.call_count < 210  # checks look at the first images of a split


@pytest.mark.parametrize(("modes", "channels"), [(("L",), 1), (("L", "L", "RGB"), 3)])
def test_colour_counts_in_a_doubtful_validation_split(modes, channels):
    write("toy", ("L",), train=4, test=2)
    write("toy", modes, sizes=(8, 9), validation=3)
    data = HuggingFace("toy").load()
    assert data.train.x.shape == (4, channels, 8, 8)
    assert "task.validation=false" in data.description.doubts[0]
    without = HuggingFace("toy", validation=False).load()
    assert (without.train.x.shape, without.description.doubts) == ((4, 1, 8, 8), ())


def write_classes(class_columns, **others):
    """Write a table whose k-th column of classes has k + 2 classes."""
    import datasets

    columns = {name: np.arange(40) % classes for classes, name in enumerate(class_columns, 2)}
    table = datasets.Dataset.from_dict({"image": np.linspace(0, 1, 80).reshape(40, 2), **columns, **others})
    for classes, name in enumerate(class_columns, 2):
        table = table.cast_column(name, datasets.ClassLabel(classes))
    table.to_parquet("toy/train.parquet")


@pytest.mark.parametrize(
    ("others", "settings", "classes"),
    [
        ({"writer": [0, 1, 2, 3] * 10}, {}, 2),
        ({"writer": [0, 1, 2, 3] * 10}, {"y": "writer"}, 4),
        ({"label": [0, 1, 2, 3] * 10}, {}, 4),
        ({"input_ids": [[1, 2]] * 40, "labels": [0, 1, 2, 3] * 10}, {"x": "input_ids", "labels": "classes"}, 4),
        ({"words": [[1, 2, 6]] * 40}, {"x": "words", "labels": "next_token"}, 7),
    ],
)
def test_the_only_class_label_replaces_a_missing_default(others, settings, classes):
    write_classes(["character"], **others)
    assert HuggingFace("toy", **settings).load().classes == classes


@pytest.mark.parametrize(
    ("class_columns", "settings"),
    [(["fine", "coarse"], {}), (["fine"], {"x": ["fine"]}), (["fine"], {"x": "fine"}), (["fine"], {"y": "kind"})],
)
def test_no_label_column_is_guessed(class_columns, settings):
    write_classes(class_columns)
    with pytest.raises(KnobError, match=r"y: got .*; expected one of image, fine"):
        HuggingFace("toy", **settings).load()


def test_a_single_split_other_columns_and_other_sizes():
    write("toy", sizes=(8, 9), train=30)
    assert HuggingFace("toy", size=4).load().train.x.shape == (27, 3, 4, 4)
    assert HuggingFace("toy", x=["label"], y="site").load().classes == 3
    write("toy", train=40)
    assert len(HuggingFace("toy", size=4).load().train) == 36


@pytest.mark.parametrize(
    ("word", "message"),
    [
        ("size=null", "size: got none"),
        ("x=photo", "img, label, site"),
        ("y=kind", "task.y: got 'kind'; expected one of img, label, site"),
        ("path=toy/train.parquet", "the folder of this file"),
        ("test=dev", "train, test"),
        ("config=other", "'other' not found"),
        ("revision=main", "revision: got"),
        ("path=parquet", "path: got"),
        ("path=toy/images", "task.download=true"),
        ("path=script", "scripts are no longer supported"),
    ],
)
def test_mistakes_are_named_without_a_request(hub, dsgd_command, word, message):
    write("toy", sizes=(8, 9), train=4, test=2)
    Path("script").mkdir()
    Path("script/script.py").write_text("open('ran', 'w')")
    status, _, err = dsgd_command("run", "task=hugging_face", "task.path=toy", f"task.{word}")
    assert (status, message in err, hub.requests, Path("ran").exists()) == (2, True, [], False), err


def test_workers_and_a_resumed_run_train_the_same(dsgd_command):
    images = write("toy", train=80, test=8)
    words = ["run", "task=hugging_face", "task.path=toy", "task.partition=dirichlet", "task.partition.alpha=5"]
    words += ["augment=[crop,flip]", "n=2", "batch_size=4"]
    assert dsgd_command(*words, "steps=2", "--out=local")[0] == 0
    assert dsgd_command("resume", "local", "steps=4")[0] == 0
    assert dsgd_command(*words, "steps=4", "backend=processes", "backend.actors=2", "--out=workers")[0] == 0
    local, workers = dsgd.load("local"), dsgd.load("workers")
    for name, values in local.params.items():
        np.testing.assert_allclose(workers.params[name], values, atol=1e-6)
    inputs = local.preprocessing.inputs({"img": [image.convert("RGB") for image in images["test"]]})
    assert np.array_equal(inputs, local.run.task.data.load().test.x)


def start_loading(**settings):
    """Return a process that loads toy/images: the libraries read the Hub's address when they are imported."""
    code = "import datasets; datasets.config.USE_PARQUET_EXPORT = False\n"  # which asks another host
    code += f"from dsgd.data import HuggingFace; print(len(HuggingFace('toy/images', **{settings}).load().train))"
    return subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def load(**settings):
    out, err = start_loading(**settings).communicate()
    return out.strip() or err


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_second_process_waits_for_a_download_or_takes_it_over(hub, is_killed):
    write(MAIN, train=6, test=2)
    hub.may_send.clear()
    with start_loading(download=True) as first:
        try:
            assert hub.is_downloading.wait(600)
            if is_killed:
                first.kill()
                first.wait()
            assert "toy/images: no such folder, and no copy" in load()
            second = start_loading(download=True)
            announcement = second.stderr.readline()
        finally:
            hub.may_send.set()
        assert (second.communicate()[0], first.communicate()[0]) == ("6\n", "" if is_killed else "6\n")
    assert announcement.startswith("downloading toy/images")
    assert not any(Path("home/datasets").rglob("*.incomplete"))
    out, err = start_loading().communicate()
    assert (out, "couldn't be found" in err) == ("6\n", False)


def test_a_missing_config_is_named(dsgd_command):
    for folder in ("toy", MAIN):
        write(folder, train=4)
        configs = [{"config_name": name, "data_files": "train.parquet"} for name in ("small", "large")]
        Path(folder, "README.md").write_text(f"---\nconfigs: {json.dumps(configs)}\n---\n")
    message = "config: got None; expected one of small, large"
    assert load(download=True).endswith(f"{message}\n")
    status, _, err = dsgd_command("run", "task=hugging_face", "task.path=toy")
    assert (status, f"task.{message}" in err, "load_dataset" in err) == (2, True, False), err


def test_a_download_is_cached_by_its_revision(hub):
    write(MAIN, train=6, test=2)
    write(OLD, train=4, test=2)
    assert load(download=True) == "6"
    assert "task.download=true" in load(revision=OLD)
    assert load(revision=OLD, download=True) == "4"
    hub.requests.clear()
    assert (load(), load(revision=OLD), load(download=True), hub.requests) == ("6", "4", "6", [])


def test_the_example_file_of_global_merging_trains_its_own_model():
    write("toy", train=16, valid=4)
    file = Path(__file__).parents[2] / "docs/examples/protocols/global_merging.yaml"
    run = dsgd.load_config(file, ["task.path=toy", "n=2", "batch_size=4", "rounds=2", "local_steps=1"])
    first, *_, last = dsgd.train(run).history
    assert last["test_loss_mean_model"] != first["test_loss_mean_model"]
