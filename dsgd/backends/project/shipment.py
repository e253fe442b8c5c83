"""Collect what the runs of one command need of the project in an archive, and say what is sent."""

from __future__ import annotations

import glob
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from pathlib import Path
from zipfile import ZipFile, ZipInfo

from dsgd.backends.project.location import COPY, LISTING, Location
from dsgd.backends.project.references import References, references_of
from dsgd.backends.project.selection import Selection, project_root
from dsgd.backends.supervisor import BackendError
from dsgd.backends.worker_output import tell
from dsgd.data.lazy.reader import Reader
from dsgd.introspection.own_code import file_of, is_installed, is_installed_file
from dsgd.provenance.own_modules import Loader
from dsgd.training.memory.room import in_bytes
from dsgd.training.run import Run

MOST_BYTES, MOST_FILES = 250_000_000, 100_000  # the head keeps the archive in memory, and takes 512 MiB at most
MOST_LISTED = 8  # names in a message
MOST_RELATIVE_PATHS = 64  # by which a node finds the working directory
NOT_SENT = (
    "cannot be sent, being hidden, excluded or outside the project; unless the nodes have the same project, use an "
    "absolute path that they have, or backend.send=false"
)


class Shipment:
    """The files of the project that the nodes get. Each is read once, so an edit does not reach a running command.

    Args:
        send: The setting `backend.send`.
        obstacle: The reason why nothing can be sent on this connection, if there is one.
        excludes: The patterns under that key of Ray's runtime environment. Ray applies none to a finished archive.

    Attributes:
        location: The project, for the workers; None while no run refers to it.
    """

    def __init__(self, send: bool | Sequence[str], obstacle: str = "", excludes: Sequence[str] = ()) -> None:
        self.location: Location | None = None
        self._cwd = Path.cwd()
        self._root = project_root(self._cwd)
        self._is_off = send is False
        self._patterns = () if isinstance(send, bool) else send
        self._excludes = excludes
        self._obstacle = obstacle
        if self._root is None and not obstacle:
            self._obstacle = "the working directory is a home or temporary folder; run this in the project's folder"
        self._began, self._has_sources = time.time(), False
        self._readers: set[Reader] = set()  # of the data sets that have been searched
        self._files: dict[str, int] = {}  # the sizes of those in the archive
        self._folder: tempfile.TemporaryDirectory[str] | None = None

    @property
    def archive(self) -> str | None:
        """Return the zip file for Ray's `working_dir`; None if nothing is sent."""
        return os.path.join(self._folder.name, "project.zip") if self._folder else None

    def close(self) -> None:
        """Delete the archive."""
        if self._folder:
            self._folder.cleanup()
        self._folder = None

    def add(self, runs: Sequence[Run]) -> None:
        """Add what these runs need. If that changes the archive, it gets a new path.

        Raises:
            BackendError: `backend.send` names nothing that can be sent, or the archive cannot be written.
        """
        root, readers = self._root or self._cwd, self._readers.copy()
        found = references_of(runs, str(root), readers)
        if found.has_code or found.files or found.folders or self._patterns:
            self._add_references(found, root)
        # Only now, so that after an error the next run starts over.
        self._readers, self._patterns = readers, ()
        self._has_sources |= found.has_code

    def _add_references(self, found: References, root: Path) -> None:
        relative_paths = _relative_paths(found) or (self.location.relative_paths if self.location else ())
        self.location = Location(str(root), str(self._cwd), _import_paths(root), relative_paths)
        if self._is_off:
            return
        if self._obstacle:
            named = (Path(os.path.abspath(path)) for path in chain(found.files, found.folders))
            if found.has_code or self._patterns or any(root in path.parents for path in named):
                self._give_up(self._obstacle)
            return

        selection = Selection(root, self._excludes)
        new = self._new_files(self._needed(selection, found), root)
        if new is None:
            self._give_up(f"it is above the limit of {in_bytes(MOST_BYTES)} or {MOST_FILES:,} files")
        elif new:
            self._write(new, root)
            if ignored := [name for name in selection.ignored if name not in new]:
                tell(f"not sent, because git ignores them: {_listed(ignored)}; backend.send adds files")

    def _give_up(self, reason: str) -> None:
        tell(f"note: the project is not sent to the cluster, so the nodes need its files: {reason}")
        self._is_off = True
        self.close()

    def _needed(self, selection: Selection, found: References) -> Iterator[str]:
        for pattern in self._patterns:
            yield from _matches(selection, pattern)
        if found.has_code and not self._has_sources:
            yield from selection.sources()
        # A data set whose folder is the project's names its files by more than that.
        folders = (folder for folder in found.folders if not self._cwd.is_relative_to(os.path.realpath(folder)))
        withheld = []
        for path in chain(found.code, folders, found.files):
            yield from selection.named(path)
            if not os.path.isabs(path) and selection.is_barred(Path(os.path.abspath(path))):
                withheld.append(path)
        if withheld:
            others = f" and {len(withheld) - 1:,} more" * (len(withheld) > 1)
            tell(f"note: {min(withheld)}{others} {NOT_SENT}")

    def _new_files(self, names: Iterable[str], root: Path) -> dict[str, int] | None:
        """Return the sizes of the files that the archive lacks; None as soon as they would exceed its limit."""
        new, total = dict[str, int](), sum(self._files.values())
        for name in names:
            if name not in new and name not in self._files:
                new[name] = os.path.getsize(root / name)
                total += new[name]
            if total > MOST_BYTES or len(new) + len(self._files) > MOST_FILES:
                return None
        return new

    def _write(self, new: dict[str, int], root: Path) -> None:
        earlier, earlier_folder = self.archive, self._folder
        try:
            self._folder = tempfile.TemporaryDirectory(prefix="dsgd-", ignore_cleanup_errors=True)
            listing = {"inode": root.stat().st_ino, "packed_at": self._began, "files": sorted(self._files | new)}
            with ZipFile(str(self.archive), "w") as archive:
                if earlier:
                    with ZipFile(earlier) as kept:
                        for name in self._files:
                            archive.writestr(ZipInfo(f"{COPY}/{name}"), kept.read(f"{COPY}/{name}"))
                for name in sorted(new):
                    archive.writestr(ZipInfo(f"{COPY}/{name}"), (root / name).read_bytes())
                archive.writestr(ZipInfo(LISTING), json.dumps(listing))
        except (OSError, UnicodeError) as error:
            raise BackendError(f"the project cannot be packed ({error}); backend.send=false sends nothing") from None
        finally:
            if earlier_folder:
                earlier_folder.cleanup()
        self._files |= new
        count = f"{len(new):,} {'more ' * bool(earlier)}file{'s' * (len(new) > 1)}"
        tell(f"sending {count} of {root} to the cluster ({in_bytes(sum(new.values()))}): {_overview(new)}")


def _matches(selection: Selection, pattern: str) -> Iterator[str]:
    """Yield the files of an entry of `backend.send`."""
    paths: Iterable[str] = [pattern]
    if not os.path.exists(pattern):
        paths = (path for path in glob.iglob(pattern, recursive=True) if not selection.is_result(Path(path)))
    names = chain.from_iterable(map(selection.named, paths))
    first = next(names, None)
    if first is None:
        raise BackendError(
            f"backend.send: got {pattern!r}; expected existing files inside the project that may be sent: "
            "no hidden or excluded files, environments, run folders, or links that leave the project"
        )
    yield first
    yield from names


def _overview(names: Iterable[str]) -> str:
    """List the project's files and folders that hold these names."""
    return _listed(sorted({"".join(name.partition("/")[:2]) for name in names}))


def _listed(entries: Sequence[str]) -> str:
    more = f" and {len(entries) - MOST_LISTED} more" if len(entries) > MOST_LISTED else ""
    return ", ".join(entries[:MOST_LISTED]) + more


def _relative_paths(found: References) -> tuple[str, ...]:
    paths = sorted(path for path in found.files | found.folders if not os.path.isabs(path))
    return tuple(paths[:: len(paths) // MOST_RELATIVE_PATHS + 1])


def _import_paths(root: Path) -> tuple[str, ...]:
    """Return the script's folder, and the project's folders from which modules are imported."""
    script = file_of("__main__")
    script_folder = Path(script).resolve().parent if script else None
    folders = []
    for entry in sys.path:
        folder = Path(entry).resolve()
        if folder == script_folder or folder.is_relative_to(root):
            folders.append(folder)
    # An editable installation may import its package by a hook, and not through `sys.path`.
    for name, module in [*sys.modules.items()]:
        if "." in name or name == "__main__" or not (file := file_of(name)) or is_installed(name):
            continue
        path = Path(file).resolve()
        is_plugin = isinstance(getattr(module.__spec__, "loader", None), Loader)
        if path.is_relative_to(root) and not is_plugin:
            folders.append(path.parents[1] if path.stem == "__init__" else path.parent)
    return tuple(dict.fromkeys(str(folder) for folder in folders if not is_installed_file(folder)))
