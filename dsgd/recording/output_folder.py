"""Open the folder of a command's results. A Ray job runs in a folder of Ray's, so it says where they are."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dsgd.backends.ray_job import in_ray_job
from dsgd.errors import ConfigError
from dsgd.recording.display.console import say
from dsgd.storage.locks import LINK
from dsgd.storage.mirror import mirror_of, mirrored

RAYS_COPIES = "working_dir_files"  # the folder in which Ray unpacks the working directories of jobs


@contextmanager
def output_folder(folder: Path, storage: str | Path | None, kind: str | None = "") -> Iterator[None]:
    """Keep a folder on shared storage during the block, as `mirrored` does."""
    path = Path(os.path.realpath(folder))
    is_first_upload = storage is not None and not os.path.exists(path / LINK)
    if is_first_upload and Path.cwd().is_relative_to(path) and any(path.iterdir()):
        expected = "a folder for results alone, since all its files are copied to the storage"
        raise ConfigError(f"out: got {folder}, which holds the working directory; expected {expected}")
    with mirrored(folder, storage, kind):
        mirror = mirror_of(folder)
        if in_ray_job() and not mirror and RAYS_COPIES in path.parts:
            say(
                f"warning: {folder} lies in Ray's copy of the job's working directory, which Ray may delete after the "
                "job; give --storage, or an absolute path as --out"
            )
        yield
    if in_ray_job():
        where = f"at {mirror.storage.address}" if mirror else f"in {path} on the job's node"
        say(f"the results are {where}")
