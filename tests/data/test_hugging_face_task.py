"""The task `hugging_face` with the real `datasets`, on Parquet files and a stand-in for the Hub on 127.0.0.1."""

import hashlib
import json
import subprocess
import sys
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

import dsgd
from dsgd.data import HuggingFace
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
        yield server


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


def test_a_download_is_cached_by_its_revision(hub):
    def load(**settings):  # the libraries read the Hub's address when they are imported
        code = "import datasets; datasets.config.USE_PARQUET_EXPORT = False\n"  # which asks another host
        code += f"from dsgd.data import HuggingFace; print(len(HuggingFace('toy/images', **{settings}).load().train))"
        ended = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
        return ended.stdout.strip() or ended.stderr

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
