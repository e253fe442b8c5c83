"""Train a longer run in a copy of a shorter run's folder, so that the finished result survives any failure."""

from __future__ import annotations

import shutil
from pathlib import Path

from dsgd.recording.checkpoints import FOLDER as CHECKPOINTS
from dsgd.recording.checkpoints import generations
from dsgd.storage.files import patiently
from dsgd.storage.input_hashes import INPUT_HASHES
from dsgd.storage.inputs import FOLDER as INPUTS
from dsgd.storage.manifest import remove
from dsgd.storage.mirror import mirror_of
from dsgd.storage.node_file import NODES
from dsgd.storage.run_folder import CONFIG, EVENTS, IDENTITY, METRICS, SUMMARY

RECORDS = (CONFIG, "env.json", EVENTS, IDENTITY, INPUT_HASHES, INPUTS, METRICS)  # a longer run makes the rest anew
MOVE_ORDER = {EVENTS: -2, CONFIG: -1, SUMMARY: 1}


def copy_run(source: Path, target: Path, *more: str) -> None:
    """Replace `target` by a folder with the configuration and the log of a run, and `more` of its entries."""
    draft = target.with_name(f".{target.name}")
    shutil.rmtree(draft, ignore_errors=True)
    draft.mkdir()
    for name in (*RECORDS, *more):
        if (source / name).is_dir():
            shutil.copytree(source / name, draft / name)
        elif (source / name).exists():
            shutil.copy2(source / name, draft / name)
    mirror = mirror_of(target)
    if mirror and target.exists():
        mirror.remove(target)
    if mirror and CHECKPOINTS in more:
        mirror.copy_shards(source, target)
    remove(target)
    draft.rename(target)


def replace_shorter(path: Path, longer: Path) -> None:
    """Move the files of a finished longer run into the shorter run's folder.

    The new length comes first and the summary last. So a kill in between leaves an unfinished run that can be resumed.
    """
    if mirror := mirror_of(path):
        mirror.copy_shards(longer, path)
        mirror.remove(path / SUMMARY)  # it must not stand beside the longer run's weights
    saved = {checkpoint.name for checkpoint in generations(longer)}
    (path / NODES).unlink(missing_ok=True)  # a full disk may have cost the new one
    files = [file.relative_to(longer) for file in longer.rglob("*") if file.is_file()]
    for file in sorted(files, key=lambda file: MOVE_ORDER.get(str(file), 0)):
        (path / file).parent.mkdir(parents=True, exist_ok=True)
        patiently((longer / file).replace, path / file)
    for checkpoint in generations(path):
        if saved and checkpoint.name not in saved:
            remove(checkpoint)
    remove(longer)
    if mirror:
        mirror.upload(path, path / SUMMARY)
        mirror.remove(longer)
