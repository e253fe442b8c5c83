"""Toy archives of the standard data sets, and their server on 127.0.0.1: see the fixture `archive_server`."""

import gzip
import hashlib
import io
import struct
import tarfile
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import numpy as np

from dsgd.data.builtin import fashion_mnist
from dsgd.data.builtin.archives import ARCHIVES, Archive


def python_2_batch(pixels, **labels):
    """Return a dict of an array and lists, as Python 2 pickles it with protocol 2."""

    def string(content):
        return b"T" + struct.pack("<i", len(content)) + content

    batch = b"\x80\x02}q\x01(U\x04dataq\x02cnumpy.core.multiarray\n_reconstruct\ncnumpy\nndarray\nK\x00\x85U\x01b\x87R"
    batch += b"(K\x01" + struct.pack("<cHcH", b"M", len(pixels), b"M", pixels.shape[1]) + b"\x86"
    batch += b"cnumpy\ndtype\nU\x02u1K\x00K\x01\x87R(K\x03U\x01|NNNJ\xff\xff\xff\xffJ\xff\xff\xff\xffK\x00tb"
    batch += b"\x89" + string(pixels.tobytes()) + b"tb"
    for key, values in labels.items():
        batch += string(key.encode()) + b"](" + b"".join(b"K" + bytes([value]) for value in values) + b"e"
    return batch + b"u."


class Handler(BaseHTTPRequestHandler):
    """Serves /MIRROR/FILE. The mirror's name says how: good, cut, altered, longer, stalled, silent or missing.

    The mirror "flaky" hangs up at the first request, cuts the second answer, and then is good.
    """

    def do_GET(self):
        self.server.requests.append(self.path)
        self.server.agents.add(self.headers["User-Agent"])
        _, mirror, name = self.path.split("/")
        if mirror == "flaky":
            mirror = {1: "closed", 2: "cut"}.get(self.server.requests.count(self.path), "good")
        if mirror == "silent":
            self.rfile.read()  # until the client gives up
        if mirror in ("closed", "silent"):
            return
        if mirror == "missing":
            self.send_error(404)
            return
        content = self.server.files[name]
        content = {"altered": content[::-1], "longer": content * 2}.get(mirror, content)
        self.send_response(200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        with suppress(ConnectionError):
            self.wfile.write(content[:-9] if mirror in ("cut", "stalled") else content)
            if mirror == "stalled":
                self.rfile.read()  # until the client gives up

    def log_message(self, *arguments):
        pass


@contextmanager
def serving(handler, kind=ThreadingHTTPServer):
    """Yield a running server, with its `address` and a list for its `requests`."""
    with kind(("127.0.0.1", 0), handler) as server:
        server.address, server.requests = f"http://127.0.0.1:{server.server_port}", []
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def block_other_hosts(server, monkeypatch):
    """Make the server the proxy for all other hosts, also in workers. It forwards nothing."""
    for name, value in {"http_proxy": server.address, "https_proxy": server.address, "no_proxy": "127.0.0.1"}.items():
        monkeypatch.setenv(name, value)
        monkeypatch.setenv(name.upper(), value)


class ArchiveServer(ThreadingHTTPServer):
    """Has the served `files` by name, the `requests` and user `agents` so far, and the data `folder`."""

    def publish(self, name, content, mirrors=("good",)):
        """Serve a file, and replace its row in the table of addresses and hashes."""
        assert name in ARCHIVES
        self.files[name.rpartition("/")[2]] = content
        addresses = tuple(f"{self.address}/{mirror}/" for mirror in mirrors)
        self.monkeypatch.setitem(ARCHIVES, name, Archive(len(content), hashlib.sha256(content).hexdigest(), addresses))

    def publish_cifar(self, train=300, test=60, number=10, mirrors=("good",)):
        """Serve a CIFAR of noisy patterns, one for each class. Return the files of its binary version."""
        rng = np.random.default_rng(0)
        y = np.concatenate([rng.permutation(count) % number for count in (train, test)]).astype(np.uint8)
        x = rng.integers(128, size=(number, 3072), dtype=np.uint8)[y]
        x += rng.integers(128, size=x.shape, dtype=np.uint8)
        if number == 10:
            folder, labels = "cifar-10-batches-py", {"labels": y}
            batches = {f"data_batch_{k}": rows for k, rows in enumerate(np.array_split(range(train), 5), 1)}
            batches["test_batch"] = slice(train, None)
        else:
            folder, labels = "cifar-100-python", {"coarse_labels": y // 5, "fine_labels": y}
            batches = {"train": slice(train), "test": slice(train, None)}

        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=0) as tar:
            for name, rows in reversed(batches.items()):
                content = python_2_batch(x[rows], **{key: values[rows] for key, values in labels.items()})
                member = tarfile.TarInfo(f"{folder}/{name}")
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))
        self.publish(f"cifar-{number}-python.tar.gz", packed.getvalue(), mirrors)
        records = np.column_stack([*labels.values(), x])
        return {f"{name}.bin": records[rows].tobytes() for name, rows in batches.items()}

    def publish_idx(self, folder, hashes, count=20):
        """Serve the four files of "mnist" or "fashion-mnist", and replace the `hashes` of their contents."""
        labels = (np.arange(count) % 10).astype(np.uint8)
        for name in hashes:
            content = bytes(16) + labels.repeat(784).tobytes() if "images" in name else bytes(8) + labels.tobytes()
            self.monkeypatch.setitem(hashes, name, hashlib.sha256(content).hexdigest())
            self.publish(f"{folder}/{name}.gz", gzip.compress(content))


@contextmanager
def serve_archives(tmp_path, monkeypatch):
    with serving(Handler, ArchiveServer) as server:
        server.files, server.folder, server.monkeypatch = {}, tmp_path / "data", monkeypatch
        server.agents = set()
        monkeypatch.setattr("pooch.core.time", SimpleNamespace(sleep=lambda seconds: None))  # between retries
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("DSGD_DATA", str(server.folder))
        monkeypatch.setattr(fashion_mnist, "INSTALLED", str(tmp_path / "installed"))
        block_other_hosts(server, monkeypatch)
        yield server
