"""Copy the user's input files into the run's folder: those of `Run.inputs` that its configuration names.

    RUN/inputs/data/net.edgelist

`config.yaml` has the names that the user gave, here `data/net.edgelist`. When it is read in the run's folder, they mean
the copies. So the folder can be moved, and the originals may change or disappear.
"""

from __future__ import annotations

import filecmp
import os
import shutil
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from dsgd.platforms import on_windows
from dsgd.storage.checkpoint_files import is_checkpoint_file
from dsgd.storage.files import flush_file, naming

FOLDER = "inputs"
CONVERTED = "dsgd-inputs-in-utf-8"  # stands for it in the cache that has an old folder's texts as UTF-8
OF_A_RUN = ("config.yaml", "metrics.jsonl")  # the files that identify a run's folder
MOST_BYTES = 64 * 2**20  # the largest file that is copied
SHARED_BYTES = 2**20  # from this size on, the runs of a sweep share one copy
ANY_ENDING = ("latency", "link_bandwidth", "nodes")  # the settings of a network that name files
SPELLED = {"": "%", ".": "%2E", "..": "%2E%2E"}  # path components that cannot name anything inside a folder
READ = {spelled: part for part, spelled in SPELLED.items()}

Names = Mapping[str, str]


def placed(path: Path, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration from the file `path`; in a run's folder, with the paths of the folder's copies."""
    if path.name != OF_A_RUN[0] or not is_run(path.parent):
        return dict(config)

    def found(name: str) -> str:
        copy = copy_of(path.parent, name)
        # False for a name that is too long, for which Path raises an error
        return str(copy) if os.path.isfile(copy) else name

    return _changed(config, found)


def given_names(config: Mapping[str, Any], files: Collection[Path]) -> dict[str, str]:
    """Map the texts in a configuration that name one of the files to the names that the user gave.

    They differ if the configuration was read in a run's folder, since the text then names a copy.
    """
    names: dict[str, str] = {}

    def note(text: str) -> str:
        if text not in names and Path(text) in files:
            given = _given(text)
            names[text] = text if given in names.values() else given  # copies of two runs may have the same name
        return text

    if files:
        _changed(config, note)
    return names


def renamed(config: Mapping[str, Any], names: Names) -> dict[str, Any]:
    """Return a configuration with other names for its files."""
    return _changed(config, lambda text: names.get(text, text))


def copy_into(run_folder: Path, names: Names) -> None:
    """Copy each file to the path for its name, except large ones. An OSError names the copy that failed."""
    for file, name in names.items():
        if not is_large(file):
            copy = copy_of(run_folder, name)
            with naming(copy, os.path.getsize(file)):
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.unlink(missing_ok=True)  # an earlier copy may share its content with other runs
                if same := _copy_beside(run_folder, file, name):
                    os.link(same, copy)
                else:
                    shutil.copyfile(file, copy)
                    flush_file(copy)


def _copy_beside(run_folder: Path, file: str, name: str) -> Path | None:
    """Find a copy of a large file in a run beside this one, so that the runs of a sweep share its disk space."""
    if os.path.getsize(file) < SHARED_BYTES or not hasattr(os, "link"):
        return None
    copies = (copy_of(run, name) for run in run_folder.parent.iterdir() if run != run_folder)
    return next((copy for copy in copies if copy.is_file() and filecmp.cmp(file, copy, shallow=False)), None)


def is_large(file: str) -> bool:
    """True if a file is too large to copy. A checkpoint never is, since its run will delete it."""
    return os.path.getsize(file) > MOST_BYTES and not is_checkpoint_file(Path(file))


def copy_of(run_folder: Path, name: str) -> Path:
    """Return the path of a copy inside the folder, for any name."""
    escapes = {ord(c): f"%{ord(c):X}" for c in ("%\\:" if on_windows() else "%")}  # C:\ or ..\ would leave the folder
    return run_folder.joinpath(FOLDER, *(SPELLED.get(part, part.translate(escapes)) for part in name.split("/")))


def _given(text: str) -> str:
    """Return the name that the user gave to the file whose copy is `text`; `text` itself if it is no copy."""
    parts = text.replace(os.sep, "/").split("/")
    for place, part in enumerate(parts):
        is_of_run = part == FOLDER and is_run(Path("/".join(parts[:place])))
        if is_of_run or part == CONVERTED:
            return "/".join(READ.get(inside, unquote(inside)) for inside in parts[place + 1 :])
    return text


def is_run(folder: Path) -> bool:
    """Return True for the folder of a run."""
    return all((folder / name).is_file() for name in OF_A_RUN)


def _changed(config: Mapping[str, Any], change: Callable[[str], str]) -> dict[str, Any]:
    """Apply `change` to each text in a configuration except the names of the run and of its parts."""
    from topologies.formats.files import is_file_name  # loads scipy and networkx, which reading results does not need

    def within(value: Any, key: str) -> Any:
        if isinstance(value, Mapping):
            return {name: within(item, name) for name, item in value.items()}
        if isinstance(value, list | tuple):
            return [within(item, key) for item in value]
        if not isinstance(value, str) or (key == "name" and not is_file_name(value)):  # a graph's name may be a file
            return value
        return change(value)

    return {key: value if key == "name" else within(value, key) for key, value in config.items()}
