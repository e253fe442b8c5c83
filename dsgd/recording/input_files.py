"""Compare the files that a run or its code reads with what the run's folder has recorded."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from dsgd.ensemble.modules.outline import differences
from dsgd.errors import ConfigError
from dsgd.introspection.digests import HASHED
from dsgd.recording.identity import FILES, identity_of, recorded_identity, refuse_other_validation
from dsgd.recording.known_faults import with_recorded_loss
from dsgd.recording.same_run import refuse_other_numbers
from dsgd.storage.inputs import copy_of, given_names
from dsgd.storage.manifest import file_digest
from dsgd.storage.run_folder import Row, read_events
from dsgd.training.run import Run, user_files


def replaced_file(folder: Path, run: Run) -> str:
    """Return a message on the first of a run's files that the folder was not trained with; empty if there is none."""
    files = [file for file in user_files(run) if file.is_file()]
    identity = recorded_identity(folder) if files else None
    if not identity or FILES not in identity.parts:
        return ""
    recorded = tuple(digest.removeprefix(HASHED) for digest in identity.parts[FILES].values())
    for file in files:
        if not file_digest(file).startswith(recorded):
            return f"{file}: got another file than {folder} began with; expected the same: put back the original file"
    return ""


def has_only_copies(folder: Path, run: Run) -> bool:
    """Return True if some of a run's files are gone, and the folder has a copy of each of these."""
    gone = [name for name in given_names(run.describe(), user_files(run)) if not Path(name).is_file()]
    return bool(gone) and all(copy_of(folder, name).is_file() for name in gone)


def refuse_other_frozen_weights(folder: Path, run: Run) -> None:
    """Raise ConfigError if the module has other frozen tensors now, as from a file that its constructor reads."""
    frozen = {}
    with suppress(ValueError):  # a damaged record must not cost the checkpoint
        if recorded := recorded_identity(folder):
            frozen = {name: value for name, value in recorded.outline.items() if isinstance(value, float)}
    if frozen and (found := differences(frozen, identity_of(run).outline)):
        raise ConfigError(
            f"model: got another module than {folder} began with ({found[0]}); expected the same: put back the file "
            "of weights that it loads"
        )


def refuse_hidden_changes(folder: Path, run: Run) -> None:
    """Raise ConfigError for changes that a run's digest lacks: of its validation split, or of what its module reads."""
    try:
        recorded = recorded_identity(folder)
    except ValueError:  # a damaged record must not cost the run
        return
    if recorded is None:
        return
    run = with_recorded_loss(folder, run, warns=False)
    refuse_other_validation(folder, run)
    refuse_other_frozen_weights(folder, run)
    refuse_other_numbers(folder, run, recorded.numbers)


def start_of(path: Path) -> Row:
    """Return the event that began a run; empty if it is missing or damaged."""
    with suppress(OSError, ValueError):
        return next((event for event in read_events(path) if event.get("event") == "started"), {})
    return {}
