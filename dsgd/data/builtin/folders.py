"""Find data files on disk: in $DSGD_DATA, then in data/ of the working folder."""

from __future__ import annotations

import os
from pathlib import Path

from dsgd.data.download import REMEDY as DOWNLOAD

REMEDY = f"{DOWNLOAD}, or set DSGD_DATA to the folder of your copy"


def data_folders(*subfolders: str) -> tuple[Path, ...]:
    """Return the absolute folders to search, in order: each root and its `subfolders`."""
    own = os.environ.get("DSGD_DATA")
    roots = [Path(own).expanduser()] if own else []
    return tuple((root / inside).absolute() for root in (*roots, Path("data")) for inside in ("", *subfolders))


def data_files(names: tuple[str, ...], folders: tuple[Path, ...], remedy: str) -> tuple[Path, ...]:
    """Return the files with one of `names`. Raise FileNotFoundError with the folders and the `remedy` for none."""
    if found := tuple(folder / name for folder in folders for name in names if (folder / name).is_file()):
        return found
    searched = ", ".join(map(str, folders))
    raise FileNotFoundError(f"{' or '.join(names[:2])}: no such file in {searched}: {remedy}")
