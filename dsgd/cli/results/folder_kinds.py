"""Tell the folders of runs, sweeps and studies apart."""

from pathlib import Path

from dsgd.storage.run_folder import has_config
from dsgd.study.run_store import SWEEP, is_sweep, job_kind


def kind_of(folder: Path) -> str | None:
    """Return "run" or the kind of job for a folder that dsgd wrote; None also for a sweep of a Python program."""
    if has_config(folder):
        return "run"
    return None if is_program_sweep(folder) else job_kind(folder)


def is_program_sweep(folder: Path) -> bool:
    """True for a folder of `dsgd.sweep`, which has no file of its own: an index, or runs that are named by digests."""
    return not (folder / SWEEP).is_file() and is_sweep(folder)
