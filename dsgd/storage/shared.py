"""Read and write files and checkpoint shards on shared storage: a path that all nodes see, or an fsspec address.

Each process takes its credentials from its own environment, so only the address travels or is recorded.
"""

from __future__ import annotations

import hashlib
import os
import re
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.threads import in_thread
from dsgd.errors import ConfigError, UserError, one_line
from dsgd.storage.files import ASIDE, replacing
from dsgd.storage.manifest import Damaged
from dsgd.storage.shards import PIECE, TensorBytes, Tensors, allocate, header_of, overlaps, segments, worker_rows

if TYPE_CHECKING:
    from torch import Tensor

MARKER = "storage.json"  # at the top of the storage
SHARD = re.compile(r"shard-[\w-]+\.safetensors")
PART, MOST_PARTS = 2**23, 9000  # bytes of a request; S3 takes 10,000 parts per file
THREADS = 4
STALL_SECONDS, SLOWEST_FLUSH = 90.0, 10**7  # of a write without progress; bytes per second of its last step


class StorageError(UserError, RuntimeError):
    """The shared storage cannot be read or written."""


class Missing(StorageError):
    """The shared storage answers, but lacks a file."""


def checked_address(given: str | Path) -> str:
    """Return the address, or the absolute path. Raise ConfigError, without repeating it, if it may hold credentials."""
    text = os.fspath(given)
    if re.search(r"::(?![^/]*\])|^https?://[^/]*@|^[^/]*:[^/].*@|:/[^@]*:.*@|:/.*\?", text):
        raise ConfigError(
            "storage: got an address with a password, a query or a chain; expected one such as s3://bucket/name, "
            "with the credentials in the environment of every node"
        )
    if re.match(r"[\w+.-]+://.*\w", text) and not text.startswith("file://"):
        return text.rstrip("/")
    if not text.strip() or re.match(r"[\w+.-]{2,}:", text := text.removeprefix("file://")):
        raise ConfigError(f"storage: got {text!r}; expected a path, or a text such as s3://bucket/name")
    return str(Path(text).expanduser().absolute())


class Storage:
    """The files below an address, by their relative names. All methods raise StorageError."""

    def __init__(self, address: str) -> None:
        from fsspec.core import url_to_fs

        self.address, self.is_path = address, "://" not in address
        # Cloudflare R2 refuses an upload whose parts differ in size.
        options = {"fixed_upload_size": True} if address.startswith(("s3://", "s3a://")) else {}
        try:
            # Other processes write here too, so no listing may be cached.
            self._fs, self._root = url_to_fs(address, skip_instance_cache=True, use_listings_cache=False, **options)
        except Exception as error:
            remedy = "; pip install s3fs on every node" * (isinstance(error, ImportError) and "s3" in address[:3])
            raise StorageError(f"{address} cannot be opened ({_reason(error)}){remedy}") from None

    def check_access(self) -> None:
        """Write, read and delete a small file."""
        name = f".access{ASIDE}{uuid.uuid4().hex}"
        self.write(name, [b"dsgd"])
        self.text(name)
        self.remove([name])

    def names(self, folder: str = "") -> list[str]:
        """List the complete and the unfinished files in a folder and below it."""
        with self._errors(folder, "listed"):
            return [name[len(self._root) + 1 :] for name in self._fs.find(f"{self._root}/{folder}".rstrip("/"))]

    def text(self, name: str) -> str:
        with self._errors(name, "read"):
            return self._fs.cat_file(f"{self._root}/{name}").decode("utf-8-sig", errors="replace")

    def read(self, name: str) -> Iterator[bytes]:
        """Yield a file in pieces."""
        with self._errors(name, "read"), self._fs.open(f"{self._root}/{name}", "rb", cache_type="none") as file:
            yield from iter(partial(file.read, PART), b"")

    def write(self, name: str, pieces: Iterable[bytes], size: int = 0) -> None:
        """Write a file of about `size` bytes, completely or not at all."""
        taken, abandoned = 0, False

        def counted() -> Iterator[bytes]:
            nonlocal taken
            for piece in pieces:
                taken += 1
                yield piece
                if abandoned:  # a later write may have succeeded
                    raise TimeoutError

        # Neither a mount nor S3's client limits the wait for a server that accepts a write and never answers.
        writing = in_thread(partial(self._write, name, counted(), size))
        seconds, before = STALL_SECONDS + size / SLOWEST_FLUSH, 1
        with self._errors(name, "written"):
            while wait([writing], seconds).not_done:
                if abandoned := taken <= before:
                    raise TimeoutError(f"no answer within {seconds:.0f} s")
                before = taken
            writing.result()

    def _write(self, name: str, pieces: Iterable[bytes], size: int) -> None:
        path = f"{self._root}/{name}"
        if not self._fs.async_impl:  # object stores have no folders, and would create the bucket
            self._fs.makedirs(path.rpartition("/")[0], exist_ok=True)
        if self.is_path:
            with replacing(Path(path)) as temporary, temporary.open("wb") as local:
                local.writelines(pieces)
        elif size < PART:
            self._fs.pipe_file(path, b"".join(pieces))
        else:
            # By default, closing the file after an error would publish the part that has been written.
            file = self._fs.open(path, "wb", block_size=max(PART, size // MOST_PARTS), autocommit=False)
            try:
                with file:
                    for piece in pieces:
                        file.write(piece)
                file.commit()
            except BaseException:
                with suppress(Exception):
                    file.discard()
                raise

    def remove(self, names: Iterable[str]) -> None:
        """Delete files, in this order, and the folders that they leave empty."""
        for name in names:
            with suppress(Missing), self._errors(name, "deleted"):
                self._fs.rm_file(f"{self._root}/{name}")
            with suppress(OSError):
                for folder in Path(name).parents[:-1] if self.is_path else ():
                    (self._root / folder).rmdir()

    def write_shard(self, name: str, tensors: Tensors) -> dict[str, Any]:
        """Write tensors, which are in file order, and return the size and SHA-256 of the file."""
        header, content = header_of(tensors), TensorBytes(tensors.values())
        digest = hashlib.sha256(header)

        def pieces() -> Iterator[bytes]:
            yield header
            for start in range(0, content.size, PIECE):
                digest.update(piece := content.read(start, PIECE))
                yield piece

        self.write(name, pieces(), content.size)
        return {"bytes": len(header) + content.size, "sha256": digest.hexdigest()}

    @contextmanager
    def _errors(self, name: str, verb: str) -> Iterator[None]:
        try:
            yield
        except StorageError:
            raise
        except Exception as error:  # each file system has its own
            where = self.address if ASIDE in name or name in ("", MARKER) else f"{self.address}/{name}"
            kind = Missing if isinstance(error, FileNotFoundError) else StorageError
            remedy = "; check the credentials and their rights" * isinstance(error, PermissionError)
            raise kind(f"{where} could not be {verb} ({_reason(error)}){'' if self.is_path else remedy}") from None


def _reason(error: Exception) -> str:
    """Return the message of an error without the credentials that a server may have repeated in it."""
    text = getattr(error, "strerror", None) or str(error) or type(error).__name__
    for name, value in os.environ.items():
        if len(value) >= 8 and re.search("KEY|SECRET|TOKEN|PASSWORD", name):
            text = text.replace(value, f"${name}")
    return one_line(re.sub(r"(?<=://)[^/\s]*@|\?[^\s\"']+", "", text))


@dataclass(frozen=True)
class StoredShards:
    """The shards of a checkpoint at an `address`. `files` has the replicas, bytes and SHA-256 of each, by its name."""

    address: str
    files: Mapping[str, Mapping[str, Any]]
    template: Tensors

    def verify(self) -> None:
        """Read all shards. Raise Damaged if one is missing or has changed."""
        storage = Storage(self.address)
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(lambda name: sum(1 for _ in self._pieces(storage, name)), self.files))

    def read(self, replicas: Sequence[int]) -> dict[str, Tensor]:
        """Return the tensors of a worker with these replicas. It reads and verifies only the shards that have some."""
        storage, tensors = Storage(self.address), allocate(self.template, replicas)
        wanted = {
            name: {row: k for k, row in enumerate(own)} for name, own in worker_rows(self.template, replicas).items()
        }
        targets = {name: TensorBytes([tensor]) for name, tensor in tensors.items()}
        for file, facts in self.files.items():
            if facts["replicas"] and {*replicas}.isdisjoint(facts["replicas"]):
                continue
            rows, bounds = segments(self.template, facts["replicas"])
            start = bounds[-1] - facts["bytes"]  # the header lies before 0
            for piece in self._pieces(storage, file):
                for k, within, part in overlaps(bounds, start, len(piece)):
                    name, row = rows[k]
                    if row in wanted[name]:
                        targets[name].write(wanted[name][row] * (bounds[k + 1] - bounds[k]) + within.start, piece[part])
                start += len(piece)
        return tensors

    def _pieces(self, storage: Storage, name: str) -> Iterator[bytes]:
        digest, size, facts = hashlib.sha256(), 0, self.files[name]
        try:
            for piece in storage.read(name):
                digest.update(piece)
                size += len(piece)
                yield piece
        except Missing:
            raise Damaged(f"{self.address}/{name} is missing") from None
        if size != facts["bytes"]:
            raise Damaged(f"{self.address}/{name} has {size} bytes of {facts['bytes']}")
        if digest.hexdigest() != facts["sha256"]:
            raise Damaged(f"{self.address}/{name} has other bytes than were written")
