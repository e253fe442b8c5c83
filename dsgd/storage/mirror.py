"""Keep a copy of an output folder on shared storage, and fetch it when the driver has lost its disk.

The storage has the folder's files under the same names, and the checkpoint shards that workers write there. Its
`storage.json` names the one folder that may write. That folder has the address and a log of uploads in `.storage`.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shlex
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path, PurePosixPath

from dsgd.errors import ConfigError, InputError
from dsgd.storage.files import ASIDE, append_line, disk_error, json_in, replacing, rows_of, write_atomically
from dsgd.storage.hashes import check_hash
from dsgd.storage.locks import LINK, LOCK, Busy, locked
from dsgd.storage.manifest import MANIFEST, Damaged, manifest_of
from dsgd.storage.shared import MARKER, PART, SHARD, THREADS, Missing, Storage, StorageError, checked_address

FORMAT = 2
NOT_COPIED = (LINK, LOCK, "wandb")  # W&B has a server, and its logs may hold credentials
# Each of these files says that others are complete, so they are copied last, in this order.
COMMITS = ("config.yaml", MANIFEST, "summary.json")
KINDS = {"config.yaml": "run", "equivalence.json": "equivalence", "study.json": "study"}  # others have no mark

_OPEN: ContextVar[tuple[Mirror, ...]] = ContextVar("mirrors", default=())


class Superseded(StorageError):
    """The folder may not write to its storage any more, so its runs must end."""


class Mirror:
    """An output folder and its copy on shared storage."""

    def __init__(self, folder: Path, storage: Storage) -> None:
        self.folder, self.storage = folder, storage
        self.owner = ""  # the folder's name in the marker, once it has claimed the storage
        self.has_copy = False
        self._uncommitted: dict[Path, Path] = {}  # the runs whose last upload has failed
        self._log = folder / LINK / "uploaded.jsonl"
        self._uploaded: dict[str, list[int]] = {}  # the size and the modification time of each file

    def name_of(self, path: Path) -> str:
        """Return the name in the storage of a path inside the folder."""
        return path.resolve().relative_to(self.folder).as_posix()

    def connect(self, owner: str | None, kind: str | None) -> None:
        """Test the access, and fetch the files that the folder lacks.

        The `owner` of the folder's link is None without a link, and empty if the folder has only been fetched. Only
        the first upload claims the storage, so that a command which is refused does not end a running one.
        """
        address, stored = self.storage.address, self._stored_owner()
        if stored is None and owner is not None:
            raise StorageError(f"got {address}, which has no copy of {self.folder}; mount it, or give its new address")
        if not stored and kind == "" and self._is_empty():
            raise StorageError(f"got {address}, which holds no run; expected the address that the run was given")
        if self.storage.is_path and not Path(address).parent.exists():
            raise StorageError(f"got {address}, whose parent folder does not exist; mount it, or create it")
        self.storage.check_access()
        names = {name for name in self.storage.names() if ASIDE not in name and not name.endswith("/")} - {"", MARKER}
        if not stored:
            left = [name for name in names if stored is None or not (self.folder / name).exists()]
            if left and (stored is None or any(name.endswith(".safetensors") for name in left)):
                raise StorageError(f"got {address}, which holds other files; expected a new or empty address")
            self.storage.remove(left)  # of a first upload that was killed before any training
            return
        if stored == owner:
            self._link(stored)
        elif kind is None or (kind and any((name in names) != (KINDS[name] == kind) for name in KINDS)):
            way = f"dsgd resume FOLDER --storage {shlex.quote(address)} continues them, or in Python resume=True"
            raise StorageError(f"got {address}, which holds results already; expected a new address ({way})")
        elif owner != "" and not self._is_empty():
            raise StorageError(
                f"got {address}, which was last written from another folder than {self.folder}; "
                "give a new or empty folder to continue from the storage"
            )
        else:
            self._link("")
        for line in rows_of(self._log) if self._log.exists() else ():
            with suppress(ValueError, TypeError):  # the file is then uploaded again
                self._uploaded |= json.loads(line)
        self._uploaded = {name: stamp for name, stamp in self._uploaded.items() if name in names}

        def is_wanted(name: str) -> bool:
            path = PurePosixPath(name)
            if _in_checkpoint(path) and (SHARD.fullmatch(path.name) or f"{path.parent}/{MANIFEST}" not in names):
                return False
            local = (self.folder / name).resolve()  # anybody may have written the names
            return local.is_relative_to(self.folder) and LINK not in path.parts and not (self.owner and local.exists())

        self._copy([*filter(is_wanted, names)], upload=False)

    def upload(self, path: Path, commit: Path | None = None) -> None:
        """Copy the changed files below `path`. With a checkpoint or summary to `commit`, delete old checkpoints."""
        if not self.owner:
            self._claim()
        self._uncommitted |= {path: commit} if commit else {}
        files = self._files(path)
        changed = [name for name, stamp in files.items() if self._uploaded.get(name) != stamp]
        self._copy([name for name in changed if not self._would_damage(name)], upload=True)
        # A folder that is being deleted must not take the stored checkpoints with it.
        if commit and self.name_of(commit) in files:
            with suppress(Damaged):
                kept = {*files}
                for checkpoint in (name.removesuffix(MANIFEST) for name in files if name.endswith(MANIFEST)):
                    kept |= {checkpoint + shard for shard in manifest_of(self.folder / checkpoint).get("shards", ())}
                obsolete = {*self.storage.names(self.name_of(path / "checkpoints"))} - kept
                self.check_owner()  # the upload may have taken minutes
                self.storage.remove(sorted(obsolete, key=lambda name: not name.endswith(MANIFEST)))
            del self._uncommitted[path]

    def _would_damage(self, name: str) -> bool:
        """Return True if an upload would replace a stored array file by a damaged one."""
        from dsgd.storage.integrity import damage_of  # training needs no YAML

        if name not in self._uploaded:
            return False
        path = self.folder / name
        run = next((parent for parent in path.parents if (parent / "config.yaml").is_file()), self.folder)
        return bool(damage_of(run, path))

    def restore(self, run: Path, file: Path, before_replacing: Callable[[Path], None]) -> bool:
        """Replace a finished run's file by the stored copy if that matches its hash. Return False otherwise."""
        summary = run / "summary.json"
        if self._uploaded.get(self.name_of(summary)) != _stamp(summary):  # the storage may have a shorter run
            return False
        with suppress(Damaged, Missing), replacing(file) as temporary:
            with temporary.open("wb") as local:
                local.writelines(self.storage.read(self.name_of(file)))
            if not check_hash(temporary):
                raise Damaged(f"the copy of {file} has no hash")
            before_replacing(file)
            return True
        return False

    def finish(self) -> None:
        """Upload all that has changed, and repeat the commits that have failed."""
        self.upload(self.folder)
        for path, commit in [*self._uncommitted.items()]:
            self.upload(path, commit)

    def remove_orphans(self, run: Path) -> None:
        """Delete the shards of a run's checkpoints that were never completed, which may have filled the storage."""
        names = self.storage.names(self.name_of(run / "checkpoints"))
        manifests = {name: f"{PurePosixPath(name).parent}/{MANIFEST}" for name in names if SHARD.search(name)}
        self.check_owner()
        self.storage.remove(
            name for name, own in manifests.items() if not (own in names or (self.folder / own).exists())
        )

    def remove(self, path: Path) -> None:
        """Delete the stored copy of a file or a folder."""
        if not self.owner:
            self._claim()
        self.check_owner()
        names = self.storage.names(self.name_of(path))
        self.storage.remove(names)
        for name in names:
            self._uploaded.pop(name, None)

    def copy_shards(self, source: Path, target: Path) -> None:
        """Copy the stored shards of one run's checkpoints to another run."""
        for file in source.glob(f"checkpoints/*/{MANIFEST}"):
            with suppress(Damaged, Missing):  # the resume names the damage
                for shard, facts in manifest_of(file.parent).get("shards", {}).items():
                    inside = file.with_name(shard).relative_to(source)
                    pieces = self.storage.read(self.name_of(source / inside))
                    self.storage.write(self.name_of(target / inside), pieces, facts["bytes"])

    def _is_empty(self) -> bool:
        return all(path.name == LINK for path in self.folder.iterdir())

    def _files(self, path: Path) -> dict[str, list[int]]:
        """Return the size and the modification time of each complete file below a path."""
        found = {}
        for parent, folders, files in os.walk(path):
            drafts = [name for name in folders if name.startswith(".") and Path(parent).name == "runs"]
            folders[:] = [name for name in folders if ASIDE not in name and name not in (*NOT_COPIED, *drafts)]
            for file in (Path(parent, name) for name in files if ASIDE not in name and name not in NOT_COPIED):
                if file.is_file() and not file.is_symlink():
                    found[self.name_of(file)] = _stamp(file)
        return found

    def _copy(self, names: list[str], upload: bool) -> None:
        def copy(name: str) -> tuple[str, list[int]]:
            path = self.folder / name
            if upload:
                stamp = _stamp(path)
                with path.open("rb") as file:
                    self.storage.write(name, iter(partial(file.read, PART), b""), stamp[0])
                return name, stamp
            path.parent.mkdir(parents=True, exist_ok=True)
            with replacing(path) as temporary, temporary.open("wb") as local:
                local.writelines(self.storage.read(name))
            return name, _stamp(path)

        last = [[name for name in names if PurePosixPath(name).name == commit] for commit in COMMITS]
        with ThreadPoolExecutor(THREADS) as pool:
            for stage in filter(None, [sorted({*names}.difference(*last)), *last]):
                if upload and self.owner:
                    self.check_owner()
                self._uploaded |= (copied := dict(pool.map(copy, stage)))
                with suppress(OSError):
                    append_line(self._log, json.dumps(copied))

    def _stored_owner(self) -> str | None:
        try:
            marker = json.loads(self.storage.text(MARKER))
            written, owner = marker["format"], str(marker.get("owner"))
        except Missing:
            return None
        except ValueError, TypeError, KeyError:
            repair = json.dumps({"format": FORMAT, "owner": "none"})
            raise StorageError(f"{self.storage.address}/{MARKER} is damaged; write {repair} into it") from None
        if written != FORMAT:
            raise StorageError(f"{self.storage.address} has format {written}; expected {FORMAT}: use a later dsgd")
        return owner

    def _mark(self, owner: str) -> None:
        self.storage.write(MARKER, [json.dumps({"format": FORMAT, "owner": owner}).encode() + b"\n"])

    def _claim(self) -> None:
        """Make the folder the storage's only writer. After a kill between any two writes, the next command goes on."""
        owner = uuid.uuid4().hex
        if not self.has_copy:
            if self._stored_owner():
                raise Superseded(f"another command has begun to use {self.storage.address}; give another address")
            self._mark("")  # until the first upload is complete, the storage counts as empty
            self._copy([*self._files(self.folder)], upload=True)
            self._link("")
        self._mark(owner)
        self._link(owner)

    def _link(self, owner: str) -> None:
        link = {"address": self.storage.address, "owner": owner, "folder": _digest(self.folder)}
        write_atomically(self.folder / LINK / "link.json", json.dumps(link) + "\n")
        self.owner, self.has_copy = owner, True

    def check_owner(self) -> None:
        """Raise StorageError unless the storage answers, and this folder may still write there."""
        address = self.storage.address
        if not (self.folder / LINK / "link.json").exists():
            raise Superseded(f"{self.folder} has been deleted; give a new folder to continue from {address}")
        if (stored := self._stored_owner()) is None:
            raise StorageError(f"{address}/{MARKER} is missing")
        if stored != self.owner:
            raise Superseded(f"another command continues from {address} now, so this one ends")


def _digest(folder: Path) -> str:
    return hashlib.sha256(os.fsencode(folder)).hexdigest()


def _stamp(file: Path) -> list[int]:
    status = file.stat()
    return [status.st_size, status.st_mtime_ns]


def _in_checkpoint(path: PurePosixPath) -> bool:
    return path.parent.parent.name == "checkpoints" and "inputs" not in path.parts


def refuse_address(out: str | Path, key: str = "out") -> None:
    """Raise ConfigError for an address in place of a local path, unless a folder of that name exists."""
    if (found := re.match(r"([A-Za-z][\w+.-]+):[/\\]", os.fspath(out))) and not os.path.exists(out):
        raise ConfigError(
            f"{key}: got an address ({found[1]}://); expected a local path. To keep a run on shared storage, "
            "give the address as --storage (in Python: storage=)"
        )


def storage_option(folder: Path) -> str:
    """Return the end of a command that continues a folder, with which it also works once the folder is lost."""
    with suppress(OSError, ValueError, KeyError):
        return f" --storage {shlex.quote(str(json_in(folder / LINK / 'link.json')['address']))}"
    return ""


def mirror_of(path: Path) -> Mirror | None:
    """Return the mirror of the enclosing `mirrored` block that holds a path; None without shared storage."""
    return next((mirror for mirror in _OPEN.get() if path.resolve().is_relative_to(mirror.folder)), None)


@contextmanager
def mirrored(folder: Path, storage: str | Path | None, kind: str | None = "") -> Iterator[None]:
    """Keep the folder on shared storage during the block, if that is asked for or the folder has been before.

    Args:
        folder: The output folder. If it is absent or empty, it is fetched from the storage.
        storage: A shared path or an fsspec address.
        kind: The stored results that are continued: "run", a kind of job, "" for any, or None.

    Raises:
        ConfigError: The storage cannot be used.
        StorageError: The block has succeeded, but its results could not be uploaded.
    """
    refuse_address(folder)
    root = Path(os.path.realpath(folder))
    if root.parent.name == "runs" and os.path.exists(root.parents[1] / LINK / "link.json"):  # one run of a sweep
        root = root.parents[1]
    with suppress(OSError, InputError):
        if json_in(root / MARKER).keys() == {"format", "owner"}:
            keywords = f"storage={str(folder)!r}" + " and resume=True" * (kind in (None, "run"))
            raise ConfigError(
                f"{folder} is a shared storage; continue it in a new folder, in Python with {keywords}, or by: "
                f"dsgd resume NEW_FOLDER --storage {shlex.quote(str(folder))}"
            )
    linked = os.path.exists(file := root / LINK / "link.json")
    if (storage is None and not linked) or mirror_of(root):
        yield
        return
    with ExitStack() as stack:
        detach = f" (only if that storage is lost for good, delete {root / LINK})" * linked
        try:
            link = json_in(file) if linked else {}
            address = checked_address(str(link.get("address", "")) if storage is None else storage)
            if storage is None and link.get("folder") != _digest(root):
                raise StorageError(f"not given, but {folder} has been moved or copied; give {address} again")
            if "://" not in address and (root.is_relative_to(path := Path(address).resolve()) or root in path.parents):
                raise StorageError(f"got {address}; expected a path that neither holds {folder} nor lies in it")
            stack.enter_context(locked(root / LINK))
            mirror = Mirror(root, Storage(address))
            # A folder that was only fetched is fetched again, but not over the files of another address.
            mirror.connect(link.get("owner") or ("" if link.get("address") == address else None), kind)
        except Busy as busy:
            raise ConfigError(str(Busy(folder, busy.holder))) from None
        except (StorageError, ValueError) as error:
            raise ConfigError(f"storage: {str(error).removeprefix('storage: ')}{detach}") from None
        except OSError as error:
            raise ConfigError(f"out: {disk_error(folder, error)}") from None
        stack.callback(_OPEN.reset, _OPEN.set((mirror, *_OPEN.get())))
        try:
            yield
        except Exception:
            if mirror.owner:  # else the folder may have been refused, and hold anything
                with suppress(StorageError, OSError):
                    mirror.upload(root)
            raise
        try:
            mirror.finish()
        except Superseded:
            raise
        except StorageError as error:
            raise StorageError(f"{error}; the results are in {folder}, and a resume uploads them") from None
