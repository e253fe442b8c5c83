"""`dsgd resume`: continue an interrupted run from its newest complete checkpoint."""

from __future__ import annotations

import shlex
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from dsgd.cli.plugins import known_parts
from dsgd.cli.results.next_commands import argument
from dsgd.config_parsing import BESIDE_RUN, Config, ConfigError, load
from dsgd.config_parsing.download import split_download
from dsgd.config_parsing.plugins import Unloaded
from dsgd.recording.display.advice import resume_call
from dsgd.recording.restoring import restore_files, warn_of_missing
from dsgd.recording.resumed import in_unit_of, length_given
from dsgd.recording.stored.opening import OpenRun, open_config
from dsgd.recording.stored.policy import require_files
from dsgd.storage.integrity import finished_runs
from dsgd.storage.later_settings import LENGTHS, OF_SINGLE_RUNS
from dsgd.storage.log_check import is_complete
from dsgd.storage.run_folder import CONFIG, check_format, has_config, read_summary, steps_of
from dsgd.sweeps.results.run_store import sweep_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from dsgd.training.run import Run

CHANGEABLE = [*(key for key in BESIDE_RUN if key not in ("name", "plugins")), *LENGTHS, *OF_SINGLE_RUNS]


@contextmanager
def suggesting_code(folder: Path, typed: Sequence[str]) -> Iterator[None]:
    """Put the corrected command into the error about a missing `--model` or `--data`."""
    try:
        yield
    except ConfigError as error:
        command = " ".join(["dsgd resume", argument(folder), *map(shlex.quote, typed)])
        remedy = f"{folder} needs Python files; if you trust that code, continue by: {command} "
        lines = [remedy + line.meant if isinstance(line, Unloaded) and line.meant else line for line in error.problems]
        raise ConfigError(*lines) from error


def restore_runs(folder: Path) -> list[tuple[Path, Path]]:
    """Restore the array files of a folder's finished runs. Return (run, file) for those that were damaged."""
    affected = []
    for run in finished_runs(folder):
        # The resume itself reports another format, and a damaged summary or configuration.
        with suppress(ValueError, KeyError, TypeError, AttributeError):
            check_format(run)
            affected += [(run, file) for file in restore_files(run, partial(_run_in, run))]
    warn_of_missing([file for _, file in affected])
    return [(run, file) for run, file in affected if file.exists()]


def _run_in(path: Path) -> Run:
    opened, _ = config_of(path, ())
    require_files(opened.evidence, "train in a new folder")
    return opened.run


def finished(path: Path) -> dict[str, Any] | None:
    """Return the summary of a finished run, else None. Raise ConfigError if the folder is damaged or holds no run."""
    if not has_config(path):
        what = "has no config.yaml" if path.is_dir() else "is no folder"
        raise ConfigError(f"{path} {what}; expected the folder of a run")
    try:
        check_format(path)
        summary = read_summary(path)
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        # The run may be finished: training it again would replace its result.
        raise ConfigError(f"{error}; repair the file, or delete it to continue from the newest checkpoint") from None
    return summary if is_complete(path, summary) else None


def refuse_other_settings(overrides: Sequence[str], changeable: Sequence[str] = CHANGEABLE) -> None:
    """Raise ConfigError for an override of a setting that must stay as it is."""
    for override in split_download(overrides)[1]:
        if override.partition("=")[0].partition(".")[0].strip() not in changeable:
            allowed = ", ".join(changeable)
            raise ConfigError(
                f"{override}: cannot change in a run that is continued; expected one of {allowed}, or a new dsgd run"
            )


def config_of(path: Path, overrides: Sequence[str]) -> tuple[OpenRun, Config]:
    """Read the configuration of a run. Raise ConfigError if it is damaged, or if an override would change results."""
    refuse_other_settings(overrides)
    sweep = sweep_of(path)
    in_python = f"dsgd.sweep([run], {str(sweep)!r})" if sweep else resume_call(path)
    with known_parts(path / CONFIG, in_python):
        opened, config = open_config(path, partial(load, overrides=overrides))
    if config.run.network_decides and any(one.lstrip().startswith("network") for one in overrides):
        raise ConfigError(
            "network: cannot change in this run, since it decides what is trained; expected a new dsgd run with it"
        )
    kept = steps_of(path)
    if kept and config.run.steps < kept:
        raise ConfigError(f"{length_given(config.run)}; expected at least {kept}, as the run has them")
    return opened, replace(config, run=in_unit_of(path, config.run), names_checkpoints=False)
