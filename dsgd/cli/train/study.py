"""`dsgd study`: build the job of one study with changed settings, and print its answer."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from dsgd.cli import output
from dsgd.cli.train.jobs import execution_of, job_errors
from dsgd.study.runner import StudyJob, find_study, study_folder
from dsgd.sweeps.jobs import execute


@job_errors()
def conduct(
    name: str,
    words: Sequence[str],
    preset: str | None,
    seed: int | None,
    out: Path | None,
    workers: int,
    checkpoint_every: int,
    track: Sequence[str],
    storage: str | None,
    as_json: bool,
) -> None:
    """Train the missing runs of a study, and print its summary."""
    where, changes = split_backend(words)
    job = StudyJob.of(find_study(name), preset, seed, changes)
    folder = out or study_folder(job.study, preset, seed, changes)
    options = [f"--track={name}" for name in track]
    if checkpoint_every:
        options.append(f"--checkpoint-every={checkpoint_every}")
    fields = {"track": track, "storage": storage, "command": job.command([*where, *options], folder)}
    execution = execution_of({"checkpoint_every": checkpoint_every}, where, workers, **fields)
    show(folder, as_json, execute(job, folder, execution))


def split_backend(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the overrides of the backend, and those of the study's settings."""
    where = [word for word in words if word.startswith(("backend.", "backend="))]
    return where, [word for word in words if word not in where]


def show(folder: Path, as_json: bool, summary: dict[str, Any]) -> None:
    output.show(summary, output.of_study(summary, folder), as_json)
