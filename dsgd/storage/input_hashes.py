"""Record and check the SHA-256 of the copies in a run's `inputs/`, which keep the user's bytes."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from dsgd.storage.checkpoint_files import STATE, TENSORS, is_checkpoint_file
from dsgd.storage.files import json_in, write_atomically
from dsgd.storage.inputs import FOLDER, Names, copy_into, copy_of, is_large
from dsgd.storage.manifest import MANIFEST, Damaged, file_digest
from dsgd.storage.model_record import MODEL_RECORD, PREPROCESSING, write_model_record

INPUT_HASHES = "inputs.json"


def copy_with_hashes(folder: Path, names: Names) -> None:
    """Copy the user's files into a run's folder, and record their hashes."""
    names = _with_checkpoint_descriptions(names)
    copies = [copy_of(folder, name) for file, name in names.items() if not is_large(file)]
    if not copies:
        return
    recorded = _read(folder)
    others = {copy: sha256 for copy, sha256 in recorded.items() if copy not in copies}
    if others != recorded:  # a kill must not leave a new copy with the old hash
        _write(folder, others)
    copy_into(folder, names)
    copies += _copy_model_records(folder, names)
    _write(folder, others | {copy: file_digest(copy) for copy in copies})


def _with_checkpoint_descriptions(names: Names) -> Names:
    """Add the files without which a checkpoint's tensors cannot be read."""
    completed = dict(names)
    for file, name in names.items():
        if is_checkpoint_file(Path(file)):
            for beside in (STATE, MANIFEST):
                completed[file.removesuffix(TENSORS) + beside] = name.removesuffix(TENSORS) + beside
    return completed


def _copy_model_records(folder: Path, names: Names) -> list[Path]:
    """Put its model record and its preprocessing beside each copy of a run's replicas, and return the new files."""
    from dsgd.storage.weight_files import folder_of, record_beside  # loads NumPy, which listing runs does not need

    written = []
    for file, name in names.items():
        target = folder_of(copy_of(folder, name))
        source = folder_of(Path(file))
        if not (source and target) or is_large(file):
            continue
        if record := record_beside(Path(file)):
            write_model_record(target, record)
            written.append(target / MODEL_RECORD)
        if (source / PREPROCESSING).is_file():
            write_atomically(target / PREPROCESSING, (source / PREPROCESSING).read_text(encoding="utf-8"))
            written.append(target / PREPROCESSING)
    return written


def input_copies(folder: Path) -> list[Path]:
    """List the copies that a run's folder holds."""
    return sorted(path for path in (folder / FOLDER).rglob("*") if path.is_file())


def check_copy(folder: Path, copy: Path) -> None:
    """Raise Damaged if a copy differs from its recorded hash."""
    recorded = _read(folder).get(copy)
    if recorded and recorded != file_digest(copy):
        raise Damaged(
            f"{copy}: got a damaged or edited file (its SHA-256 differs from that in {INPUT_HASHES}); expected the "
            "run's input: put back the original file"
        )


def check_inputs(folder: Path) -> None:
    """Raise Damaged for the first copy that has changed."""
    for copy in input_copies(folder):
        check_copy(folder, copy)


def _read(folder: Path) -> dict[Path, str]:
    try:
        return {folder / name: sha256 for name, sha256 in json_in(folder / INPUT_HASHES).items()}
    except FileNotFoundError:
        return {}
    except ValueError as error:
        raise Damaged(f"{error}; restore it from a backup, or write {{}} into it") from None


def _write(folder: Path, hashes: Mapping[Path, str]) -> None:
    named = {copy.relative_to(folder).as_posix(): sha256 for copy, sha256 in hashes.items()}
    write_atomically(folder / INPUT_HASHES, json.dumps(named, indent=2, sort_keys=True) + "\n")
