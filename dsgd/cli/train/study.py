"""`dsgd study`: run one study with changed settings, and show its progress."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import typer

from dsgd.cli.info.doctor import warn_of_gpu
from dsgd.cli.output import say
from dsgd.cli.train.checks import as_options
from dsgd.config import ConfigError, backend_of, changes
from dsgd.config.checks import check_backend
from dsgd.recording.display.progress import study_progress
from dsgd.recording.signals import status_of
from dsgd.storage.files import disk_error, is_unwritten, writable
from dsgd.storage.mirror import storage_option
from dsgd.study import runner
from dsgd.study.sweeps import RUNS_A_WORKER
from dsgd.study.sweeps.trainer import default_workers

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path


@as_options()
def conducted(
    name: str,
    words: Sequence[str],
    preset: str | None,
    seed: int | None,
    out: Path | None,
    where: Sequence[str],
    workers: int,
    checkpoint_every: int = 0,
    track: Sequence[str] = (),
    storage: str | None = None,
) -> tuple[dict[str, Any], Path]:
    """Run a study; return its summary and its folder.

    `where` are overrides for the backend, which do not change the results.

    Raises:
        ConfigError: The arguments are refused before any training.
        typer.Exit: A signal ended the study; the message says how to continue.
        StudyError: A run failed, or the folder cannot be written.
    """
    folder = out
    try:
        backend = backend_of(where)
        check_backend(backend)
        warn_of_gpu(backend)
        study = runner.find_study(name)
        changed = changes(runner.settings_of(study, preset, seed)[1], words)
        folder = out or runner.study_folder(study, preset, seed, words)
        if not writable(folder):
            raise ConfigError(f"--out: got {folder}, which cannot be written; expected a folder with write access")
        how: dict[str, Any] = {"backend": backend, "workers": workers or default_workers(backend)}
        how["runs_a_worker"] = 1 if workers else RUNS_A_WORKER
        how |= {"checkpoint_every": checkpoint_every, "track": track, "storage": storage}
        where = [*where, *(f"--track={name}" for name in track)]
        where += [f"--checkpoint-every={checkpoint_every}"] if checkpoint_every else []
        with study_progress() as progress:
            how |= {"changes": changed, "words": words, "where": where, "progress": progress, "tell": say}
            return runner.conduct(study, preset, seed, folder, **how), folder
    except KeyboardInterrupt as error:
        command = runner.command_of(folder) if folder else None
        then = f"; to train the missing runs: {command}" if command else " before a run was trained"
        say(f"interrupted{then}{storage_option(folder) if folder and command else ''}")
        raise typer.Exit(status_of(error)) from None
    except ConfigError:
        raise
    except (ValueError, FileExistsError, FileNotFoundError) as error:
        raise ConfigError(str(error)) from error
    except OSError as error:
        if folder is None or not is_unwritten(error, folder):
            raise
        command = runner.command_of(folder) or "the same command"
        raise runner.StudyError(f"{disk_error(folder, error)}, then {command}") from None
