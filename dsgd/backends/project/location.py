"""Find the project on a node, and work there: relative paths, imports and absolute paths then mean its files.

A node that sees the project itself, as on a shared disk, works in it, and so also finds the files that were not sent.
Any other node works in Ray's copy.
"""

from __future__ import annotations

import filecmp
import io
import json
import math
import os
import pickle
import sys
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from pathlib import Path, PurePath
from typing import Any

import numpy as np

from dsgd.data.lazy.reader import Reader

# Ray puts its folder on Python's path, where a file such as topologies.py would replace a package. So the project
# lies below it, under a name that cannot be imported.
COPY, LISTING = "dsgd-project", "dsgd-project.json"
CLOCK_SKEW = 5.0  # seconds between the driver and its file server


@dataclass(frozen=True)
class Location:
    """The project as the driver sees it.

    Args:
        root: Its folder.
        cwd: The working directory, which lies in it.
        import_paths: The folders from which the driver imports the user's modules.
        relative_paths: Some files that the run names relative to the working directory.
    """

    root: str
    cwd: str
    import_paths: tuple[str, ...] = ()
    relative_paths: tuple[str, ...] = ()


@contextmanager
def working_in(location: Location | None) -> Iterator[str]:
    """Work in the project during the block, and yield its folder on this node. Without a project, change nothing."""
    if location is None:
        yield ""
        return
    import_paths, environment = list[str](), dict[str, str]()
    if os.path.isfile(LISTING):
        started_in = os.environ.get("OLDPWD", location.cwd)  # of `ray start`: Ray's shell has gone from there to here
        root = _same_project([location.root, started_in]) or os.path.abspath(COPY)
        folder = root + location.cwd.removeprefix(location.root)
        os.makedirs(folder, exist_ok=True)
        import_paths = [_moved(path, location.root, root) for path in location.import_paths]
        if not os.environ.get("DSGD_DATA"):  # the built-in data sets stay where they are without a project
            environment["DSGD_DATA"] = os.path.join(started_in, "data")
    else:
        root = location.root
        folder = max(os.getcwd(), location.cwd, key=partial(_count_existing, location.relative_paths))

    before = sys.path.copy()
    sys.path[:0] = import_paths
    os.environ.update(environment)
    try:
        with chdir(folder):
            yield root
    finally:
        sys.path[:] = before
        for name in environment:
            os.environ.pop(name, None)


def _count_existing(paths: Sequence[str], folder: str) -> int:
    return sum(os.path.exists(os.path.join(folder, path)) for path in paths)


def _same_project(folders: Sequence[str]) -> str | None:
    """Return the first folder that has all files of Ray's copy, with the same contents."""
    listing = json.loads(Path(LISTING).read_text("utf-8"))
    for folder in folders:
        with suppress(OSError):
            # In the driver's own folder, a file such as a log may have been written since it was packed.
            since = listing["packed_at"] - CLOCK_SKEW if os.stat(folder).st_ino == listing["inode"] else math.inf
            if all(_is_same_file(name, folder, since) for name in listing["files"]):
                return folder
    return None


def _is_same_file(name: str, folder: str, written_since: float) -> bool:
    file = Path(folder, name)
    if file.suffix != ".py" and file.stat().st_mtime >= written_since:
        return True
    return filecmp.cmp(Path(COPY, name), file, shallow=False)


def _moved(path: str, old_root: str, new_root: str) -> str:
    """Return the place on this node of a path in the driver's project. A file that was not sent stays where it is."""
    if new_root == old_root or not _is_inside(path, old_root):
        return path
    moved = new_root + path.removeprefix(old_root)
    return path if os.path.exists(path) and not os.path.exists(moved) else moved


def _is_inside(path: str, root: str) -> bool:
    return path.startswith(root) and path[len(root) : len(root) + 1] in ("", "/")


def pack(value: object, location: Location | None) -> bytes:
    """Pickle a value for a worker, with its absolute paths into the project marked for `unpack`.

    Ray would unpickle it before the worker has entered the project, and would make its arrays read-only.
    """
    cloudpickle = import_module("ray.cloudpickle")  # which has no types

    class Packer(cloudpickle.CloudPickler):  # type: ignore[misc,name-defined]  # imported by name
        def persistent_id(self, value: object) -> bytes | None:
            if location and isinstance(value, str | PurePath) and _is_inside(str(value), location.root):
                return pickle.dumps((value, location.root))
            return None

        def reducer_override(self, value: Any) -> Any:
            if isinstance(value, Reader):  # it would pickle a data set with lambdas apart
                return Reader, value.arguments_of_copy
            is_text = type(value) is np.ndarray and value.dtype.kind == "U"
            if location and is_text and np.char.startswith(value, location.root).any():
                return np.array, (value.tolist(),)
            return super().reducer_override(value)

    file = io.BytesIO()
    Packer(file).dump(value)
    return file.getvalue()


def unpack(packed: bytes, root: str) -> Any:
    """Unpickle a value of `pack` on a node that has the project in `root`."""

    class Unpacker(pickle.Unpickler):
        def persistent_load(self, marked: bytes) -> str | PurePath:
            path, old_root = pickle.loads(marked)
            moved = _moved(str(path), old_root, root)
            return type(path)(moved) if isinstance(path, PurePath) else moved

    return Unpacker(io.BytesIO(packed)).load()
