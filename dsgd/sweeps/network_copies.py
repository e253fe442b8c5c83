"""Train runs that differ only in their network once: the others get a copy of the folder, with their own seconds."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.provenance import fingerprint
from dsgd.provenance.own_parts import described, own_parts
from dsgd.recording.stored.policy import distinct_folders, is_reusable
from dsgd.recording.timing import set_network
from dsgd.recording.trackers import IDS
from dsgd.settings.named_network import network_files
from dsgd.storage.mirror import mirror_of
from dsgd.storage.run_folder import jsonable, read_history, read_summary, to_json, write_summary
from dsgd.storage.run_record import read_record
from dsgd.targets import SECONDS

if TYPE_CHECKING:
    from pathlib import Path

    from dsgd.training.run import Run

NAME, OF_TRAINING = 20, 12  # characters of a folder's name, and those that runs on all networks share


def folder_name(run: Run, key: str) -> str:
    """Return the name of a run's folder. Its `key` knows nothing of a network that only gives it seconds."""
    if run.network is None:
        return key[:NAME]
    digest = hashlib.sha256(to_json(described(run)["network"]).encode()).hexdigest()
    return (key[:OF_TRAINING] + digest)[:NAME]


@dataclass(frozen=True)
class Sources:
    """Finds the folder from which a run can be copied.

    Args:
        runs: The runs by their labels.
        folders: Their folders.
        is_done: Says if a folder holds a finished run with the data of this label's run.
    """

    runs: Mapping[str, Run]
    folders: Mapping[str, Path]
    is_done: Callable[[Path, str], bool]

    def of(self, missing: Mapping[str, object]) -> dict[str, Path]:
        """Return a folder for each missing run that needs no training: a finished one, or that of another missing."""
        keys = {label: fingerprint.key(self.runs[label]) for label in self._concerned(missing)}
        # Modules of the user's may give other numbers under one key.
        named = {label: self.folders[label].with_name(key) for label, key in keys.items()}
        alike = distinct_folders({label: self.runs[label] for label in keys}, named)
        first: dict[Path, Path] = {}
        for label in sorted(keys, key=missing.__contains__):
            if alike[label] not in first:
                earlier = self._earlier(label, keys[label]) if label in missing else None
                first[alike[label]] = earlier or self.folders[label]
        sources = {label: first[alike[label]] for label in keys if label in missing}
        return {label: source for label, source in sources.items() if source != self.folders[label]}

    def _concerned(self, missing: Mapping[str, object]) -> list[str]:
        return [*self.runs] if missing and any(run.network is not None for run in self.runs.values()) else []

    def _earlier(self, label: str, key: str) -> Path | None:
        """Return a folder of an earlier sweep that has this run on another network, or on none."""
        for path in sorted(self.folders[label].parent.glob(f"{key[:OF_TRAINING]}*")):
            if self.is_done(path, label) and is_reusable(path, self.runs[label]):
                return path
        return None


def copy_run(source: Path, folder: Path, run: Run, label: str) -> None:
    """Make `folder` a copy of an ended run on the network of `run`, whole or not at all."""
    draft = folder.with_name(f".{folder.name}")
    shutil.rmtree(draft, ignore_errors=True)
    try:
        # A page and the trackers have the other seconds.
        shutil.copytree(source, draft, ignore=shutil.ignore_patterns("*.html", IDS, "tensorboard", "wandb"))
        set_network(draft, run)
        write_summary(draft, read_summary(draft) | {"label": label})
        if mirror := mirror_of(folder):
            mirror.copy_shards(source, folder)
        shutil.rmtree(folder, ignore_errors=True)
        draft.rename(folder)
    finally:
        shutil.rmtree(draft, ignore_errors=True)


def retime(folder: Path, run: Run) -> None:
    """Give a finished run the seconds of its present network, which may have other settings, tables or code."""
    if run.network is None and not any(SECONDS in row for row in read_history(folder)[:1]):
        return
    may_be_edited = network_files(run.network) or any(part.place == "network" for part in own_parts(run))
    if may_be_edited or read_record(folder).config.get("network") != jsonable(described(run)["network"]):
        set_network(folder, run)
